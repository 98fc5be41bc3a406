//! `trefoil migrate copy`: creates the schema, and copies the tables one after another.
//!
//! Each token range reads its next page while it writes the previous one, so memory holds two pages per range.

use std::cell::RefCell;
use std::path::PathBuf;

use clap::Args;
use futures_util::future::try_join;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;

use super::assumptions::Assumptions;
use super::clusters::Clusters;
use super::edits::{self, Edit};
use super::guesses::{GuessReport, Guesses, Shape};
use super::options::{ScanOptions, SchemaOptions, SourceOptions};
use super::policies::PolicyOptions;
use super::progress_file::ProgressFile;
use super::record::{Layout, Record, Rejected};
use super::report::{Finding, Level, Meter, print};
use super::scan::{Cursor, Page};
use super::schema::Review;
use super::source::catalog::TableRow;
use super::source::reader::Reader;
use super::span::Span;
use super::target::Target;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::count;

/// The number of concurrent lookups in the target for one page.
const LOOKUPS_IN_FLIGHT: usize = 16;

/// Arguments of `trefoil migrate copy`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run it with --schema-only, make the application write to both clusters, and then run it with --progress.
It only reads from the source. After a failure or a kill, the same command resumes. It exits with 1 if
a row, a partition or a table was not copied. docs/migration.md describes the whole procedure.

A copy resumes at the start of a partition. Each of the --parallel ranges holds two pages of about 2
MiB. Finding an unreadable partition takes up to 64 failing pages. After 100 such partitions in one
range, wider ranges are skipped.")]
pub struct CopyCommand {
    #[command(flatten)]
    source: SourceOptions,
    /// Create the keyspaces, types, tables, indexes and views, and copy no rows
    #[arg(long, conflicts_with = "progress")]
    schema_only: bool,
    /// The file that records which tokens are copied; each running copy needs its own
    #[arg(long, required_unless_present = "schema_only", value_name = "FILE")]
    progress: Option<PathBuf>,
    /// Nothing writes to the tables of counters now, so they can be copied too
    #[arg(long)]
    writes_paused: bool,
    #[command(flatten)]
    schema: SchemaOptions,
    #[command(flatten)]
    policies: PolicyOptions,
    #[command(flatten)]
    scan: ScanOptions,
}

impl CopyCommand {
    pub(super) async fn run(&self, global: &Global) -> Result<()> {
        self.policies.check_time()?;
        let file = self.progress.as_deref().map(ProgressFile::open).transpose()?;
        let clusters = Clusters::connect(global, &self.source).await?;
        self.policies.check_names(&clusters.catalog)?;

        self.create_schema(global, &clusters).await?;
        let Some(file) = file else { return Ok(()) };

        let result = Interrupt::catch()?.unless_raised(Box::pin(self.copy_tables(global, &clusters, &file))).await;
        file.save()?;
        result.unwrap_or_else(|| Err(Error::Migration("interrupted; the same command resumes".to_owned())))
    }

    async fn create_schema(&self, global: &Global, clusters: &Clusters) -> Result<()> {
        let review = Review::new(clusters, &self.schema).await?;
        review.findings.iter().try_for_each(|finding| finding.print(global.json))?;

        let problems = review.findings.iter().filter(|finding| finding.level == Level::Problem).count();
        if problems > 0 {
            let advice = "solve them, or name only the other tables";
            return Err(Error::Migration(format!(
                "found {}, and changed nothing; {advice}",
                count(problems, "problem")
            )));
        }

        for statement in review.apply(&clusters.client).await? {
            print(global.json, &json!({ "statement": statement }), &format!("{statement}: done"))?;
        }
        Ok(())
    }

    async fn copy_tables(&self, global: &Global, clusters: &Clusters, file: &ProgressFile) -> Result<()> {
        let mut rejected = 0;
        let mut unreadable = 0;
        let mut skipped = 0;
        let mut guesses = GuessReport::default();
        for (table, layout) in clusters.tables().await? {
            // A table that was truncated or created again, on either side, starts anew.
            let id = format!("{}/{}/{}", table.name(), table.id.as_deref().unwrap_or_default(), layout.table.id);
            let id = id.replace(char::is_whitespace, "_");
            let ranges = Span::of_part(self.scan.part).divide(self.scan.parallel);
            let ranges: Vec<Span> = ranges.into_iter().flat_map(|span| file.missing(&id, span)).collect();

            if layout.has_counters() && !self.writes_paused && !ranges.is_empty() {
                let text = "not copied, because it has counters; pause its writes, and pass --writes-paused";
                Finding::new(Level::Pause, table.name(), text).print(global.json)?;
                skipped += 1;
                continue;
            }

            let copied = self.copy_table(global, clusters, (table, &layout), (file, &id), ranges).await;
            let failed = |error| Error::Migration(format!("{}: {error}; the copy can be resumed", table.name()));
            let outcome = copied.map_err(failed)?;
            rejected += outcome.rejected;
            unreadable += outcome.unreadable;
            guesses.add(table.name(), outcome.guesses);
        }

        guesses.print(global.json, "the rows of this run")?;

        let mut left: Vec<String> = Vec::new();
        left.extend((rejected > 0).then(|| format!("{} (change them in the source)", count(rejected, "row"))));
        let advice = "compact the table or raise the source's limits, and run the command again";
        left.extend((unreadable > 0).then(|| format!("{} ({advice})", count(unreadable, "unreadable token range"))));
        left.extend((skipped > 0).then(|| format!("{} of counters", count(skipped, "table"))));
        if left.is_empty() { Ok(()) } else { Err(Error::Migration(format!("not copied: {}", left.join(" and ")))) }
    }

    async fn copy_table(
        &self,
        global: &Global,
        clusters: &Clusters,
        (table, layout): (&TableRow, &Layout),
        (file, id): (&ProgressFile, &str),
        ranges: Vec<Span>,
    ) -> Result<Outcome> {
        let copier = Copier {
            layout,
            reader: Reader::open(&clusters.source, layout, &self.scan).await?,
            target: Target::new(&clusters.client, layout),
            assumptions: self.policies.assumptions(table),
            file,
            id,
            meter: Meter::start(layout.name(), ranges.iter().map(|span| span.width()).sum(), global.json),
            outcome: RefCell::default(),
        };

        let is_done = ranges.is_empty();
        let copies = stream::iter(ranges).map(|span| Box::pin(copier.copy_range(span)));
        copies.buffer_unordered(self.scan.parallel as usize).try_collect::<()>().await?;

        let outcome = copier.outcome.take();
        let ending = match outcome.rejected {
            0 if is_done => "; it was copied before".to_owned(),
            0 => String::new(),
            rejected => format!("; {rejected} not copied"),
        };
        copier.meter.finish(&[("rejected", json!(outcome.rejected)), ("guesses", outcome.guesses.json())], &ending)?;
        Ok(outcome)
    }
}

/// Writes each page while it reads the next. `read` also returns where the next page begins. If `write` returns false,
/// its page is read again, and the one that was read ahead is dropped.
pub async fn relay<S: Clone, P>(
    mut start: S,
    read: impl AsyncFn(S) -> Result<(Option<S>, P)>,
    mut write: impl AsyncFnMut(&P) -> Result<bool>,
) -> Result<()> {
    let (mut next, mut page) = read(start.clone()).await?;
    loop {
        let ahead = async {
            match next.clone() {
                Some(next) => read(next).await.map(Some),
                None => Ok(None),
            }
        };
        let (is_written, following) = try_join(write(&page), ahead).await?;

        (next, page) = match (is_written, next.zip(following)) {
            (true, Some((at, following))) => {
                start = at;
                following
            }
            (true, None) => return Ok(()),
            (false, _) => read(start.clone()).await?,
        };
    }
}

/// The rows and ranges that the copy of one table left out, and its guesses.
#[derive(Default)]
struct Outcome {
    /// The number of rows that were not copied.
    rejected: u64,
    /// The number of token ranges that could not be read.
    unreadable: u64,
    guesses: Guesses,
}

/// The copy of one table.
struct Copier<'a> {
    layout: &'a Layout,
    reader: Reader<'a>,
    target: Target<'a>,
    assumptions: Assumptions,
    file: &'a ProgressFile,
    /// The table's key in the progress file.
    id: &'a str,
    meter: Meter,
    outcome: RefCell<Outcome>,
}

impl Copier<'_> {
    async fn copy_range(&self, span: Span) -> Result<()> {
        let mut rest = span;
        let read = async |cursor| self.reader.scan(cursor).await;
        relay(Cursor::start(span), read, async |page: &Page| self.copy_page(page, &mut rest).await).await
    }

    /// Returns false if the page has become stale. Tokens with rejected or unread rows are not recorded, so that a
    /// resumed copy tries them again.
    async fn copy_page(&self, page: &Page, rest: &mut Span) -> Result<bool> {
        let Some(refused) = self.write(page).await? else {
            self.reader.pace.shrink();
            return Ok(false);
        };
        self.report(page, &refused)?;

        let width = rest.width();
        let has_failures = !(page.rejected.is_empty() && refused.is_empty() && page.unreadable.is_none());
        if let Some(copied) = rest.pass(page.last_token, page.is_last, has_failures) {
            self.file.add(self.id, copied)?;
        }
        self.meter.count(page, width - rest.width());
        Ok(true)
    }

    fn report(&self, page: &Page, refused: &[Rejected]) -> Result<()> {
        let mut outcome = self.outcome.borrow_mut();
        for Rejected { key, reason } in page.rejected.iter().chain(refused) {
            self.meter.print_row(key, json!({ "error": reason }), &format!("not copied: {reason}"))?;
            outcome.rejected += 1;
        }
        if let Some(unreadable) = &page.unreadable {
            self.meter.print_unreadable(unreadable)?;
            outcome.unreadable += 1;
        }

        let is_refused = |key: String| refused.iter().any(|row| row.key == key);
        for record in &page.records {
            if refused.is_empty() || !is_refused(self.layout.key_json(record.key.values())) {
                let assumed = self.assumptions.of_row(Some(record), page.read_s);
                outcome.guesses.add(&Shape::of(self.layout, record).guesses_of_copy(assumed));
            }
        }
        Ok(())
    }

    async fn write(&self, page: &Page) -> Result<Option<Vec<Rejected>>> {
        if self.layout.has_counters() {
            let rows = stream::iter(&page.records).map(|record| self.target.level_counters(&record.key, Some(record)));
            rows.buffer_unordered(LOOKUPS_IN_FLIGHT).try_collect::<()>().await?;
            return Ok(Some(Vec::new()));
        }

        self.assumptions.observe(&page.records);
        let rows = stream::iter(&page.records).map(async |record| (record, self.edits(record, page.read_s).await));
        let mut rows = rows.buffered(LOOKUPS_IN_FLIGHT);
        let mut all = Vec::with_capacity(page.records.len());
        let mut unread = Vec::new();
        while let Some((record, edits)) = rows.next().await {
            match edits {
                Err(Error::Unreadable(reason)) => {
                    unread.push(Rejected { key: self.layout.key_json(record.key.values()), reason });
                }
                edits => all.extend(edits?),
            }
        }

        let refused = self.target.write(&all, page.read_s).await?;
        Ok(refused.map(|refused| [unread, refused].concat()))
    }

    async fn edits<'r>(&self, record: &'r Record, read_s: i64) -> Result<Vec<Edit<'r>>> {
        let assumed = self.assumptions.of_row(Some(record), read_s);
        let present = match edits::needs_present(self.layout, record, assumed) {
            true => Box::pin(self.target.lookup(&record.key)).await?,
            false => None,
        };
        Ok(edits::copy(self.layout, record, assumed, present.as_ref())?)
    }
}
