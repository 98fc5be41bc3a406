//! What a revert does to the writes of one row: the promise `reverted`.

use std::collections::BTreeSet;

use super::book::{Book, Entry};
use super::command::{Effect, Step};
use super::request::{Key, Replicas};
use super::time::Span;
use super::viewpoint::Presence;
use crate::tables::Timestamps;

/// The arguments and the result of `trefoil revert`. No other command may have changed the table since its window
/// began, except other reverts.
#[derive(Debug, Clone)]
pub struct Revert {
    pub window: Span,
    pub only_deletions: bool,
    pub is_undo: bool,
    /// `None` for all.
    pub partitions: Option<BTreeSet<i64>>,
    /// The rows that the command has listed.
    pub listed: BTreeSet<Key>,
}

impl Revert {
    /// Whether the row holds a write afterwards. `unreverted` says so for a table without any revert.
    pub(super) fn presence(
        &self,
        book: &Book,
        step: &Step,
        (entry, key): (&Entry, Key),
        before: Presence,
        unreverted: Presence,
    ) -> Presence {
        let arrival = entry.span.widened(book.tolerance.clock_error_us);
        if self.window.precedes(arrival) {
            return before;
        }

        // The exceptions `unknown-outcome`, `weak-level` and `older-timestamp`: the archive may lack it.
        let is_archived =
            entry.is_acknowledged() && entry.write.replicas != Replicas::Few && arrival.precedes(step.span);
        // Such partitions are listed only if they differ, and their tombstones hide later writes.
        let is_backdated = book.timelines[step.effect.table()].table.timestamps == Timestamps::Backdated;
        let is_promised = is_archived && !is_backdated && !self.listed.contains(&key);

        // A write at the edge of an undo certainly returns only if that contains every revert that may have removed it.
        let earlier = book.timelines[step.effect.table()].steps.iter().take_while(|it| it.command < step.command);
        let mut reverts = earlier.filter_map(|it| match &it.effect {
            Effect::Revert { revert, .. } if !revert.is_undo => Some(revert),
            _ => None,
        });
        let is_covering = reverts.all(|it| self.contains(it) || it.selects(entry, arrival, key) == Presence::Never);

        match self.selects(entry, arrival, key) {
            Presence::Never if is_archived => before,
            Presence::Never => before.doubted(),
            Presence::May if self.is_undo && is_promised && !is_covering => unreverted.or(before),
            _ if self.is_undo && is_promised => unreverted,
            _ if self.is_undo => unreverted.doubted(),
            Presence::Must if is_promised => Presence::Never,
            _ => before.doubted(),
        }
    }

    fn contains(&self, other: &Revert) -> bool {
        self.window.from <= other.window.from
            && other.window.to <= self.window.to
            && (other.only_deletions || !self.only_deletions)
    }

    fn selects(&self, entry: &Entry, arrival: Span, key: Key) -> Presence {
        let mut changes = entry.write.changes.iter().filter(|change| change.partition == key.partition);
        let has_value = changes.any(|change| change.action.written_cell().is_some());
        // Conditional writes that share a round are one mutation.
        let is_kind_unknown = self.only_deletions && entry.write.condition.is_some();

        if !arrival.overlaps(self.window) || (self.only_deletions && has_value && !is_kind_unknown) {
            Presence::Never
        } else if self.window.from < arrival.from && arrival.to <= self.window.to && !is_kind_unknown {
            Presence::Must
        } else {
            Presence::May
        }
    }
}

/// The end of the last window that was reverted in a partition. An earlier write that the archive lacked may show in
/// only the cells that were not written again.
pub(super) fn last_reverted_us(book: &Book, table: &str, partition: i64) -> Option<i64> {
    let end_us = |step: &Step| match &step.effect {
        Effect::Revert { revert, .. } if step.effect.changes(partition) => {
            Some(revert.window.to + book.tolerance.clock_error_us)
        }
        _ => None,
    };
    book.family_steps(table).filter_map(end_us).max()
}
