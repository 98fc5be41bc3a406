//! `trefoil migrate compare`: scans both clusters side by side, and confirms each difference by reading its key again.
//!
//! A scan only finds suspects, because the application keeps writing. A difference is confirmed when two reads of both
//! clusters, the settling time apart, find it unchanged. Only confirmed differences are corrected.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::future::try_join;
use futures_util::{StreamExt, TryStreamExt, stream};
use scylla::response::PagingState;
use serde_json::json;
use trefoil_driver::Consistency;

use super::assumptions::{Assumptions, is_clock_time};
use super::clusters::Clusters;
use super::difference::{Difference, Rules, Side};
use super::edits::{self, Edit};
use super::existing;
use super::guesses::{Guess, unconfirmed};
use super::options::{ScanOptions, SourceOptions};
use super::pace::{now_s, now_us};
use super::policies::PolicyOptions;
use super::record::{Key, Layout, Record, Rejected};
use super::report::{Finding, Level, Meter};
use super::scan::{Cursor, Unreadable};
use super::source::catalog::TableRow;
use super::source::reader::{Found, Reader};
use super::span::Span;
use super::target::Target;
use super::verdict::{Tally, Verdict};
use crate::args::time_span;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};

/// The number of suspects that a token range collects before it reads them again.
const SUSPECTS_MAX: usize = 2_000;
/// The number of concurrent lookups of suspects in one range.
const LOOKUPS_IN_FLIGHT: usize = 8;
/// The maximum number of reads of a row that keeps changing.
const ROUNDS_MAX: u32 = 6;

/// Arguments of `trefoil migrate compare`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints each row that differs. It exits with 0 only if it read all rows and found none, so run it again
after --correct. The verdict counts the rows that may differ later, because CQL hides how long they last.
Correct only while the source is still the primary: rows that only this cluster has are deleted.
docs/migration.md describes the whole procedure.

A difference counts if two reads, --settle apart, find it unchanged. Cells that expire within
--expiry-tolerance may be missing. Clock times of lists, and times that the source hides, are not
compared. Clustering decimals are compared by number.

--correct refuses to read the source at ONE or LOCAL_ONE. A correction wins by at most two
microseconds. A row that lacks a marker gets the one that a copy would give it. A counter that the
source lacks is set to 0, which counts as equal. With --undelete, --settle must also cover the skew
of the application's clocks.")]
pub struct CompareCommand {
    #[command(flatten)]
    source: SourceOptions,
    /// Make this cluster's rows equal to the source's
    #[arg(long)]
    correct: bool,
    /// Write data that a deletion hides only in this cluster at the time of the comparison, which hides later writes
    /// with older timestamps
    #[arg(long, requires = "correct")]
    undelete: bool,
    /// Nothing writes to the tables of counters now, so they can be corrected too
    #[arg(long, requires = "correct")]
    writes_paused: bool,
    /// The longest time that a write of the application takes to reach both clusters
    #[arg(long, default_value = "5s", value_parser = time_span::duration, value_name = "TIME")]
    settle: Duration,
    /// How far apart the expiries of equal values may be
    #[arg(long, default_value = "60s", value_parser = time_span::seconds, value_name = "TIME")]
    expiry_tolerance: u32,
    /// Accept equal values with different write times, which conditional writes and some corrections leave
    #[arg(long)]
    ignore_write_times: bool,
    /// Also print each row that rests on a guess, and may differ later
    #[arg(long)]
    list_guesses: bool,
    #[command(flatten)]
    policies: PolicyOptions,
    #[command(flatten)]
    scan: ScanOptions,
}

impl CompareCommand {
    pub(super) async fn run(&self, global: &Global) -> Result<()> {
        self.policies.check_time()?;
        if self.correct && matches!(self.source.source_consistency, Consistency::One | Consistency::LocalOne) {
            return Err(Error::Usage(
                "--correct would delete what one replica lacks; use a quorum as --source-consistency",
            ));
        }

        let clusters = Clusters::connect(global, &self.source).await?;
        self.policies.check_names(&clusters.catalog)?;

        let mut verdict = Verdict::default();
        for (table, layout) in clusters.tables().await? {
            if let Some(text) = existing::default_ttl(table, &layout.table) {
                Finding::new(Level::Problem, table.name(), text).print(global.json)?;
                verdict.other_default_ttls += 1;
            }

            let compared = Box::pin(self.compare_table(global, &clusters, table, &layout)).await;
            verdict
                .add(table.name(), compared.map_err(|error| Error::Migration(format!("{}: {error}", table.name())))?);
        }

        verdict.print(global.json, self.scan.part.is_some())?;
        verdict.failure(self.correct).map_or(Ok(()), |failure| Err(Error::Migration(failure)))
    }

    async fn compare_table(
        &self,
        global: &Global,
        clusters: &Clusters,
        table: &TableRow,
        layout: &Layout,
    ) -> Result<Tally> {
        let reader = Reader::open(&clusters.source, layout, &self.scan).await?;
        for column in reader.hidden_columns() {
            let text = format!("the source hides the write times and TTLs of {column}, so they are not compared");
            Finding::new(Level::Warning, table.name(), text).print(global.json)?;
        }

        let span = Span::of_part(self.scan.part);
        let comparer = Comparer {
            options: self,
            layout,
            reader,
            target: Target::new(&clusters.client, layout),
            assumptions: self.policies.assumptions(table),
            meter: Meter::start(layout.name(), span.width(), global.json),
            tally: RefCell::default(),
        };
        let ranges = stream::iter(span.divide(self.scan.parallel)).map(|it| Box::pin(comparer.compare_range(it)));
        ranges.buffer_unordered(self.scan.parallel as usize).try_collect::<()>().await?;

        let tally = comparer.tally.take();
        let Tally { differing, corrected, guesses, .. } = &tally;
        let fields = [("differing", json!(differing)), ("corrected", json!(corrected)), ("guesses", guesses.json())];
        comparer.meter.finish(&fields, &format!("; {differing} differing"))?;
        Ok(tally)
    }
}

/// A key whose rows may differ.
struct Suspect {
    key: Key,
    /// Whether the source's scan returned the key under a different token than the target computes.
    has_other_token: bool,
    /// The fingerprint of the difference at the last read.
    fingerprint: Option<u64>,
    /// When that read began.
    read_us: i64,
}

/// The comparison of one table.
struct Comparer<'a> {
    options: &'a CompareCommand,
    layout: &'a Layout,
    reader: Reader<'a>,
    target: Target<'a>,
    assumptions: Assumptions,
    meter: Meter,
    tally: RefCell<Tally>,
}

impl Comparer<'_> {
    fn rules(&self) -> Rules {
        let tolerance_s = self.options.expiry_tolerance;
        let ignores_write_times = self.options.ignore_write_times;
        Rules { now_s: now_s(), tolerance_s, ignores_write_times, keeps_rows: self.assumptions.keeps_rows() }
    }

    async fn compare_range(&self, span: Span) -> Result<()> {
        let mut source = Side::new(Cursor::start(span));
        let mut target = Side::new(Cursor::start(span));
        let mut rest = span;
        let mut suspects = Vec::<Suspect>::new();
        let mut skipped = Vec::<Span>::new();

        while !(source.is_done() && target.is_done()) {
            let read_source = self.read_source(&mut rest, &mut source, &mut suspects);
            let (in_source, in_target) = try_join(read_source, self.read_target(&mut target)).await?;
            for unreadable in in_source.iter().chain(&in_target) {
                self.meter.print_unreadable(unreadable)?;
                self.tally.borrow_mut().unreadable += 1;
                skipped.push(unreadable.span);
            }

            let rules = self.rules();
            while let Some((source, target)) = source.pair(&mut target) {
                if rules.compare(self.layout, source.as_ref(), target.as_ref()).is_none()
                    && self.missing_marker(source.as_ref(), target.as_ref(), rules.now_s).is_none()
                {
                    self.count_guesses(source.as_ref(), target.as_ref())?;
                } else if let Some(record) = source.or(target)
                    && !skipped.iter().any(|span| span.contains(record.token))
                {
                    suspects.push(self.suspect(&record)?);
                }
            }

            if suspects.len() >= SUSPECTS_MAX {
                Box::pin(self.settle(std::mem::take(&mut suspects))).await?;
            }
        }

        Box::pin(self.settle(suspects)).await
    }

    /// The edit with which `--correct` adds a missing marker to a row whose cells are equal.
    fn missing_marker<'r>(&self, source: Option<&'r Record>, target: Option<&Record>, read_s: i64) -> Option<Edit<'r>> {
        let target = target.filter(|_| self.options.correct)?;
        edits::mark(self.layout, source?, target, self.assumptions.of_row(source, read_s))
    }

    /// Counts the parts of a row that cannot be compared. If the target lacks the row, it is about to expire in the
    /// source.
    fn count_guesses(&self, source: Option<&Record>, target: Option<&Record>) -> Result<()> {
        let Some(source) = source else { return Ok(()) };
        let guesses = match target {
            Some(target) => unconfirmed(self.layout, source, target),
            None => Vec::from_iter(source.key.clustering.is_some().then_some(Guess::Expiring)),
        };
        self.tally.borrow_mut().guesses.add(&guesses);
        if guesses.is_empty() || !self.options.list_guesses {
            return Ok(());
        }

        let words: Vec<&str> = guesses.into_iter().map(Guess::word).collect();
        let key = self.layout.key_json(source.key.values());
        self.meter.print_row(&key, json!({ "guessed": words }), &format!("guessed: {}", words.join(", ")))
    }

    fn suspect(&self, record: &Record) -> Result<Suspect> {
        let key = self.layout.detached(&record.key)?;
        Ok(Suspect { key, has_other_token: record.has_other_token(), fingerprint: None, read_us: 0 })
    }

    /// Reads the source's next page, if one is needed. Rows that the target has under another token become suspects,
    /// because only a lookup can compare them.
    async fn read_source(
        &self,
        rest: &mut Span,
        side: &mut Side<Cursor<PagingState>>,
        suspects: &mut Vec<Suspect>,
    ) -> Result<Option<Unreadable>> {
        let Some(cursor) = side.wanted().cloned() else { return Ok(None) };
        let (next, page) = self.reader.scan(cursor).await?;

        let width = rest.width();
        rest.pass(page.last_token, page.is_last, false);
        self.meter.count(&page, width - rest.width());
        self.assumptions.observe(&page.records);
        page.rejected.iter().try_for_each(|rejected| self.report_rejected(rejected))?;

        let (unpaired, records): (Vec<_>, Vec<_>) = page.records.into_iter().partition(Record::has_other_token);
        side.add(records, next);
        for record in &unpaired {
            suspects.push(self.suspect(record)?);
        }
        Ok(page.unreadable)
    }

    async fn read_target(&self, side: &mut Side<Cursor<Bytes>>) -> Result<Option<Unreadable>> {
        let Some(cursor) = side.wanted().cloned() else { return Ok(None) };
        let (next, page) = self.target.scan(cursor, self.options.scan.page_rows).await?;
        side.add(page.records, next);
        Ok(page.unreadable)
    }

    /// Reads suspects again until each is equal or reported.
    async fn settle(&self, mut suspects: Vec<Suspect>) -> Result<()> {
        for round in 1..=ROUNDS_MAX {
            let reads = stream::iter(suspects).map(|suspect| Box::pin(self.examine(suspect, round == ROUNDS_MAX)));
            let open: Vec<Option<Suspect>> = reads.buffer_unordered(LOOKUPS_IN_FLIGHT).try_collect().await?;
            suspects = open.into_iter().flatten().collect();
            if suspects.is_empty() {
                break;
            }

            tokio::time::sleep(self.options.settle).await;
        }
        Ok(())
    }

    /// Reads a suspect again, and returns it if it needs yet another read.
    async fn examine(&self, suspect: Suspect, is_last_round: bool) -> Result<Option<Suspect>> {
        let key = suspect.key.clone();
        match self.read_again(suspect, is_last_round).await {
            Err(Error::Unreadable(reason)) => {
                self.report_rejected(&Rejected { key: self.layout.key_json(key.values()), reason }).map(|()| None)
            }
            result => result,
        }
    }

    async fn read_again(&self, suspect: Suspect, is_last_round: bool) -> Result<Option<Suspect>> {
        let key = &suspect.key;
        let read_s = now_s();
        let read_us = now_us();
        let in_source = self.reader.lookup(key, suspect.has_other_token);
        let (source, target) = match try_join(in_source, self.target.lookup(key)).await? {
            (Found::Rejected(rejected), _) => return self.report_rejected(&rejected).map(|()| None),
            // The row is compared when the scan reaches its token in the source.
            (Found::Record(record), _) if record.has_other_token() && !suspect.has_other_token => return Ok(None),
            (Found::Record(record), target) => (Some(record), target),
            (Found::Nothing, target) => (None, target),
        };

        let Some(difference) = self.rules().compare(self.layout, source.as_deref(), target.as_ref()) else {
            let mut target = target;
            if let Some(edit) = self.missing_marker(source.as_deref(), target.as_ref(), read_s) {
                Box::pin(self.target.write(&[edit], read_s)).await?;
                target = self.target.lookup(key).await?;
            }
            return self.count_guesses(source.as_deref(), target.as_ref()).map(|()| None);
        };

        let fingerprint = Some(difference.fingerprint());
        let outcome = match (fingerprint == suspect.fingerprint, is_last_round) {
            (false, false) => return Ok(Some(Suspect { fingerprint, read_us, ..suspect })),
            (false, true) => Some(Err("it keeps changing; compare it again during a pause in its writes".to_owned())),
            (true, _) if self.options.correct => Some(Box::pin(self.correct(&suspect, &difference, read_s)).await?),
            (true, _) => None,
        };

        if difference.target.is_some() {
            self.count_guesses(difference.source, difference.target)?;
        }
        self.report(key, &difference, outcome).map(|()| None)
    }

    /// Corrects a confirmed difference in the target. The inner error says why the row still differs.
    async fn correct(&self, suspect: &Suspect, difference: &Difference<'_>, read_s: i64) -> Result<Result<(), String>> {
        let key = &suspect.key;
        let uncorrected = |reason: &str| Ok(Err(reason.to_owned()));

        if self.layout.has_counters() {
            if !self.options.writes_paused {
                return uncorrected("counters are corrected only with --writes-paused");
            }

            self.target.level_counters(key, difference.source).await?;
            if self.is_corrected(key, difference).await? {
                return Ok(Ok(()));
            }
            return uncorrected("the counter has changed");
        }

        let assumed = self.assumptions.of_row(difference.source, read_s);
        let newest_us =
            difference.source.and_then(|row| row.newest_us().or(assumed.hidden.ok().map(|it| it.written_us)));
        let can_undelete = newest_us.is_some_and(is_clock_time);
        // The tombstone was there at the previous read, and every write from before that read has settled since.
        let above_tombstones = (self.options.undelete && can_undelete).then_some(suspect.read_us);

        for floor_us in std::iter::once(i64::MIN).chain(above_tombstones) {
            let edits = match edits::correct(self.layout, difference, assumed, floor_us) {
                Ok(edits) if edits.is_empty() => return uncorrected("a write time cannot be lowered"),
                Ok(edits) => edits,
                Err(hidden) => return uncorrected(&hidden.to_string()),
            };

            match self.target.write(&edits, read_s).await?.as_deref() {
                None => return uncorrected("the correction took too long; compare again"),
                Some([rejected, ..]) => return uncorrected(&rejected.reason),
                Some([]) => {}
            }

            if self.is_corrected(key, difference).await? {
                return Ok(Ok(()));
            }
        }

        let advice = if can_undelete && !self.options.undelete { ", or pass --undelete" } else { "" };
        uncorrected(&format!(
            "a later deletion, expiry or write in this cluster hides it; write it again to both{advice}"
        ))
    }

    async fn is_corrected(&self, key: &Key, difference: &Difference<'_>) -> Result<bool> {
        let target = self.target.lookup(key).await?;
        let rules = Rules { ignores_write_times: true, ..self.rules() };
        Ok(rules.compare(self.layout, difference.source, target.as_ref()).is_none())
    }

    /// Counts and prints a difference. `outcome` is `None` if the difference is confirmed and no correction was
    /// requested.
    fn report(&self, key: &Key, difference: &Difference<'_>, outcome: Option<Result<(), String>>) -> Result<()> {
        let mut columns: Vec<&str> =
            difference.mismatches.iter().map(|it| self.layout.cells[it.column].name.as_str()).collect();
        columns.dedup();
        let is_corrected = matches!(outcome, Some(Ok(())));
        let error = outcome.and_then(Result::err);
        self.tally.borrow_mut().count(difference, is_corrected);

        let word = difference.kind.word();
        let mut text = if columns.is_empty() { word.to_owned() } else { format!("{word} ({})", columns.join(", ")) };
        text += if is_corrected { "; corrected" } else { "" };
        text += &error.as_ref().map(|error| format!("; not corrected: {error}")).unwrap_or_default();
        let json = json!({ "difference": word, "columns": columns, "corrected": is_corrected, "error": error });
        self.meter.print_row(&self.layout.key_json(key.values()), json, &text)
    }

    fn report_rejected(&self, Rejected { key, reason }: &Rejected) -> Result<()> {
        self.tally.borrow_mut().differing += 1;
        let json = json!({ "difference": "rejected", "columns": [], "corrected": false, "error": reason });
        self.meter.print_row(key, json, &format!("rejected: {reason}"))
    }
}
