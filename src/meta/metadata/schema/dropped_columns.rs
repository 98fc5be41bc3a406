//! The columns that were last dropped from each table. They serve to describe it, and to match it with an earlier table
//! of its name. Cells refer to columns by ID, so nothing needs a name or a time to stay dropped.
//!
//! ```text
//! section   tables varint | (keyspace varint | table text | columns varint | column ...) ...      ascending
//! column    name text | type | static u8 | dropped at zigzag (µs)                                 oldest first
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::column_match::{ColumnMatch, Fate};
use trefoil_model::{AlterTable, Column, ColumnKind, Error, KeyspaceId, Result, Table, Type, wire_struct};

use super::Schema;
use crate::metadata::{ClusterState, Entry, Level};

/// The maximum number of dropped columns that are remembered per table.
const DROPPED_MAX: usize = 32;

/// Keyed by keyspace and table name, because a table keeps these through TRUNCATE and rewinds.
pub(in crate::metadata) type DroppedColumns = BTreeMap<(KeyspaceId, String), Vec<DroppedColumn>>;

/// A column that was dropped. The table may have a new one of the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DroppedColumn {
    /// The column's name.
    pub name: String,
    /// Its type, with tuples instead of user-defined types, which may since have been dropped.
    pub ty: Type,
    /// Whether the column was static.
    pub is_static: bool,
    /// When it was dropped, in microseconds since 1970.
    pub at_us: i64,
}

wire_struct!(DroppedColumn { name, ty, is_static, at_us });

impl Schema {
    /// The columns that were last dropped from a table, oldest first.
    pub fn dropped_columns(&self, table: &Table) -> &[DroppedColumn] {
        self.dropped_columns.get(&(table.keyspace, table.name.clone())).map(Vec::as_slice).unwrap_or_default()
    }

    /// Remembers the columns of `before` that `ask` has dropped.
    pub(super) fn record_dropped_columns(&mut self, before: &Table, ask: &AlterTable) {
        let Some(at_us) = ask.set.dropped_at_us else { return };
        for column in ask.drop.iter().filter_map(|name| before.column(name)) {
            let all = Arc::make_mut(&mut self.dropped_columns);
            let known = all.entry((before.keyspace, before.name.clone())).or_default();
            known.retain(|other| other.name != column.name);
            if known.len() == DROPPED_MAX {
                known.remove(0);
            }

            let name = column.name.clone();
            let is_static = column.kind == ColumnKind::Static;
            known.push(DroppedColumn { name, ty: with_tuples(&column.ty), is_static, at_us });
        }
    }

    pub(in crate::metadata) fn forget_columns_of_dropped_tables(&mut self) {
        let gone: Vec<_> = self.dropped_columns.keys().filter(|key| !self.has_table(key)).cloned().collect();
        for key in gone {
            Arc::make_mut(&mut self.dropped_columns).remove(&key);
        }
    }

    /// Checks that every record belongs to a table.
    pub(in crate::metadata) fn check_dropped_columns(&self) -> Result<()> {
        if self.dropped_columns.keys().all(|key| self.has_table(key)) {
            return Ok(());
        }
        Err(Error::invalid("cluster state", "it lists dropped columns of a table that does not exist"))
    }

    fn has_table(&self, (keyspace, name): &(KeyspaceId, String)) -> bool {
        self.keyspace(*keyspace).is_some_and(|keyspace| self.table_named(&keyspace.name, name).is_some())
    }
}

impl Entry {
    /// Adds the drop time to an entry that drops columns.
    #[must_use]
    pub fn with_drop_time(mut self, now_us: i64) -> Entry {
        if let Entry::AlterTable { alter, .. } = &mut self {
            alter.set.dropped_at_us = (!alter.drop.is_empty()).then_some(now_us);
        }
        self
    }
}

impl DroppedColumn {
    fn may_be(&self, column: &Column) -> bool {
        // A user-defined type may have gained fields before the drop.
        let has_type = self.ty == column.ty || with_tuples(&column.ty) != column.ty;
        has_type && self.name == column.name && self.is_static == (column.kind == ColumnKind::Static)
    }
}

fn with_tuples(ty: &Type) -> Type {
    let inside = |ty: &Arc<Type>| Arc::new(with_tuples(ty));
    match ty {
        Type::List { element, frozen } => Type::List { element: inside(element), frozen: *frozen },
        Type::Set { element, frozen } => Type::Set { element: inside(element), frozen: *frozen },
        Type::Map { key, value, frozen } => Type::Map { key: inside(key), value: inside(value), frozen: *frozen },
        Type::Vector { element, dimension } => Type::Vector { element: inside(element), dimension: *dimension },
        Type::Tuple(_) | Type::User { .. } => Type::Tuple(ty.parts().into_iter().map(with_tuples).collect()),
        scalar => scalar.clone(),
    }
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if !state.schema.dropped_columns.is_empty() {
        Wire::put(&*state.schema.dropped_columns, out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let all = <DroppedColumns as Wire>::read(reader)?;
    if state.level < Level::THREE || all.values().any(|columns| !(1..=DROPPED_MAX).contains(&columns.len())) {
        return Err(reader.corrupt("the list of dropped columns is invalid").into());
    }
    state.schema.dropped_columns = Arc::new(all);
    Ok(())
}

impl ClusterState {
    /// As [`ColumnMatch::of`], for an `old` table of the state `then` and a `live` one of this state. If the table was
    /// created again, column IDs cannot show which columns were dropped since.
    pub fn match_columns(
        &self,
        live: &Table,
        old: &Table,
        then: &ClusterState,
    ) -> std::result::Result<ColumnMatch, String> {
        let earlier = then.schema().dropped_columns(old);
        let dropped = self.schema.dropped_columns(live);
        let since: Vec<&DroppedColumn> = dropped.iter().filter(|it| !earlier.contains(it)).collect();
        let known = live.columns.len() + dropped.len();
        let is_complete = self.schema.next_column(live.id).is_some_and(|next| next.0 as usize == known + 1);

        let fate = |column: &Column| {
            let is_same = live.column(&column.name).is_some_and(|it| it.id == column.id);
            // Only the last drop of a name is remembered, so an earlier one may have had the old type.
            match since.iter().find(|it| it.name == column.name) {
                Some(last) if last.may_be(column) || (!is_complete && !is_same) => Fate::Dropped,
                _ if is_complete => Fate::Kept,
                _ => Fate::Unknown,
            }
        };
        let matched = ColumnMatch::with_history(old, live, &fate)?;

        if since.len() == DROPPED_MAX && !is_complete && matched.ids.iter().any(|(old, new)| old != new) {
            return Err(format!("the table was created again, and over {DROPPED_MAX} columns were dropped since"));
        }
        Ok(matched)
    }
}
