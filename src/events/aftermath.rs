//! What has happened to the tables of a TRUNCATE or DROP since. The guards of an undo decide by this.

use uuid::Uuid;

use super::older_records;
use super::removal::{ListedEvent, Removal, Removed};
use crate::metadata::{ClusterState, Epoch, Fact, HistoryRecord, UndoOutcome};
use crate::model::Stamp;

/// The events after one removal.
#[derive(Debug)]
pub struct Aftermath<'a> {
    removal: &'a Removal,
    source: Source<'a>,
}

#[derive(Debug)]
enum Source<'a> {
    /// The epoch of the removal, and the later records of the history.
    History(Epoch, &'a [HistoryRecord]),
    /// The event log, with the later removals that are not undone.
    Events { events: &'a [ListedEvent], open: Vec<&'a Removal>, is_forgotten: bool },
}

impl<'a> Aftermath<'a> {
    /// By the history in `state` if it has the removal, and otherwise by the `events`.
    pub fn of(removal: &'a Removal, state: &'a ClusterState, events: &'a [ListedEvent]) -> Aftermath<'a> {
        let history = state.history();
        let is_own =
            |it: &HistoryRecord| matches!(it.fact, Fact::Removal { removed, .. } if removed == removal.removed);
        let from_own = history.records().iter().position(is_own).map(|own| &history.records()[own..]);
        if let Some([own, later @ ..]) = from_own {
            return Aftermath { removal, source: Source::History(own.epoch, later) };
        }

        let is_later = |it: &&Removal| it.at > removal.at && it.event != removal.event;
        let later = events.iter().filter_map(|event| event.removal.as_ref()).filter(is_later);
        let open =
            later.filter(|it| it.keyspace == removal.keyspace && !older_records::is_undone(events, it)).collect();
        Aftermath { removal, source: Source::Events { events, open, is_forgotten: history.has_forgotten() } }
    }

    /// Whether the history no longer reaches back to the removal, so that the other answers may be incomplete.
    pub(crate) fn is_forgotten(&self) -> bool {
        matches!(self.source, Source::Events { is_forgotten: true, .. })
    }

    /// The newest later removal of a table whose rows and deletions are not back.
    pub(crate) fn open_removal(&self, table: &str) -> Option<Removal> {
        let keyspace = self.removal.keyspace.as_str();
        let later = match &self.source {
            Source::History(_, later) => later,
            Source::Events { open, .. } => {
                let concerning = open.iter().copied().filter(|it| it.concerns((keyspace, table)));
                return concerning.max_by_key(|it| it.at).cloned();
            }
        };

        // A rewind may have discarded what earlier undos brought back.
        let concerning: Vec<&HistoryRecord> = later.iter().filter(|it| it.concerns(keyspace, table)).collect();
        let since_rewind = concerning.rsplit(|it| it.fact == Fact::TableRewind).next().unwrap_or_default();
        let is_open = |record: &&&HistoryRecord| match record.fact {
            Fact::Removal { removed, .. } => !is_undone(since_rewind, removed),
            _ => false,
        };
        concerning.iter().rfind(is_open).and_then(|record| Some(Removal::of_record(record)?.0))
    }

    /// When partitions of a table were rewound to a time after the removal.
    pub(crate) fn partition_rewind(&self, table: &str) -> Option<Stamp> {
        match &self.source {
            Source::Events { events, .. } => older_records::partition_rewind(events, table, self.removal),
            Source::History(removed_in, later) => later.iter().find_map(|record| match record.fact {
                Fact::PartitionRewind { to } if to >= *removed_in && record.concerns(&self.removal.keyspace, table) => {
                    Some(record.at)
                }
                _ => None,
            }),
        }
    }
}

/// Whether all loads of some undo of `wanted` are complete.
fn is_undone(records: &[&HistoryRecord], wanted: Removed) -> bool {
    let loads = records.iter().filter_map(|record| match record.fact {
        Fact::Undo { removed, undo, load, outcome } if removed == wanted => Some((undo, load, outcome)),
        _ => None,
    });
    let is_complete = |id: Uuid| loads.clone().all(|(undo, _, outcome)| undo != id || outcome == UndoOutcome::Complete);
    loads.clone().any(|(undo, load, _)| load == undo && is_complete(undo))
}
