//! Adds to the history when an entry is applied, and keeps it within its limit.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::{Stamp, TableId};
use uuid::Uuid;

use super::{
    DataHistory, Fact, HistoryChange, HistoryRecord, RECORDS_MAX, RecordedEntry, UndoOf, UndoOutcome, removals_between,
};
use crate::metadata::{Applied, ClusterState, Entry, Epoch, Level, Reason, Refusal, RewindPhase, UndoNotice, Verdict};

/// Records what an entry has changed between two states.
pub(in crate::metadata) fn update(before: &ClusterState, after: &mut ClusterState, recorded: Option<&RecordedEntry>) {
    if after.level < Level::FIVE {
        return;
    }
    end_undos(before, after);

    let latest = before.history.records.last().map(|record| record.at);
    let at = recorded.map(|recorded| recorded.at).or(latest).unwrap_or_default();
    let mut records = Vec::from_iter(recorded.and_then(|recorded| begun_undo(recorded, after)));
    if after.schema.dropped.len() > before.schema.dropped.len()
        || after.schema.keyspaces.len() < before.schema.keyspaces.len()
    {
        records.extend(removals_between(before, after, at));
        records.extend(table_rewinds(before, after));
    }

    for record in records {
        Arc::make_mut(&mut after.history).add(record);
    }
}

/// Applies an [`Entry::History`].
pub(in crate::metadata) fn change(state: &mut ClusterState, change: &HistoryChange) -> Verdict {
    let mut history = DataHistory::clone(&state.history);
    match change {
        HistoryChange::PartitionsRewound { at, table, to } => {
            history.add_partition_rewind(state, *table, (*at, *to))?;
        }
        HistoryChange::Lost { loss } => history.add_loss(loss),
        HistoryChange::LossesAccepted { times } => history.accept_losses(times),
    }

    if history == *state.history {
        return Ok(Applied::AlreadySo);
    }
    state.history = Arc::new(history);
    Ok(Applied::Changed)
}

fn begun_undo(recorded: &RecordedEntry, after: &ClusterState) -> Option<HistoryRecord> {
    let UndoOf { undo, removed, keyspace, table } = recorded.undo.clone()?;
    let load = match &recorded.entry {
        Entry::RestoreBegun { begun, .. } => begun.restore,
        Entry::UndoBegun(begun) => begun.restore.restore,
        _ => return None,
    };

    let fact = Fact::Undo { removed, undo, load, outcome: UndoOutcome::Running };
    Some(HistoryRecord { epoch: after.epoch, at: recorded.at, keyspace, table, fact })
}

fn end_undos(before: &ClusterState, after: &mut ClusterState) {
    if before.loads.is_empty() {
        return;
    }

    for (index, record) in before.history.records.iter().enumerate() {
        let Fact::Undo { removed, undo, load, outcome: UndoOutcome::Running } = record.fact else { continue };
        let outcome = outcome_after(load, before, after);
        if outcome != UndoOutcome::Running
            && let Some(record) = Arc::make_mut(&mut after.history).records.get_mut(index)
        {
            record.fact = Fact::Undo { removed, undo, load, outcome };
        }
    }
}

fn outcome_after(load: Uuid, before: &ClusterState, after: &ClusterState) -> UndoOutcome {
    let tables = before.loads.get(load).into_iter().flat_map(|load| load.tables());
    let removed: BTreeSet<TableId> = tables.copied().filter(|table| after.schema().table(*table).is_none()).collect();
    if after.loads().is_undo_cancelled(load) || !(removed.is_empty() || removed.is_disjoint(&before.loading_tables())) {
        return UndoOutcome::Abandoned;
    }
    if after.loads.get(load).is_some() { UndoOutcome::Running } else { UndoOutcome::Complete }
}

fn table_rewinds(before: &ClusterState, after: &ClusterState) -> Vec<HistoryRecord> {
    let mut records = Vec::new();
    for (rewind, phase) in after.rewinds().all() {
        if *phase != RewindPhase::Complete || before.rewinds().get(rewind.id).is_some_and(|(_, was)| was == phase) {
            continue;
        }
        records.extend(rewind.tables.iter().map(|table| HistoryRecord {
            epoch: after.epoch,
            at: rewind.began_at,
            keyspace: table.keyspace_name.clone(),
            table: table.name.clone(),
            fact: Fact::TableRewind,
        }));
    }
    records
}

impl DataHistory {
    /// Records a partition rewind. Refuses a table that was removed meanwhile, because its removal would seem to
    /// precede the rewind.
    fn add_partition_rewind(
        &mut self,
        state: &ClusterState,
        id: TableId,
        (at, to): (Stamp, Epoch),
    ) -> Result<(), Refusal> {
        let names = state
            .schema()
            .table(id)
            .and_then(|table| Some((&state.schema().keyspace(table.keyspace)?.name, &table.name)));
        let Some((keyspace, table)) = names else {
            let explanation = "it was truncated, dropped or rewound meanwhile";
            return Err(Refusal::new(Reason::UnknownTable, format!("table {id}"), explanation));
        };

        // An undo reads the history once it is announced.
        state.not_loading(id)?;
        if UndoNotice::in_force(state, id).is_some_and(|notice| notice.until != UndoNotice::ENDED) {
            return Err(Refusal::new(Reason::InUse, format!("table {table}"), "an undo of it is about to begin"));
        }

        let target = |record: &HistoryRecord| match record.fact {
            Fact::PartitionRewind { to } if record.concerns(keyspace, table) => Some(to),
            _ => None,
        };
        if self.records.iter().filter_map(target).all(|known| known < to) {
            self.records.retain(|record| target(record).is_none());
            let keyspace = keyspace.clone();
            let table = table.clone();
            self.add(HistoryRecord { epoch: state.epoch, at, keyspace, table, fact: Fact::PartitionRewind { to } });
        }
        Ok(())
    }

    /// Adds a record. If the history is full, it evicts from the table with the most records in the keyspace with the
    /// most, so that one table's TRUNCATEs do not evict the records of others.
    fn add(&mut self, record: HistoryRecord) {
        self.records.push(record);
        if self.records.len() <= RECORDS_MAX {
            return;
        }

        let all = self.records.iter().enumerate();
        let Some(first) = first_of_commonest(all.clone().map(|(index, it)| (index, &it.keyspace))) else { return };
        let in_keyspace = all.filter(|(_, it)| it.keyspace == self.records[first].keyspace);
        let Some(oldest) = first_of_commonest(in_keyspace.map(|(index, it)| (index, &it.table))) else { return };

        // Also evict the earlier records of the same tables, which could not show what followed them. Evicting the
        // record of a whole keyspace extends this to all its tables.
        let HistoryRecord { keyspace, mut table, .. } = self.records[oldest].clone();
        for index in (0..=oldest).rev() {
            if self.records[index].concerns(&keyspace, &table) && self.records.remove(index).table.is_empty() {
                table.clear();
            }
        }
        self.has_forgotten = true;
    }
}

/// The first index of the name that occurs most often. Among such names, the earliest wins.
fn first_of_commonest<'a>(names: impl Iterator<Item = (usize, &'a String)>) -> Option<usize> {
    let mut counts: BTreeMap<&String, (usize, Reverse<usize>)> = BTreeMap::new();
    for (index, name) in names {
        counts.entry(name).or_insert((0, Reverse(index))).0 += 1;
    }
    counts.into_values().max().map(|(_, Reverse(index))| index)
}
