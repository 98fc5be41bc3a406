//! One running restore, rewind or undo: its kind, its phase, and what they allow.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_model::{NodeId, TableId};

use crate::metadata::{CatchUp, Restore};

/// How a load treats its tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::metadata) enum Kind {
    /// Fills new tables. A node serves reads once it has loaded them.
    Restore,
    /// Fills staged tables. They replace the live ones when they open, and the load continues as a `Restore` or an
    /// `Instant`.
    Rewind,
    /// Has opened its tables without a quorum. Pending nodes serve reads through the backup.
    Instant,
    /// Merges old rows into tables that all nodes keep serving.
    Undo,
}

/// The phase of a load.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::metadata) enum Phase {
    /// The tables take no requests. There is no `progress` until the first node has finished.
    Closed { restore: Restore, progress: Option<CatchUp> },
    /// The tables take requests, and the pending nodes keep loading.
    Open(CatchUp),
    /// The pending nodes of an undo must stop. What they have loaded stays.
    Cancelled(CatchUp),
}

/// A restore, rewind or undo that some node has not finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Load {
    pub(in crate::metadata) kind: Kind,
    pub(in crate::metadata) phase: Phase,
}

impl Load {
    /// The encoded plan, which says where the data comes from.
    pub fn plan(&self) -> &Bytes {
        match &self.phase {
            Phase::Closed { restore, .. } => &restore.plan,
            Phase::Open(progress) | Phase::Cancelled(progress) => &progress.plan,
        }
    }

    /// The tables that it fills, without those that were dropped or truncated since.
    pub fn tables(&self) -> &BTreeSet<TableId> {
        match &self.phase {
            Phase::Closed { restore, .. } => &restore.tables,
            Phase::Open(progress) | Phase::Cancelled(progress) => &progress.tables,
        }
    }

    /// Whether its tables take requests.
    pub fn is_open(&self) -> bool {
        !matches!(self.phase, Phase::Closed { .. })
    }

    /// Whether `node` has yet to finish.
    pub fn is_pending(&self, node: NodeId) -> bool {
        self.progress().is_none_or(|progress| progress.pending.contains(&node))
    }

    /// Whether the files of `node` lack rows that a read must return. An undo promises its rows only when it ends.
    pub(in crate::metadata) fn lacks_rows(&self, node: NodeId) -> bool {
        match self.kind {
            Kind::Restore | Kind::Rewind | Kind::Instant => self.is_pending(node),
            Kind::Undo => false,
        }
    }

    pub(super) fn may_read(&self, node: NodeId) -> bool {
        match self.kind {
            Kind::Restore | Kind::Rewind => self.is_open() && !self.is_pending(node),
            Kind::Instant | Kind::Undo => self.is_open(),
        }
    }

    /// The progress, if the tables are open.
    pub(in crate::metadata) fn catch_up(&self) -> Option<&CatchUp> {
        self.progress().filter(|_| self.is_open())
    }

    pub(in crate::metadata) fn progress(&self) -> Option<&CatchUp> {
        match &self.phase {
            Phase::Closed { progress, .. } => progress.as_ref(),
            Phase::Open(progress) | Phase::Cancelled(progress) => Some(progress),
        }
    }

    pub(super) fn progress_mut(&mut self) -> Option<&mut CatchUp> {
        match &mut self.phase {
            Phase::Closed { progress, .. } => progress.as_mut(),
            Phase::Open(progress) | Phase::Cancelled(progress) => Some(progress),
        }
    }

    /// A copy of the progress. Before there is any, all `nodes` are pending.
    pub(in crate::metadata) fn progress_among(&self, nodes: BTreeSet<NodeId>) -> CatchUp {
        let first = || CatchUp { plan: self.plan().clone(), tables: self.tables().clone(), pending: nodes };
        self.progress().cloned().unwrap_or_else(first)
    }
}
