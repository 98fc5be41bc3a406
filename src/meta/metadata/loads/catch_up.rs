//! Restores that finish on a quorum: tracks which nodes have loaded the tables and which still have to catch up.
//!
//! ```text
//!   task restored, node by node ─► a quorum of every vnode: the tables open ─► the last node: the restore is forgotten
//!
//! catch-up   restore 16 | plan bytes | tables varint | table id 16 ... | pending varint | node varint ...
//! ```
//!
//! Each node's restore task has its own ID, derived from the restore's, and [`Entry::Restored`] ends either a whole
//! restore or one task.
//!
//! **Invariants:**
//!
//! - Nodes only ever leave the pending set, so a late or repeated entry cannot make a node load twice. The
//!   exception is an undo (`undo.rs`), whose task IDs therefore change with every loss.
//! - The nodes that have loaded an open table form a quorum of every vnode in each region, as for a write at
//!   EACH_QUORUM, unless it has opened in an outage (`outage.rs`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::cold::CollectMap;
use trefoil_model::{KeyspaceId, NodeId, Result, TableId, Vnode};
use uuid::Uuid;

use super::{Kind, RunningLoads};
use crate::metadata::Entry;
use crate::metadata::apply::{Applied, Verdict};
use crate::metadata::encoding::parts;
use crate::metadata::schema::Schema;
use crate::ring::Ring;

/// A restore that some nodes have loaded and others have not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatchUp {
    /// The plan of the restore.
    pub plan: Bytes,
    /// Its tables, without those that were dropped or truncated since.
    pub tables: BTreeSet<TableId>,
    /// The nodes that have not loaded them.
    pub pending: BTreeSet<NodeId>,
}

/// The ID of one node's task in a restore.
fn task_id(restore: Uuid, node: NodeId) -> Uuid {
    Uuid::from_u128(restore.as_u128() ^ (u128::from(node.0) << 96))
}

impl Entry {
    /// The entry that records that `node` has loaded its vnodes of a restore.
    pub fn task_restored(restore: Uuid, node: NodeId) -> Entry {
        Entry::Restored(task_id(restore, node))
    }
}

impl RunningLoads {
    /// The restores whose tables are open although some nodes have not loaded them.
    pub fn catch_ups(&self) -> impl Iterator<Item = (Uuid, &CatchUp)> {
        self.iter().filter_map(|(restore, load)| Some((restore, load.catch_up()?)))
    }

    /// The restore with this ID, if it is one of `RunningLoads::catch_ups`.
    pub fn catch_up(&self, restore: Uuid) -> Option<&CatchUp> {
        self.get(restore)?.catch_up()
    }

    /// The open tables that `node` has not loaded, and so can read only through a base. The tables of an undo stay
    /// readable.
    pub fn tables_to_catch_up(&self, node: NodeId) -> impl Iterator<Item = TableId> {
        let pending = self.iter().filter(move |(_, load)| load.is_open() && load.lacks_rows(node));
        pending.flat_map(|(_, load)| load.tables().iter().copied())
    }

    /// Whether `table` is open and `node` has not loaded it.
    pub fn is_catching_up(&self, node: NodeId, table: TableId) -> bool {
        self.of_table(table).any(|load| load.is_open() && load.lacks_rows(node))
    }

    /// Whether an entry has recorded that `node` has loaded a restore that other nodes have not.
    pub fn has_loaded(&self, restore: Uuid, node: NodeId) -> bool {
        self.get(restore).is_some_and(|load| !load.is_pending(node))
    }

    /// The entry that records that `node` has loaded a catch-up. For an undo, the entry has no effect if any replica
    /// has lost data after this state.
    pub(in crate::metadata) fn task_finished(&self, ring: &Ring, restore: Uuid, node: NodeId) -> Entry {
        Entry::task_restored(self.base_of_task_ids(ring, restore), node)
    }

    /// The ID from which the task IDs of a restore are derived. For an undo it changes with every data loss: no vnode
    /// moves during an undo, so only a loss raises a placement version.
    fn base_of_task_ids(&self, ring: &Ring, restore: Uuid) -> Uuid {
        if !self.is_undo(restore) {
            return restore;
        }
        let raises: u128 = ring.placements().iter().map(|version| u128::from(version.saturating_sub(1))).sum();
        Uuid::from_u128(restore.as_u128() ^ raises)
    }

    /// Records that the task with this ID is done, and opens the tables if that completes a quorum.
    pub(super) fn end_task(&mut self, ring: &Ring, schema: &Schema, task: Uuid) -> Verdict {
        let nodes: BTreeSet<NodeId> = ring.data_nodes().map(|node| node.id).collect();
        let found = self.iter().find_map(|(restore, load)| {
            let base = self.base_of_task_ids(ring, restore);
            nodes.iter().find(|node| task_id(base, **node) == task).map(|node| (restore, load, *node))
        });
        let Some((restore, load, node)) = found else {
            return Ok(Applied::AlreadySo);
        };

        let mut progress = load.progress_among(nodes);
        if !progress.pending.remove(&node) {
            return Ok(Applied::AlreadySo);
        }

        if !load.is_open() && needed_for_quorum(ring, schema, &progress.tables, &progress.pending).is_empty() {
            self.open(restore, Kind::Restore, progress);
        } else {
            self.record(restore, progress);
        }
        Ok(Applied::Changed)
    }

    /// Forgets dropped tables, and restores that have nothing left to load.
    pub(in crate::metadata) fn forget_finished_catch_ups(&mut self, schema: &Schema) {
        self.forget_finished(|table| schema.tables.contains_key(table));
    }
}

/// The `absent` nodes that are replicas of a vnode of `tables` in a region where the other replicas do not form a
/// quorum.
pub(in crate::metadata) fn needed_for_quorum(
    ring: &Ring,
    schema: &Schema,
    tables: &BTreeSet<TableId>,
    absent: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let keyspaces: BTreeSet<KeyspaceId> = tables.iter().filter_map(|id| Some(schema.table(*id)?.keyspace)).collect();
    let mut needed = BTreeSet::new();
    for keyspace in keyspaces.into_iter().filter_map(|id| schema.keyspace(id)) {
        for vnode in (0..ring.vnode_bits().count()).map(Vnode) {
            let replicas = ring.replicas_of(keyspace, vnode).nodes;
            for region in replicas.chunk_by(|one, next| one.region == next.region) {
                let is_missing = |node: &NodeId| absent.contains(node) || !ring.is_member(*node);
                let missing = || region.iter().map(|replica| replica.node).filter(is_missing);
                if 2 * missing().count() >= region.len() {
                    needed.extend(missing());
                }
            }
        }
    }
    needed
}

/// Appends the catch-ups of a state.
pub(in crate::metadata) fn put_catch_ups(out: &mut Vec<u8>, loads: &RunningLoads) {
    let catch_ups = loads.iter().filter_map(|(id, load)| Some((id, load.progress()?))).collect_map();
    put_varint(out, catch_ups.len() as u64);

    for (restore, CatchUp { plan, tables, pending }) in catch_ups {
        out.extend_from_slice(restore.as_bytes());
        put_bytes(out, plan);

        put_varint(out, tables.len() as u64);
        for table in tables {
            out.extend_from_slice(table.0.as_bytes());
        }

        put_varint(out, pending.len() as u64);
        for node in pending {
            put_varint(out, u64::from(node.0));
        }
    }
}

/// Reads what [`put_catch_ups`] wrote.
pub(in crate::metadata) fn catch_ups(reader: &mut Reader) -> Result<BTreeMap<Uuid, CatchUp>> {
    parts::ascending(reader, |reader| {
        let restore = parts::uuid(reader)?;
        let plan = reader.bytes()?;
        let tables = parts::ascending(reader, |reader| Ok((TableId(parts::uuid(reader)?), ())))?;
        let pending = parts::ascending(reader, |reader| Ok((NodeId(reader.varint_u32()?), ())))?;
        Ok((restore, CatchUp { plan, tables: tables.into_keys().collect(), pending: pending.into_keys().collect() }))
    })
}
