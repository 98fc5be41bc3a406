//! Learns from the tags in the logs which writes earlier reverts have removed.
//!
//! A *command* is a revert or the undo of one, and its *mark* is the tag on the records that it writes. A command
//! leaves a tagged record in each partition whose selected writes change their state, even if only an empty one. A
//! write that is hidden by another needs no compensation, but must not return when that other write is reverted.
//!
//! The writes of an earlier command cannot always be taken as ordinary writes. If it wrote after the new window began,
//! it may have copied values that are selected now, or relied on them. Its writes are then set aside, and its effect is
//! computed again from the original writes. That needs the records of its window too, in which a further command may
//! have written. `Marks::start` moves the start back until every command that wrote after it has its whole window after
//! it. A command that finished before that start read nothing that is selected or computed again, so its writes stay
//! valid. If the start precedes the cut of the base backup, the original writes are not in the logs that were read, and
//! the partition is refused with `Obstacle::EarlierRevert`.

use std::collections::BTreeMap;

use trefoil_model::codec::{CheckedRecord, Reversal};
use trefoil_model::{ColumnId, LiveColumns, Result, Stamp};

use super::repeats::selected;

/// The reverts and undos in some records, each with the time of its last write.
#[derive(Default)]
pub(super) struct Marks(BTreeMap<Reversal, Stamp>);

impl Marks {
    pub(super) fn of<'a>(records: impl IntoIterator<Item = &'a CheckedRecord>) -> Marks {
        let mut marks = Marks::default();
        for record in records {
            marks.add(record);
        }
        marks
    }

    pub(super) fn add(&mut self, record: &CheckedRecord) {
        if let Some(reversal) = record.reversal() {
            let last = self.0.entry(reversal).or_insert(record.stamp());
            *last = record.stamp().max(*last);
        }
    }

    /// The time after which `own` must know the original writes. A revert that has written later may have copied
    /// selected values, or relied on them, so its window is computed again. Earlier ones count as ordinary writes.
    pub(super) fn start(&self, own: Reversal) -> Stamp {
        let mut start = own.since;
        while let Some(since) = self.after(start).map(|(_, it)| it.since).min().filter(|since| *since < start) {
            start = since;
        }
        start
    }

    /// The starts of the windows from `time` on, ascending.
    pub(super) fn starts_from(&self, time: Stamp) -> impl Iterator<Item = Stamp> {
        self.0.keys().map(|reversal| reversal.since).filter(move |since| *since >= time)
    }

    /// The commands that wrote after `start`, each with the `records` that it selects.
    pub(super) fn commands(&self, start: Stamp, records: &[&CheckedRecord], columns: &LiveColumns) -> Result<Commands> {
        let mut commands: Vec<(Stamp, Reversal)> = self.after(start).collect();
        commands.sort_unstable();

        let selections =
            commands.into_iter().map(|(_, reversal)| Ok((reversal, selected(reversal, records, columns)?)));
        selections.collect::<Result<_>>().map(Commands)
    }

    /// The time of the last write of `own`, unless another command has followed.
    pub(super) fn end_of(&self, own: Reversal) -> Option<Stamp> {
        self.0.get(&own).copied().filter(|end| self.after(*end).next().is_none())
    }

    /// Whether `own` has written, and another command did so after `horizon`.
    pub(super) fn has_rival(&self, own: Reversal, horizon: Stamp) -> bool {
        self.0.contains_key(&own) && self.after(horizon).any(|(_, other)| other != own)
    }

    fn after(&self, time: Stamp) -> impl Iterator<Item = (Stamp, Reversal)> {
        self.0.iter().map(|(reversal, last)| (*last, *reversal)).filter(move |(last, _)| *last > time)
    }
}

/// Reverts and undos in the order of their last writes, and whether each selects each record.
pub(super) struct Commands(Vec<(Reversal, Vec<bool>)>);

impl Commands {
    pub(super) fn named_columns(&self) -> impl Iterator<Item = ColumnId> {
        self.0.iter().flat_map(|(reversal, _)| reversal.columns.named())
    }

    /// Whether a part of a record is reverted. The last command that selects the part decides.
    pub(super) fn has_reverted(&self, record: usize, part: Option<ColumnId>) -> bool {
        let last = self.0.iter().rfind(|(reversal, selection)| selection[record] && reversal.columns.covers(part));
        last.is_some_and(|(reversal, _)| !reversal.is_undo)
    }
}
