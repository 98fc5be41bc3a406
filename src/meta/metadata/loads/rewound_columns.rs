//! Whether a table's earlier data fits the columns and types that the table has now.

use std::collections::BTreeSet;

use trefoil_model::column_match::ColumnMatch;
use trefoil_model::{Column, Table, Type, UserType};

use crate::metadata::ClusterState;
use crate::metadata::refusal::{Reason, Refusal};

impl ClusterState {
    /// Compares `source`, a table of the state `then`, with the `live` table that is to get its data. `is_ancestor`
    /// says that `live` was derived from `source` by ALTER alone. Returns a note for each difference that shows in the
    /// rows, and the column match if the data must be renumbered.
    ///
    /// # Errors
    /// The data does not fit.
    pub fn check_rewound_columns(
        &self,
        (source, then): (&Table, &ClusterState),
        live: &Table,
        is_ancestor: bool,
    ) -> Result<(Vec<String>, Option<ColumnMatch>), Refusal> {
        let keyspace = self.schema.keyspace(live.keyspace).map_or("", |keyspace| keyspace.name.as_str());
        let subject = format!("table {keyspace}.{}", live.name);
        let next_column = then.schema().next_column(source.id).map_or(0, |column| column.0);
        let source = Table { id: if is_ancestor { live.id } else { source.id }, ..source.clone() };
        let matched = self.match_columns(live, &source, then).map_err(|reason| {
            let explanation = format!("{reason}; restore it under another name with `trefoil restore run --as`");
            Refusal::new(Reason::BadType, subject.as_str(), explanation)
        })?;

        let kept: Vec<&Column> = source.columns.iter().filter(|it| matched.ids.contains_key(&it.id)).collect();
        let mut notes = if is_ancestor { Vec::new() } else { self.schema.check_restored_types(&user_types(&kept))? };
        notes
            .extend(matched.added.iter().map(|it| format!("{subject}: column {it} was added since, and will be null")));
        notes.extend(matched.dropped.iter().map(|it| format!("{subject}: column {it} was dropped, and stays dropped")));
        if matched.keeps_ids(next_column) {
            return Ok((notes, None));
        }

        notes.push(format!(
            "{subject}: its columns have another order now, so all rows are rewritten before the switch, even with \
             --instant"
        ));
        Ok((notes, Some(matched)))
    }
}

/// The user-defined types in these columns, nested ones included.
fn user_types(columns: &[&Column]) -> Vec<UserType> {
    let mut types = BTreeSet::new();
    for column in columns {
        column.ty.any(&mut |part| {
            if let Type::User { definition, .. } = part {
                types.insert(UserType::clone(definition));
            }
            false
        });
    }
    types.into_iter().collect()
}
