//! Finds what TRUNCATE and DROP have removed between two states.

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Keyspace, KeyspaceId, Result, Stamp, Table, TableId};

use super::{Fact, HistoryRecord};
use crate::metadata::{ClusterState, RewindPhase};

/// The object that a TRUNCATE or DROP has removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removed {
    /// One table ID. After a TRUNCATE the table continues under another.
    Table(TableId),
    /// A keyspace with its tables.
    Keyspace(KeyspaceId),
}

impl Removed {
    /// Whether `state` is from after the removal.
    pub fn is_gone(self, state: &ClusterState) -> bool {
        match self {
            Removed::Table(table) => state.is_dropped(table),
            Removed::Keyspace(keyspace) => state.schema().is_keyspace_dropped(keyspace),
        }
    }
}

impl Wire for Removed {
    fn put(&self, out: &mut Vec<u8>) {
        matches!(self, Removed::Keyspace(_)).put(out);
        match self {
            Removed::Table(table) => table.put(out),
            Removed::Keyspace(keyspace) => keyspace.put(out),
        }
    }

    fn read(reader: &mut Reader) -> Result<Removed> {
        match bool::read(reader)? {
            true => Wire::read(reader).map(Removed::Keyspace),
            false => Wire::read(reader).map(Removed::Table),
        }
    }
}

/// A record, dated `at`, for each keyspace and table that was removed between the two states.
pub(crate) fn removals_between(before: &ClusterState, after: &ClusterState, at: Stamp) -> Vec<HistoryRecord> {
    let is_swapped = |id: TableId| {
        let mut complete = after.rewinds().all().iter().filter(|(_, phase)| *phase == RewindPhase::Complete);
        complete.any(|(rewind, _)| rewind.tables.iter().any(|table| table.old == id))
    };
    // The tables of a cancelled restore were never open. A rewind has its own record, and its own undo.
    let is_removed = |table: &Table| {
        after.is_dropped(table.id) && before.loads().restore_of(table.id).is_none() && !is_swapped(table.id)
    };
    let is_cancelled = |keyspace: &Keyspace| {
        before.loads().closed().values().any(|restore| restore.keyspaces.contains(&keyspace.id))
            && !before.schema().tables_in(keyspace).any(|table| is_removed(table))
    };

    let mut records = Vec::new();
    for keyspace in before.schema().keyspaces() {
        let mut add = |table: &str, removed: Removed, is_truncation: bool| {
            let keyspace = keyspace.name.clone();
            let table = table.to_owned();
            let fact = Fact::Removal { removed, is_truncation };
            records.push(HistoryRecord { epoch: after.epoch(), at, keyspace, table, fact });
        };
        if after.schema().keyspace(keyspace.id).is_none() {
            if !is_cancelled(keyspace) {
                add("", Removed::Keyspace(keyspace.id), false);
            }
            continue;
        }

        for table in before.schema().tables_in(keyspace).filter(|table| is_removed(table)) {
            let continues =
                after.schema().table_named(&keyspace.name, &table.name).is_some_and(|it| it.version > table.version);
            add(&table.name, Removed::Table(table.id), continues);
        }
    }
    records
}
