//! Refuses the options of Cassandra and ScyllaDB that ask for a service which storing them would not provide.
//!
//! Tuning options are accepted without effect. These would change what consumers get, or how data is kept.

use trefoil_meta::cql::Statement;
use trefoil_meta::metadata::{ClusterState, Reason, Refusal};
use trefoil_model::storage_options::{CHANGES_KEPT, COMPRESSION};
use trefoil_model::{CreateIndex, DdlStatement, IndexKind, InertOptions, InertValue, Type, ViewAction};

/// Checks a statement, unless it creates what exists already and so changes nothing.
pub(super) fn check(statement: &Statement, state: &ClusterState) -> Result<(), Refusal> {
    let (keyspace, name) = statement.subject();
    let table = state.schema().table_named(keyspace, name);

    let unmet = match statement {
        Statement::CreateKeyspace { inert, .. } if state.schema().keyspace_named(keyspace).is_none() => {
            unmet(inert, false)
        }
        Statement::AlterKeyspace { inert, .. } => unmet(inert, false),
        Statement::Plain(DdlStatement::CreateTable(create)) if table.is_none() => unmet(&create.options.inert, false),
        Statement::AlterTable { inert, .. } => unmet(inert, table.is_some_and(|it| it.options.changes_kept_s() > 0)),
        Statement::View(change) => match &change.action {
            ViewAction::Create { view, .. } if state.schema().view_named(keyspace, name).is_none() => {
                unmet(&view.inert, false)
            }
            ViewAction::Alter { inert, .. } => unmet(inert, false),
            _ => None,
        },
        Statement::CreateIndex { index, .. } => useless_index(state, index),
        _ => None,
    };
    unmet.map_or(Ok(()), |explanation| Err(Refusal::new(Reason::BadOption, statement.title(), explanation)))
}

/// Explains the first option that cannot be met. `had_stream` tells whether the table has a change stream so far.
fn unmet(options: &InertOptions, had_stream: bool) -> Option<String> {
    let value = |name: &str, key: &str| match options.get(name)? {
        InertValue::Scalar(text) => Some(text.to_ascii_lowercase()),
        InertValue::Map(map) => map.get(key).map(|text| text.to_ascii_lowercase()),
    };

    let has_stream = value(CHANGES_KEPT, "").map_or(had_stream, |kept_s| kept_s.parse() != Ok(0_u32));
    let wants_cdc = value("cdc", "enabled").is_some_and(|text| !["false", "no", "0"].contains(&text.as_str()));
    let classes = ["class", "sstable_compression"].map(|key| value(COMPRESSION, key));

    let explanation = if wants_cdc && !has_stream {
        "the option cdc captures no changes; set changes_kept_s on the table and move its consumers to the change \
         stream, or remove the option"
    } else if classes.iter().flatten().any(|class| class.contains("encrypt")) {
        "no compression class encrypts data; encrypt the nodes' disks, and choose LZ4Compressor or ZstdCompressor"
    } else if value("storage", "type").is_some_and(|kind| kind != "local") {
        "data is stored only on the nodes' disks; remove the option storage, and use backups for a copy in a bucket"
    } else {
        return None;
    };
    Some(explanation.to_owned())
}

/// Explains a new storage-attached index on a vector that cannot be searched.
fn useless_index(state: &ClusterState, index: &CreateIndex) -> Option<String> {
    let table = state.schema().table_named(&index.keyspace, &index.table)?;
    let column = table.column(&index.column)?;
    let is_useless = index.kind == IndexKind::StorageAttached
        && matches!(&column.ty, Type::Vector { element, .. } if **element != Type::Float)
        && !(index.if_not_exists && table.options.indexes.iter().any(|known| known.column == column.id));
    is_useless.then(|| format!("an index on {} needs a vector of floats, not {}", column.name, column.ty))
}
