//! The running restores, rewinds and undos, together called *loads*, and what a node may do with their tables.
//!
//! ```text
//!  RestoreBegun ─► Restore, closed ─┬─ a quorum has loaded ─► Restore, open ─┐
//!  RewindBegun ──► Rewind, closed ──┴─ RestoreOpened ───────► Instant, open ─┼─ no node is pending ─► forgotten
//!  UndoBegun ────► Undo, open ──────── [RestoreGivenUp ─► Undo, cancelled] ──┘
//! ```
//!
//! `docs/architecture.md` tabulates what each kind and phase allows. Those permissions cover only loads: a suspension
//! or an undo's notice may still forbid what they allow.
//!
//! `load.rs` and `transitions.rs` hold the state machine. Entries are applied by `restore.rs`, `catch_up.rs`,
//! `instant.rs`, `outage.rs`, `rewind.rs`, `undo.rs`, `undo_notice.rs` and `service.rs`. `restored_types.rs` and
//! `rewound_columns.rs` check a backup against the schema before a load is proposed.

use std::collections::BTreeMap;

use trefoil_model::{NodeId, TableId};
use uuid::Uuid;

use super::{ClusterState, Restore};

pub(super) mod catch_up;
pub(super) mod instant;
mod load;
pub(super) mod outage;
pub(super) mod restore;
pub(super) mod restored_types;
pub(super) mod rewind;
pub(super) mod rewound_columns;
pub(super) mod service;
mod transitions;
pub(super) mod undo;
pub(super) mod undo_notice;

pub(super) use load::{Kind, Load, Phase};

/// All loads that some node has not finished.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RunningLoads {
    by_id: BTreeMap<Uuid, Load>,
    /// Derived from `by_id`, because [`RunningLoads::closed`] returns a reference to this map.
    closed: BTreeMap<Uuid, Restore>,
}

impl ClusterState {
    /// The running restores, rewinds and undos.
    pub fn loads(&self) -> &RunningLoads {
        &self.loads
    }
}

impl RunningLoads {
    /// Whether the replica on `node` serves reads of the table, from its files or through the backup.
    pub fn may_read(&self, node: NodeId, table: TableId) -> bool {
        self.of_table(table).all(|load| load.may_read(node))
    }

    /// Whether the table takes writes. Then all its replicas do, including those that are still loading.
    pub fn may_write(&self, table: TableId) -> bool {
        self.of_table(table).all(Load::is_open)
    }

    /// Whether any node may purge the table's tombstones. A pending node may have loaded a row but not its tombstone,
    /// and then copy the rest from a replica.
    pub(crate) fn may_purge(&self, table: TableId) -> bool {
        self.is_settled(table)
    }

    /// Whether vnodes may move. Each node must load exactly the vnodes that it will serve.
    pub(crate) fn may_move(&self) -> bool {
        self.is_empty()
    }

    /// Whether the files of `node` alone are a copy of the table. If not, a snapshot is refused, and a backup depends
    /// on the load's origin or on other replicas.
    pub fn may_back_up(&self, node: NodeId, table: TableId) -> bool {
        !self.of_table(table).any(|load| load.lacks_rows(node))
    }

    /// Whether `node` may take part in a merge of the table's replicas. A restore may still bring tombstones to a
    /// pending node, and an undo any data to any node.
    pub fn may_merge(&self, node: NodeId, table: TableId) -> bool {
        self.of_table(table).all(|load| load.kind != Kind::Undo && load.is_open() && !load.is_pending(node))
    }

    /// Whether the store of `node` must keep the table in its loading state.
    pub fn is_filling(&self, node: NodeId, table: TableId) -> bool {
        self.of_table(table).any(|load| !load.is_open() || load.lacks_rows(node))
    }

    /// Whether no node loads the table. Only then do equal mutation IDs imply equal data.
    pub fn is_settled(&self, table: TableId) -> bool {
        self.of_table(table).next().is_none()
    }

    /// Whether no load is running.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The load with this ID.
    pub fn get(&self, id: Uuid) -> Option<&Load> {
        self.by_id.get(&id)
    }

    /// The closed loads, then the open ones, each by ascending ID.
    pub fn iter(&self) -> impl Iterator<Item = (Uuid, &Load)> {
        let all = self.by_id.iter().map(|(id, load)| (*id, load));
        all.clone().filter(|(_, load)| !load.is_open()).chain(all.filter(|(_, load)| load.is_open()))
    }

    pub(super) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (Uuid, &Load)> {
        self.by_id.iter().filter(move |(_, load)| load.kind == kind).map(|(id, load)| (*id, load))
    }

    pub(super) fn of_table(&self, table: TableId) -> impl Iterator<Item = &Load> {
        self.by_id.values().filter(move |load| load.tables().contains(&table))
    }

    pub(super) fn kind(&self, id: Uuid) -> Option<Kind> {
        self.get(id).map(|load| load.kind)
    }

    /// The running restores whose tables are still closed.
    pub fn closed(&self) -> &BTreeMap<Uuid, Restore> {
        &self.closed
    }
}
