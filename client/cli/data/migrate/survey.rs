//! Predicts, from a table's columns and first rows, which writes need a pause and what a copy would guess.

use bytes::Bytes;
use scylla::response::PagingState;
use trefoil_cluster::requests::changes::TIMESTAMP_AHEAD_MAX_US;
use trefoil_meta::cql::spelling::name;
use trefoil_model::Type;

use super::assumptions::{Assumed, Hidden, Policy, RowMarkers, UnknownTtl, is_clock_time};
use super::clusters::Clusters;
use super::decode::{validities, validity};
use super::guesses::{Guess, Guesses, Shape};
use super::options::ScanOptions;
use super::pace::Pace;
use super::record::Validity;
use super::report::{Finding, Level};
use super::source::catalog::{ColumnRow, TableRow};
use super::source::{Source, type_text};
use crate::terminal::error::{Error, Result};

const PAGE_ROWS_MAX: u32 = 1_000;
const NEEDS_TIME: &str = "the copy needs --dual-writes-since, in the unit of the table's timestamps";

/// The findings from the columns and first rows of one table of the source.
pub struct Survey<'a> {
    /// The table.
    pub table: &'a TableRow,
    /// The findings to show to the operator.
    pub findings: Vec<Finding>,
    /// The number of rows that were read.
    pub rows: u64,
    /// The guesses about those rows, without the guesses about static columns.
    pub guesses: Guesses,
    policy: Policy,
    /// The static and regular columns.
    cells: Vec<Selected<'a>>,
    /// The number of cells whose timestamps look like clock time, minus the number of the others.
    clock_votes: i64,
    /// Whether a sampled timestamp is so far ahead that an ordinary table refuses it.
    has_far_timestamp: bool,
    /// The number of rows that would be kept although their cells are known to expire.
    expiring_rows: u64,
}

struct Selected<'a> {
    column: &'a ColumnRow,
    /// Whether the source hides its write times and TTLs.
    is_hidden: bool,
    has_elements: bool,
}

impl<'a> Survey<'a> {
    /// Surveys a table, reading at most `rows_max` rows.
    pub async fn new(clusters: &'a Clusters, table: &'a TableRow, policy: Policy, rows_max: u32) -> Result<Survey<'a>> {
        let mut survey = Survey {
            table,
            findings: Vec::new(),
            rows: 0,
            guesses: Guesses::default(),
            policy,
            cells: Vec::new(),
            clock_votes: 0,
            has_far_timestamp: false,
            expiring_rows: 0,
        };

        let mut columns = clusters.catalog.columns_of(&table.keyspace_name, &table.table_name);
        if columns.iter().any(|column| column.ty == "counter") {
            survey.find(Level::Pause, "counters cannot be copied while they are incremented");
            return Ok(survey);
        }

        if !columns.iter().any(|column| column.kind == "regular") {
            survey.find(
                Level::Warning,
                format!("its rows have only a key, whose write time and TTL are hidden; {NEEDS_TIME}"),
            );
        }

        // The driver would fail on these columns. The schema's review reports them.
        columns.retain(|column| !column.column_name.is_empty() && !type_text::is_custom(&column.ty));
        let (cells, keys): (Vec<&ColumnRow>, Vec<_>) =
            columns.into_iter().partition(|it| it.kind == "regular" || it.kind == "static");
        for column in cells {
            survey.add_column(clusters, column).await?;
        }

        if let Some(key) = keys.last()
            && let Err(error) = Box::pin(survey.sample(&clusters.source, key, rows_max)).await
        {
            survey.find(Level::Problem, error.to_string());
        }
        survey.conclude();
        Ok(survey)
    }

    fn find(&mut self, level: Level, text: impl Into<String>) {
        self.findings.push(Finding::new(level, self.table.name(), text));
    }

    async fn add_column(&mut self, Clusters { source, catalog, .. }: &Clusters, column: &'a ColumnRow) -> Result<()> {
        let ColumnRow { column_name, ty, .. } = column;
        let has_elements = catalog.has_elements(column);
        let is_hidden = Type::from_word(ty).is_none()
            && !source.reveals_times(&self.table.quoted_name(), column_name, has_elements).await?;
        self.cells.push(Selected { column, is_hidden, has_elements });

        if is_hidden {
            self.find(
                Level::Warning,
                format!("the source hides the write times and TTLs of {column_name}; {NEEDS_TIME}"),
            );
        }
        match (ty.starts_with("list<"), is_hidden) {
            (true, true) => {
                self.find(Level::Pause, format!("the copy may duplicate what is appended to {column_name}"))
            }
            (true, false) => {
                self.find(Level::Warning, format!("changing {column_name} by index or value needs a pause"))
            }
            (false, _) => {}
        }
        Ok(())
    }

    /// Reads and counts the first rows. `last_key` is selected because it is null in a result that has only static
    /// columns.
    async fn sample(&mut self, source: &Source, last_key: &ColumnRow, rows_max: u32) -> Result<()> {
        let mut selection = name(&last_key.column_name);
        for Selected { column, is_hidden, .. } in &self.cells {
            let column = name(&column.column_name);
            selection +=
                &if *is_hidden { format!(", {column}") } else { format!(", writetime({column}), ttl({column})") };
        }
        let statement =
            source.prepare(&format!("{selection} FROM {} LIMIT {rows_max}", self.table.quoted_name())).await?;

        let pace = Pace::new(&ScanOptions { part: None, parallel: 1, rate: None, page_rows: PAGE_ROWS_MAX });
        let mut next = Some(PagingState::start());
        while let Some(state) = next {
            let page = source.page(&statement, &[], &state, &pace).await?;
            pace.adapt(page.rows.len(), page.rows.iter().flatten().flatten().map(Bytes::len).sum());
            page.rows.iter().try_for_each(|row| self.add_row(row)).map_err(Error::Migration)?;
            next = page.next;
        }
        Ok(())
    }

    fn add_row(&mut self, row: &[Option<Bytes>]) -> Result<(), String> {
        let latest_us = jiff::Timestamp::now().as_microsecond() + TIMESTAMP_AHEAD_MAX_US;
        let mut values = row.iter();
        let mut next = || values.next().and_then(Option::as_ref);
        let mut shape = Shape { is_row: next().is_some(), ..Shape::default() };
        for Selected { column, is_hidden, has_elements } in &self.cells {
            let first = next();
            let known = match (is_hidden, has_elements) {
                (true, _) => None,
                (false, false) => validity([first, next()], 0)?,
                (false, true) => validities([first, next()], 0)?.into_iter().flatten().reduce(Validity::widest),
            };
            self.clock_votes += known.map_or(0, |known| if is_clock_time(known.written_us) { 1 } else { -1 });
            self.has_far_timestamp |= known.is_some_and(|known| known.written_us > latest_us);

            if column.kind == "regular" && first.is_some() {
                shape.known = shape.known.into_iter().chain(known).reduce(Validity::widest);
                shape.has_hidden_cells |= is_hidden;
                shape.has_list |= column.ty.starts_with("list<");
            }
        }

        let hidden = Ok(Validity { written_us: 0, expiry_s: self.policy.expiry_s(shape.known, 0) });
        let guesses = shape.guesses_of_copy(Assumed { hidden, markers: self.policy.markers });
        self.guesses.add(&guesses);
        self.rows += 1;
        self.expiring_rows += u64::from(guesses.contains(&Guess::Kept) && shape.known.is_some());
        Ok(())
    }

    fn conclude(&mut self) {
        let advice = "copy with --schema-only first, and then set purge_by = 'deletion_time'";
        if self.clock_votes < 0 {
            self.find(Level::Warning, format!("its timestamps are not microseconds since 1970; {advice}"));
        } else if self.has_far_timestamp {
            self.find(Level::Warning, format!("some of its timestamps are days ahead, which fails the copy; {advice}"));
        }

        if self.expiring_rows > 0 && self.policy.markers == RowMarkers::Unnamed {
            self.find(Level::Warning, format!("the copy would stop, because {}", Hidden::MarkerTtl));
        }

        let hides_ttls = self.cells.is_empty() || self.cells.iter().any(|cell| cell.is_hidden);
        let has_ttls = self.policy.default_ttl_s > 0 || self.expiring_rows > 0;
        if hides_ttls && has_ttls && self.policy.ttl == UnknownTtl::Unnamed {
            self.find(Level::Warning, format!("the copy would stop, because {}", Hidden::Ttl));
        }
    }
}
