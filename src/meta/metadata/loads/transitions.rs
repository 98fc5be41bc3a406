//! All changes of a load's kind, phase or progress. They are called when entries are applied, and when a state is
//! decoded.

use bytes::Bytes;
use trefoil_model::{NodeId, TableId};
use uuid::Uuid;

use super::{Kind, Load, Phase, RunningLoads};
use crate::metadata::{CatchUp, Restore};

impl RunningLoads {
    /// Adds a closed load. If a load has this ID already, its progress stays.
    pub(in crate::metadata) fn begin(&mut self, id: Uuid, kind: Kind, restore: Restore) {
        let progress = self.get(id).and_then(Load::progress).cloned();
        self.closed.insert(id, restore.clone());
        self.by_id.insert(id, Load { kind, phase: Phase::Closed { restore, progress } });
    }

    /// Opens the tables of a load, which continues as `kind`.
    pub(in crate::metadata) fn open(&mut self, id: Uuid, kind: Kind, progress: CatchUp) {
        self.closed.remove(&id);
        self.by_id.insert(id, Load { kind, phase: Phase::Open(progress) });
    }

    /// Replaces the progress of a load, and keeps its phase. An unknown load is added as an open restore.
    pub(in crate::metadata) fn record(&mut self, id: Uuid, latest: CatchUp) {
        match self.by_id.get_mut(&id).map(|load| &mut load.phase) {
            Some(Phase::Closed { progress, .. }) => *progress = Some(latest),
            Some(Phase::Open(progress) | Phase::Cancelled(progress)) => *progress = latest,
            None => self.open(id, Kind::Restore, latest),
        }
    }

    /// Makes an open load read from another place.
    pub(in crate::metadata) fn switch(&mut self, id: Uuid, plan: Bytes) {
        if let Some(Load { phase: Phase::Open(progress), .. }) = self.by_id.get_mut(&id) {
            progress.plan = plan;
        }
    }

    /// Removes a load, and returns whether there was one.
    pub(in crate::metadata) fn end(&mut self, id: Uuid) -> bool {
        self.closed.remove(&id);
        self.by_id.remove(&id).is_some()
    }

    /// Ends a closed load, and returns what the caller must drop. Its progress is forgotten with those tables.
    pub(in crate::metadata) fn give_up(&mut self, id: Uuid) -> Option<Restore> {
        let restore = self.closed.remove(&id)?;
        if let Some(Load { phase: Phase::Closed { progress: Some(progress), .. }, .. }) = self.by_id.remove(&id) {
            self.open(id, Kind::Restore, progress);
        }
        Some(restore)
    }

    /// Cancels an open undo, and returns whether there was one. Its nodes stay pending until each has stopped its task.
    pub(in crate::metadata) fn cancel_undo(&mut self, id: Uuid) -> bool {
        let Some(Load { kind: Kind::Undo, phase }) = self.by_id.get_mut(&id) else { return false };
        let Phase::Open(progress) = phase else { return false };
        *phase = Phase::Cancelled(progress.clone());
        true
    }

    /// Makes `node` pending again in every undo that is not cancelled.
    pub(in crate::metadata) fn repeat_undos(&mut self, node: NodeId) {
        for load in self.by_id.values_mut() {
            if let Load { kind: Kind::Undo, phase: Phase::Open(progress) } = load {
                progress.pending.insert(node);
            }
        }
    }

    /// Stops waiting for some nodes.
    pub(in crate::metadata) fn excuse(&mut self, is_excused: impl Fn(NodeId) -> bool) {
        for progress in self.by_id.values_mut().filter_map(Load::progress_mut) {
            progress.pending.retain(|node| !is_excused(*node));
        }
    }

    /// Forgets dropped tables, and the open loads that have no table or no pending node left.
    pub(in crate::metadata) fn forget_finished(&mut self, exists: impl Fn(&TableId) -> bool) {
        self.by_id.retain(|_, load| {
            let Some(progress) = load.progress_mut() else { return true };
            progress.tables.retain(&exists);
            if !progress.tables.is_empty() && !progress.pending.is_empty() {
                return true;
            }

            let Phase::Closed { progress, .. } = &mut load.phase else { return false };
            *progress = None;
            true
        });
    }
}
