//! Adds up the messages of a plan or a revert, over all of its calls, and prints them.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use serde_json::{Value as Json, json};
use trefoil_model::{ColumnId, Stamp, Table};
use trefoil_proto::v1::{RevertProgress, RevertRequest, RevertStep, RevertSurvey, SkippedRows};
use uuid::Uuid;

use crate::formats::row_changes::{self, parsed};
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align, bytes, count};
use crate::terminal::progress::Progress;

/// The length of the longest bar of the histogram.
const BAR_WIDTH: u64 = 30;

/// A conditional write that was not applied is in no log, so a revert cannot replay it.
const NOT_REPLAYED: &str =
    "a conditional write that failed is not replayed: a row returns even if a later DELETE ... IF EXISTS found nothing";

pub(super) struct Report<'a> {
    name: String,
    table: &'a Table,
    request: &'a RevertRequest,
    is_plan: bool,
    is_json: bool,
    pub(super) progress: Progress,
    /// The sum of all messages. `retrying` is the last failure that was shown.
    sum: RevertProgress,
    /// The hashes of the skipped rows. A repeated call may list them again.
    skipped: HashSet<u64>,
}

impl<'a> Report<'a> {
    pub(super) fn new(
        name: String,
        table: &'a Table,
        request: &'a RevertRequest,
        is_plan: bool,
        is_json: bool,
    ) -> Report<'a> {
        let sum = RevertProgress::default();
        let skipped = HashSet::new();
        Report { name, table, request, is_plan, is_json, progress: Progress::stages(), sum, skipped }
    }

    pub(super) fn done_token(&self) -> Option<i64> {
        self.sum.done_token
    }

    /// The start of the window, which the first call may have moved.
    pub(super) fn since_us(&self) -> i64 {
        self.sum.survey.as_ref().and_then(|survey| survey.since_us).unwrap_or(self.request.since_us)
    }

    /// The horizon that the first call reported.
    pub(super) fn horizon_us(&self) -> Option<i64> {
        self.sum.survey.as_ref().map(|survey| survey.horizon_us)
    }

    /// Whether the window selects any mutation. Such a revert must run even if it changes nothing, to ensure that a
    /// quorum has the writes of an interrupted one.
    pub(super) fn has_selection(&self) -> bool {
        self.sum.survey.as_ref().is_some_and(|survey| survey.selected > 0)
    }

    /// Fails if rows were skipped.
    pub(super) fn verdict(&self) -> Result<()> {
        if self.skipped.is_empty() { Ok(()) } else { Err(Error::Faults(self.skipped.len())) }
    }

    pub(super) fn add(&mut self, update: RevertProgress) -> Result<()> {
        let doing = match update.step() {
            RevertStep::Unspecified | RevertStep::Complete => None,
            RevertStep::Waiting => Some("waiting for the archive"),
            RevertStep::Surveying => Some("reading the window"),
            RevertStep::Collecting => Some("reading the logs"),
            RevertStep::Comparing => Some(if self.is_plan { "comparing rows" } else { "writing rows" }),
            RevertStep::Checking => Some("looking for races"),
        };
        if let Some(doing) = doing {
            self.progress.set_message(doing);
            self.progress.steps_done(update.done, update.total.max(1));
        }

        if !update.retrying.is_empty() && update.retrying != self.sum.retrying {
            self.progress.note(&format!("retrying: {}", update.retrying));
            self.sum.retrying = update.retrying;
        }

        if let Some(survey) = update.survey.filter(|_| self.sum.survey.is_none()) {
            self.sum.survey = Some(survey.clone());
            self.progress.suspend(|| self.announce(&survey))?;
        }

        for warning in &update.warnings {
            let key = row_changes::key(self.table, &warning.partition, &[])?;
            self.warn(format!("partition {key}: {}", warning.text))?;
        }

        for rows in &update.skipped {
            let place = (&rows.partition, &rows.clustering, rows.is_partition);
            if self.skipped.insert(BuildHasherDefault::<DefaultHasher>::default().hash_one(place)) {
                self.progress.suspend(|| self.print_skipped(rows))?;
            }
        }

        let sum = &mut self.sum;
        sum.done_token = sum.done_token.max(update.done_token);
        sum.partitions_changed += update.partitions_changed;
        sum.rows_added += update.rows_added;
        sum.rows_changed += update.rows_changed;
        sum.rows_removed += update.rows_removed;
        sum.write_rounds += update.write_rounds;
        sum.changes.extend(update.changes);
        Ok(())
    }

    fn warn(&mut self, warning: String) -> Result<()> {
        let known = &mut self.sum.survey.get_or_insert_default().warnings;
        if known.contains(&warning) {
            return Ok(());
        }

        let line = format!("warning    {warning}");
        known.push(warning);
        if self.is_json { Ok(()) } else { self.progress.suspend(|| output::line(&line)) }
    }

    fn column_names(&self) -> Vec<&str> {
        let ids = self.request.only_columns.iter().flat_map(|columns| &columns.ids);
        ids.filter_map(|id| Some(self.table.column_by_id(ColumnId(*id))?.name.as_str())).collect()
    }

    /// The options that select the same writes at any later time.
    fn selection(&self) -> String {
        let RevertRequest { until_us, only_deletions, .. } = *self.request;
        let columns = match self.column_names().join(",") {
            names if names.is_empty() => names,
            names if names.chars().all(|it| it.is_ascii_alphanumeric() || "_,".contains(it)) => {
                format!(" --only-columns {names}")
            }
            names => format!(" --only-columns='{}'", names.replace('\'', r"'\''")),
        };
        let only = if only_deletions { " --only deletions" } else { "" };
        let accept = if self.request.accept_lost_writes { " --accept-lost-writes" } else { "" };
        let regions = match &self.request.from_regions[..] {
            [] => String::new(),
            regions => format!(" --from-regions {}", regions.join(",")),
        };
        let since = Stamp(self.since_us()).exact();
        format!("--since {since} --until {}{only}{columns}{accept}{regions}", Stamp(until_us).exact())
    }

    /// Prints the window and its cost. A revert does so before its first write, because it may be interrupted.
    fn announce(&self, survey: &RevertSurvey) -> Result<()> {
        if self.is_json {
            if !self.is_plan {
                output::note(&json!({ "since_us": self.since_us(), "until_us": self.request.until_us }).to_string());
            }
            return Ok(());
        }

        if self.is_plan {
            output::line(&histogram(survey))?;
        }
        output::line(&format!("window     {}", self.selection()))?;
        let selected = count(survey.selected, "mutation");
        output::line(&match survey.first_us.zip(survey.last_us) {
            // A window begins after its first time.
            Some((first, last)) => {
                let since = Stamp(first.saturating_sub(1)).exact();
                format!("selects    {selected}, all within --since {since} --until {}", Stamp(last).exact())
            }
            None => format!("selects    {selected}"),
        })?;

        let logs = bytes(survey.log_bytes);
        let scratch = bytes(survey.scratch_bytes);
        output::line(&format!(
            "cost       one node reads {logs} of archived commit log, and sorts {scratch} on its disk"
        ))?;
        if survey.suspends_purging {
            output::line(
                "cost       the writes are backdated: purging pauses, and the replicas then merge the whole table",
            )?;
        }
        if let Some(note) = self.note(survey) {
            output::line(&format!("note       {note}"))?;
        }
        survey.warnings.iter().try_for_each(|warning| output::line(&format!("warning    {warning}")))
    }

    fn note(&self, survey: &RevertSurvey) -> Option<&'static str> {
        (survey.selected > 0 && !self.request.undo).then_some(NOT_REPLAYED)
    }

    fn print_skipped(&self, rows: &SkippedRows) -> Result<()> {
        let key = row_changes::key(self.table, &rows.partition, &rows.clustering)?;
        let what = if rows.is_partition { "partition" } else { "row" };
        output::line(&match self.is_json {
            true => json!({ "skipped": what, "key": parsed(&key)?, "reason": rows.reason }).to_string(),
            false => format!("skipped {what} {key}: {}", rows.reason),
        })
    }

    /// After a failed revert, warns that some rows may be written, and says how to finish.
    pub(super) fn note_interruption(&self) {
        self.progress.clear();
        if self.has_selection() && !self.is_plan && !self.is_json {
            output::note(&format!("some rows may be written; to finish, repeat the command with {}", self.selection()));
        }
    }

    pub(super) fn print(&self) -> Result<()> {
        self.progress.clear();
        if self.is_json {
            return output::line(&self.json()?.to_string());
        }

        let sum = &self.sum;
        for change in &sum.changes {
            output::line(&row_changes::text(self.table, change)?)?;
        }
        if self.is_plan && sum.write_rounds > 0 {
            let rounds = count(sum.write_rounds, "round trip");
            output::line(&format!("cost       as long as this plan, and up to {rounds} to the farthest region"))?;
        }
        let done = match (self.is_plan, self.request.undo) {
            (true, _) => "would change",
            (false, false) => "reverted",
            (false, true) => "undid the revert of",
        };
        output::line(&format!(
            "{done} {} of {}: {} added, {} changed, {} removed, {} skipped",
            count(sum.partitions_changed, "partition"),
            self.name,
            count(sum.rows_added, "row"),
            sum.rows_changed,
            sum.rows_removed,
            self.skipped.len()
        ))?;

        if self.is_plan || self.request.undo || !self.has_selection() {
            return Ok(());
        }
        // Without its keys, a pasted command would select every partition.
        if !self.request.keys.is_empty() {
            return output::line(&format!("to undo it, repeat the command with {} --undo", self.selection()));
        }
        output::line(&format!("to undo it: `trefoil revert {} {} --undo`", self.name, self.selection()))
    }

    fn json(&self) -> Result<Json> {
        let sum = &self.sum;
        let request = self.request;
        let survey = self.sum.survey.clone().unwrap_or_default();
        let changes = sum.changes.iter().map(|change| parsed(&row_changes::json(self.table, change)?));
        let intervals = survey.intervals.iter();
        let intervals =
            intervals.map(|it| json!({ "since_us": it.since_us, "writes": it.writes, "deletions": it.deletions }));

        Ok(json!({
            "table": self.name, "since_us": self.since_us(), "until_us": request.until_us,
            "only_deletions": request.only_deletions, "only_columns": self.column_names(),
            "undo": request.undo, "plan": self.is_plan, "note": self.note(&survey),
            "backup": Uuid::from_slice(&survey.backup).unwrap_or_default().to_string(),
            "intervals": Vec::from_iter(intervals), "selected": survey.selected, "first_us": survey.first_us,
            "last_us": survey.last_us, "log_bytes": survey.log_bytes, "scratch_bytes": survey.scratch_bytes,
            "suspends_purging": survey.suspends_purging, "warnings": survey.warnings, "write_rounds": sum.write_rounds,
            "partitions_changed": sum.partitions_changed, "rows_added": sum.rows_added, "rows_changed": sum.rows_changed,
            "rows_removed": sum.rows_removed, "skipped_count": self.skipped.len(), "changes": changes.collect::<Result<Vec<Json>>>()?,
        }))
    }
}

fn histogram(survey: &RevertSurvey) -> String {
    let most = survey.intervals.iter().map(|it| it.writes + it.deletions).max().unwrap_or(0).max(1);
    let bar = |symbol: &str, count: u64| symbol.repeat((count * BAR_WIDTH).div_ceil(most) as usize);
    let rows = survey.intervals.iter().map(|it| {
        let bars = bar("-", it.deletions) + &bar("+", it.writes);
        vec![Stamp(it.since_us).pasteable(), it.writes.to_string(), it.deletions.to_string(), bars]
    });

    let columns = [("after", Align::Left), ("writes", Align::Right), ("deletions", Align::Right), ("", Align::Left)];
    output::table(&columns, rows.collect())
}
