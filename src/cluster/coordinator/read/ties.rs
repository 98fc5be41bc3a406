//! The steps of a read whose pages hold different values under one timestamp.

use trefoil_model::{Page, ReadCommand, Timestamp};

use super::{Phase, ReadAction, ReadOp};
use crate::coordinator::conflicts::{ConflictGuard, TieWatch};
use crate::coordinator::{FailureReason, bit, indices};

impl ReadOp {
    /// Prepares conflict handling for a page, and must be called before [`ReadOp::page`]. If the page differs from the
    /// first one, `guard` is called with the digest bound.
    pub(crate) fn guard_conflicts(
        &mut self,
        page: &Page,
        guard: impl FnOnce(&ReadCommand, Option<Timestamp>) -> ConflictGuard,
    ) {
        if self.pages.first().is_some_and(|(_, first)| first != page) {
            self.guard = Some(Box::new(guard(&self.command, self.repair_below)));
        }
    }

    /// How long to wait before [`ReadOp::reread`], in microseconds, if the read waits for a tie to end.
    pub(crate) fn pause_us(&self) -> Option<u64> {
        self.watch.as_ref()?.pause_us()
    }

    /// Ends a pause, and asks all replicas again. Returns the size of the pages that it drops, in bytes.
    pub(crate) fn reread(&mut self, out: &mut Vec<ReadAction>) -> usize {
        if !matches!(self.phase, Phase::Widening) || !self.watch.as_mut().is_some_and(|watch| watch.resume()) {
            return 0;
        }

        let dropped_bytes = self.pages.drain(..).map(|(_, page)| page.entries.len()).sum();
        self.widen(out);
        dropped_bytes
    }

    /// Whether merging the pages could overwrite a value that is in conflict. The read then waits, or continues without
    /// the odd replicas.
    pub(super) fn is_held_by_ties(&mut self, out: &mut Vec<ReadAction>) -> bool {
        let Some(guard) = &self.guard else { return false };
        let ties = guard.correct(&self.command, &self.requirement, &mut self.pages);
        let mut undecided = ties.undecided;

        if self.watch.is_some() || !ties.doubtful.is_empty() {
            let watch = self.watch.get_or_insert_with(|| Box::new(TieWatch::new(&ties)));
            let unchanged = watch.unchanged(&ties);
            watch.is_paused = unchanged != 0 && !watch.is_exhausted();
            if watch.is_paused {
                return true;
            }
            undecided |= unchanged;
        }

        // An outstanding page may still produce a majority.
        if undecided != 0 && self.owe_page == 0 {
            self.undecided |= undecided;
            self.pages.retain(|(replica, _)| undecided & bit(*replica) == 0);
            self.failures.extend(indices(undecided).map(|replica| (replica, FailureReason::Malformed)));
            self.advance(out);
        }
        undecided != 0
    }
}
