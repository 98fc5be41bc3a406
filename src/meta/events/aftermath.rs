//! Finds out what has happened to the tables of a TRUNCATE or DROP since. The safety checks of an undo rely on it.
//!
//! The event log may have lost any event. But the metadata keeps every table ID that was ever removed, so the log has a
//! *gap* if it does not explain one of the IDs that were removed since.

use std::collections::BTreeSet;

use trefoil_model::{Stamp, TableId};
use uuid::Uuid;

use super::removal::{ListedEvent, Removal, Removed};
use crate::legacy::event_text;
use crate::metadata::{ClusterState, Epoch, Fact, HistoryRecord, RewindPhase, UndoOutcome};

/// The events after one removal.
#[derive(Debug)]
pub struct Aftermath<'a> {
    removal: &'a Removal,
    /// The removal was not applied before this epoch.
    removed_in: Epoch,
    /// The records of the history that follow the removal.
    later: &'a [HistoryRecord],
    source: Source<'a>,
}

#[derive(Debug)]
enum Source<'a> {
    /// The history has the removal, and so all that has followed it.
    History,
    /// The event log completes the history.
    Events { events: &'a [ListedEvent], is_forgotten: bool, has_gap: bool, before: &'a ClusterState },
}

impl<'a> Aftermath<'a> {
    /// Uses the history in `here` if that has the removal, and otherwise also the `events`. `before` is the last state
    /// before the removal.
    pub fn of(
        removal: &'a Removal,
        before: &'a ClusterState,
        here: &'a ClusterState,
        events: &'a [ListedEvent],
    ) -> Aftermath<'a> {
        let records = here.history().records();
        let is_own =
            |it: &HistoryRecord| matches!(it.fact, Fact::Removal { removed, .. } if removed == removal.removed);
        if let Some([own, later @ ..]) = records.iter().position(is_own).map(|own| &records[own..]) {
            return Aftermath { removal, removed_in: own.epoch, later, source: Source::History };
        }

        let removed_in = Epoch { index: before.epoch().index.saturating_add(1), ..before.epoch() };
        let later = &records[records.partition_point(|record| record.epoch < removed_in)..];
        let is_forgotten = here.history().has_forgotten();
        let has_gap = has_unexplained_id(removal, before, here, events);
        Aftermath { removal, removed_in, later, source: Source::Events { events, is_forgotten, has_gap, before } }
    }

    /// Whether the history no longer reaches back to the removal, so that the other answers may be incomplete.
    pub fn is_forgotten(&self) -> bool {
        matches!(self.source, Source::Events { is_forgotten: true, .. })
    }

    /// Whether a table was removed or replaced since, and no event says which. It may be one of the removal's.
    pub fn has_gap(&self) -> bool {
        matches!(self.source, Source::Events { has_gap: true, .. })
    }

    /// The newest later removal of a table whose rows and deletions are not back.
    pub fn open_removal(&self, table: &str) -> Option<Removal> {
        let keyspace = self.removal.keyspace.as_str();

        // A rewind may have discarded what earlier undos brought back.
        let concerning: Vec<&HistoryRecord> = self.later.iter().filter(|it| it.concerns(keyspace, table)).collect();
        let since_rewind = concerning.rsplit(|it| it.fact == Fact::TableRewind).next().unwrap_or_default();
        let is_open = |record: &&&HistoryRecord| match record.fact {
            Fact::Removal { removed, .. } => !is_undone(since_rewind, removed),
            _ => false,
        };
        let recorded = concerning.iter().rfind(is_open).and_then(|record| Some(Removal::of_record(record)?.0));
        let Source::Events { events, before, .. } = self.source else { return recorded };

        // The events decide only what the history does not know.
        let is_closed = |later: &Removal| {
            let is_on_record = concerning.iter().any(|record| match record.fact {
                Fact::Removal { removed, .. } | Fact::Undo { removed, .. } => removed == later.removed,
                Fact::TableRewind => true,
                Fact::PartitionRewind { .. } => false,
            });
            if is_on_record { is_undone(since_rewind, later.removed) } else { event_text::is_undone(events, later) }
        };

        // The times of events come from different clocks, so the metadata decides which removals are later.
        let is_later = |it: &Removal| it.removed != self.removal.removed && !it.removed.is_gone(before);
        let listed = events.iter().filter_map(|event| event.removal.as_ref());
        let open = listed.filter(|it| it.concerns((keyspace, table)) && is_later(it) && !is_closed(it));
        recorded.or_else(|| open.max_by_key(|it| it.at).cloned())
    }

    /// When partitions of a table were rewound to a time after the removal.
    pub fn partition_rewind(&self, table: &str) -> Option<Stamp> {
        let keyspace = self.removal.keyspace.as_str();
        let recorded = self.later.iter().find_map(|record| match record.fact {
            Fact::PartitionRewind { to } if to >= self.removed_in && record.concerns(keyspace, table) => {
                Some(record.at)
            }
            _ => None,
        });

        match self.source {
            Source::History => recorded,
            Source::Events { events, .. } => {
                recorded.or_else(|| event_text::partition_rewind(events, table, self.removal))
            }
        }
    }
}

/// Whether a table ID was created and removed between the two states, and neither an event nor a rewind explains it.
/// No event names the IDs that end with a cancelled restore or a DROP KEYSPACE, so those are unexplained too.
fn has_unexplained_id(removal: &Removal, before: &ClusterState, here: &ClusterState, events: &[ListedEvent]) -> bool {
    let mut explained: BTreeSet<TableId> = BTreeSet::new();
    for listed in events.iter().filter_map(|event| event.removal.as_ref()) {
        if let Removed::Table(id) = listed.removed {
            explained.insert(id);
        }
    }

    for (rewind, phase) in here.rewinds().all() {
        if *phase == RewindPhase::Cancelled {
            explained.extend(rewind.tables.iter().map(|table| table.new));
        } else if *phase == RewindPhase::Complete {
            // Whether a later removal is still undone depends on the rewind's event.
            let is_listed = event_text::has_complete_rewind(events, rewind.id);
            for table in &rewind.tables {
                if is_listed || !removal.concerns((table.keyspace_name.as_str(), table.name.as_str())) {
                    explained.insert(table.old);
                }
            }
        }
    }

    // A table that existed before was taken by this removal, or has another name.
    let is_new = |id: TableId| before.schema().table(id).is_none() && !before.is_dropped(id);
    here.schema().dropped_table_ids().any(|id| is_new(id) && !explained.contains(&id))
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
