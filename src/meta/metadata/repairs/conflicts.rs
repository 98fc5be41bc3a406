//! The cells in which audits have found replicas in [conflict](trefoil_model::tie). While a cell is listed, it raises an
//! alarm, and no repair copies its value from one replica to another.

use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::tie::{CellId, remove_values};
use trefoil_model::{ClusteringKey, KeyspaceId, Mutation, NodeId, PartitionKey, Result, TableId, Vnode, wire_struct};

use crate::metadata::{Applied, ClusterState, Level};

/// A cell whose value differs between replicas that have received the same writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// The table.
    pub table: TableId,
    /// The vnode.
    pub vnode: Vnode,
    /// The cell on which the replicas disagree.
    pub cell: CellId,
    /// The name of the column.
    pub column: String,
    /// The key of the row, unless it is too long to keep. A static row has no clustering key.
    pub key: Option<(PartitionKey, Option<ClusteringKey>)>,
    /// The replicas whose value is not that of a majority.
    pub odd: Vec<NodeId>,
}

/// The known conflicts, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Conflicts(Arc<Vec<Conflict>>);

wire_struct!(Conflict { table, vnode, cell, column, key, odd });

impl Conflict {
    /// The longest key that is kept, in bytes.
    pub const KEY_BYTES_MAX: usize = 512;

    /// The table and cell, which identify the conflict.
    pub fn id(&self) -> (TableId, CellId) {
        (self.table, self.cell)
    }
}

impl Conflicts {
    /// The maximum number of conflicts that are kept. Audits do not heal further ones either, and list them once there
    /// is room.
    pub const MAX: usize = 256;

    /// All known conflicts.
    pub fn all(&self) -> &[Conflict] {
        &self.0
    }

    /// Removes the values that are in conflict from a repair mutation. Returns `None` if nothing else is in it.
    pub fn withhold(&self, mut mutation: Mutation) -> Option<Mutation> {
        let cells = self.cells_of(mutation.table);
        if cells.is_empty() {
            return Some(mutation);
        }
        remove_values(&mut mutation, &cells);
        Some(mutation).filter(|mutation| !mutation.is_empty())
    }

    /// The conflicting cells of one table.
    pub fn cells_of(&self, table: TableId) -> Vec<CellId> {
        self.0.iter().filter(|conflict| conflict.table == table).map(|conflict| conflict.cell).collect()
    }

    /// The conflicts in one keyspace vnode.
    pub fn in_slice<'a>(
        &'a self,
        state: &'a ClusterState,
        slice: (KeyspaceId, Vnode),
    ) -> impl Iterator<Item = &'a Conflict> {
        let is_in_keyspace = move |id: TableId| state.schema().table(id).is_some_and(|table| table.keyspace == slice.0);
        self.0.iter().filter(move |conflict| conflict.vnode == slice.1 && is_in_keyspace(conflict.table))
    }

    /// Adds `found`, and then keeps the conflicts that `stays` accepts.
    pub(super) fn update(&mut self, found: &[Conflict], stays: impl Fn(&Conflict) -> bool) -> Applied {
        if found.is_empty() && self.0.iter().all(&stays) {
            return Applied::AlreadySo;
        }

        let mut next: Vec<Conflict> = Vec::new();
        for conflict in self.0.iter().chain(found).filter(|conflict| stays(conflict)) {
            match next.iter().position(|known| known.id() == conflict.id()) {
                Some(at) => next[at] = conflict.clone(),
                None if next.len() < Conflicts::MAX => next.push(conflict.clone()),
                None => {}
            }
        }

        if next == *self.0 {
            return Applied::AlreadySo;
        }
        self.0 = Arc::new(next);
        Applied::Changed
    }
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if !state.repairs.conflicts.0.is_empty() {
        Wire::put(&*state.repairs.conflicts.0, out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let conflicts: Vec<Conflict> = Wire::read(reader)?;
    let have_tables = conflicts.iter().all(|conflict| state.schema().table(conflict.table).is_some());
    if state.level < Level::FOUR || conflicts.len() > Conflicts::MAX || !have_tables {
        return Err(reader.corrupt("the conflicts between replicas are inconsistent").into());
    }
    state.repairs.conflicts = Conflicts(Arc::new(conflicts));
    Ok(())
}
