//! Adds up the messages of a plan or a rewind of partitions, over all of its calls, and prints the result.

use serde_json::{Value as Json, json};
use trefoil_model::{Stamp, Table};
use trefoil_proto::v1::{PartitionRewindProgress, PartitionRewindStart};
use uuid::Uuid;

use crate::formats::row_changes::{self, parsed};
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, count};
use crate::terminal::progress::Progress;

/// The maximum number of changed rows, of refused partitions and of empty partitions that are listed.
const LISTED_MAX: usize = 100;

/// The progress so far.
pub struct Tally {
    table: String,
    /// The event that names the point in time, if one does.
    before_event: Option<String>,
    is_plan: bool,
    is_json: bool,
    /// The sum of all messages. `start` is from the first call, whose undo time precedes all writes; `retrying` is the
    /// last failure that was shown.
    sum: PartitionRewindProgress,
    refused: usize,
}

impl Tally {
    pub fn new(table: String, before_event: Option<String>, is_plan: bool, is_json: bool) -> Tally {
        Tally { table, before_event, is_plan, is_json, sum: PartitionRewindProgress::default(), refused: 0 }
    }

    pub fn is_plan(&self) -> bool {
        self.is_plan
    }

    pub fn done(&self) -> u64 {
        self.sum.done
    }

    pub fn has_started(&self) -> bool {
        self.sum.start.is_some()
    }

    pub fn is_complete(&self) -> bool {
        self.sum.start.as_ref().is_some_and(|start| start.partitions == self.sum.done)
    }

    pub fn has_changes(&self) -> bool {
        self.sum.partitions_changed > 0
    }

    /// Adds a message to the sum. `advice` is printed after the cause of a retry.
    pub fn add(&mut self, update: PartitionRewindProgress, progress: &Progress, advice: &str) {
        if let Some(start) = update.start.filter(|_| !self.has_started()) {
            self.announce(&start, progress);
            self.sum.start = Some(start);
        }

        let sum = &mut self.sum;
        if !update.retrying.is_empty() && update.retrying != sum.retrying {
            progress.note(&format!("retrying: {}{advice}", update.retrying));
            sum.retrying = update.retrying;
        }

        sum.done = sum.done.max(update.done);
        sum.partitions_changed += update.partitions_changed;
        sum.partitions_empty += update.partitions_empty;
        sum.rows_added += update.rows_added;
        sum.rows_changed += update.rows_changed;
        sum.rows_removed += update.rows_removed;
        self.refused += update.refused.len();

        sum.changes.extend(update.changes);
        sum.changes.truncate(LISTED_MAX);
        sum.refused.extend(update.refused);
        sum.refused.truncate(LISTED_MAX);
        sum.empty.extend(update.empty);
        sum.empty.truncate(LISTED_MAX);

        progress.steps_done(sum.done, sum.start.as_ref().map_or(0, |start| start.partitions));
    }

    /// The undo time is printed before the first write, because the command may not reach its end.
    fn announce(&self, start: &PartitionRewindStart, progress: &Progress) {
        if !self.is_json {
            for warning in &start.warnings {
                progress.note(&format!("warning: {warning}"));
            }
        }
        match (self.is_plan, self.is_json) {
            (true, _) => {}
            (false, true) => progress.note(&json!({ "undo_at_us": start.undo_at_us }).to_string()),
            (false, false) => progress.note(&format!("rewinding; the undo time is {}", start.undo_at_us)),
        }
    }

    /// After a failed rewind, says how far it came, and how to finish or undo it.
    pub fn note_interruption(&self) {
        if let Some(start) = self.sum.start.as_ref().filter(|_| !self.is_plan && !self.is_json) {
            let all = count(start.partitions, "partition");
            output::note(&format!("stopped after {} of {all}; repeat the command to finish", self.sum.done));
            output::note(&undo(start));
        }
    }

    pub fn print(&self, table: &Table) -> Result<()> {
        let start = self.sum.start.clone().unwrap_or_default();
        if self.is_json { output::line(&self.json(table, &start)?.to_string()) } else { self.print_text(table, &start) }
    }

    /// Fails if partitions were refused.
    pub fn verdict(&self) -> Result<()> {
        if self.refused == 0 { Ok(()) } else { Err(Error::Faults(self.refused)) }
    }

    fn print_text(&self, table: &Table, start: &PartitionRewindStart) -> Result<()> {
        let sum = &self.sum;
        for change in &sum.changes {
            output::line(&row_changes::text(table, change)?)?;
        }
        let unlisted = (sum.rows_added + sum.rows_changed + sum.rows_removed).saturating_sub(sum.changes.len() as u64);
        if self.is_plan && unlisted > 0 {
            output::line(&format!("and {}", count(unlisted, "more row")))?;
        }

        for refused in &sum.refused {
            let key = row_changes::key(table, &refused.partition, &[])?;
            output::line(&format!("refused {key}: {}", refused.reason))?;
        }
        if self.refused > sum.refused.len() {
            output::line(&format!("and {}", count(self.refused - sum.refused.len(), "more refused partition")))?;
        }

        for empty in &sum.empty {
            output::line(&format!("matched nothing: {}", row_changes::key(table, &empty.partition, &[])?))?;
        }
        if sum.partitions_empty > 0 {
            output::line(&format!("no rows then or now: {}", count(sum.partitions_empty, "key")))?;
        }

        output::line(&format!(
            "{} {} of {} of {} to {}: {} added, {} changed, {} removed",
            if self.is_plan { "would rewind" } else { "rewound" },
            sum.partitions_changed,
            count(start.partitions, "partition"),
            self.table,
            self.before_event
                .as_ref()
                .map_or_else(|| Stamp(start.at_us).to_string(), |id| format!("before event {id}")),
            count(sum.rows_added, "row"),
            sum.rows_changed,
            sum.rows_removed
        ))?;
        if self.is_plan { Ok(()) } else { output::line(&undo(start)) }
    }

    fn json(&self, table: &Table, start: &PartitionRewindStart) -> Result<Json> {
        let sum = &self.sum;
        let mut changes = Vec::new();
        let mut refused = Vec::new();
        for change in &sum.changes {
            changes.push(parsed(&row_changes::json(table, change)?)?);
        }
        for partition in &sum.refused {
            let key = parsed(&row_changes::key(table, &partition.partition, &[])?)?;
            refused.push(json!({ "key": key, "reason": partition.reason }));
        }

        let empty = sum.empty.iter().map(|empty| parsed(&row_changes::key(table, &empty.partition, &[])?));
        let empty = empty.collect::<Result<Vec<Json>>>()?;
        let backup = Uuid::from_slice(&start.backup).unwrap_or_default().to_string();
        let undo_at_us = (!self.is_plan).then_some(start.undo_at_us);
        Ok(json!({
            "table": self.table, "at_us": start.at_us, "backup": backup, "plan": self.is_plan, "undo_at_us": undo_at_us,
            "partitions": start.partitions, "partitions_changed": sum.partitions_changed,
            "partitions_empty": sum.partitions_empty, "partitions_refused": self.refused,
            "rows_added": sum.rows_added, "rows_changed": sum.rows_changed, "rows_removed": sum.rows_removed,
            "changes": changes, "refused": refused, "empty": empty, "warnings": start.warnings,
        }))
    }
}

fn undo(start: &PartitionRewindStart) -> String {
    format!("to undo it, rewind the same keys with --at {}", start.undo_at_us)
}

#[cfg(test)]
mod tests {
    use trefoil_proto::v1::RefusedPartition;

    use super::*;

    #[test]
    fn a_repeated_call_keeps_the_first_undo_time_and_lists_stay_bounded() {
        let (mut tally, progress) = (Tally::new("a.b".to_owned(), None, false, false), Progress::steps());
        let start = |undo_at_us: i64, done: u64| {
            let start = Some(PartitionRewindStart { partitions: 300, undo_at_us, ..Default::default() });
            PartitionRewindProgress { start, done, ..Default::default() }
        };
        let refused = vec![RefusedPartition::default(); 150];
        let group = |done: u64| PartitionRewindProgress { done, refused: refused.clone(), ..Default::default() };
        let waiting = PartitionRewindProgress { retrying: "a node is down".to_owned(), ..Default::default() };
        for update in [start(10, 0), group(150), waiting] {
            tally.add(update, &progress, "");
        }
        assert_eq!((tally.done(), tally.is_complete()), (150, false));
        for update in [start(20, 150), group(300)] {
            tally.add(update, &progress, "");
        }
        assert_eq!(tally.sum.start.as_ref().map(|start| start.undo_at_us), Some(10));
        assert_eq!((tally.is_complete(), tally.refused, tally.sum.refused.len()), (true, 300, LISTED_MAX));
    }
}
