//! Imports into a table of counters, by adding each value to its counter.
//!
//! An increment is not idempotent. It is retried only if it certainly was not applied, and increments start in the
//! order of their lines, so that a stopped import can name a line to resume after and every exception before it.

use std::cell::Cell;
use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc;
use trefoil_driver::{Error as ClientError, Outcome};
use trefoil_model::cold::ColdSort;
use trefoil_model::{ColumnKind, Table, Type, Value};

use super::load::{Loaded, PAUSE, RETRY_TIME_MAX, Target, blamed, is_retryable};
use super::source::{BadInput, Chunk, NumberedRow, Position, Records};
use crate::terminal::fault::{Fault, Stopped};
use crate::terminal::progress::Progress;
use crate::values::row::RowInput;

/// Whether the table's values are counters.
pub fn has_counters(table: &Table) -> bool {
    table.columns.iter().any(|column| column.ty == Type::Counter)
}

/// Keeps only a partition's first value of each static counter, which an export repeats in every row.
pub struct StaticOnce {
    records: Box<dyn Records>,
    table: Arc<Table>,
    /// The static counters already added, as partition key and column index.
    seen: HashSet<(Vec<Bytes>, usize)>,
}

/// Whether every row of a partition repeats a counter.
pub fn has_static_counters(table: &Table) -> bool {
    table.columns.iter().any(|column| column.kind == ColumnKind::Static && column.ty == Type::Counter)
}

impl StaticOnce {
    /// Returns `records` unchanged for a table without static counters.
    pub fn wrap(records: Box<dyn Records>, table: Arc<Table>) -> Box<dyn Records> {
        if has_static_counters(&table) {
            Box::new(StaticOnce { records, table, seen: HashSet::new() })
        } else {
            records
        }
    }
}

impl Records for StaticOnce {
    fn next(&mut self, skip_lines: u64) -> io::Result<Option<(u64, Result<RowInput, Fault>)>> {
        // Skipped lines are parsed too: an earlier run has added their static counters.
        while let Some((line, mut row)) = self.records.next(0)? {
            if let Ok(RowInput { partition, cells, .. }) = &mut row {
                let values = partition.iter().zip(self.table.partition_types());
                let key: Vec<Bytes> = values.filter_map(|(value, ty)| value.encode(ty).ok()).collect();
                cells.retain(|(place, value)| {
                    let is_static = self.table.columns[*place].kind == ColumnKind::Static;
                    !is_static || (value.is_some() && self.seen.insert((key.clone(), *place)))
                });
            }

            if line > skip_lines {
                return Ok(Some((line, row)));
            }
        }
        Ok(None)
    }

    fn raw(&self) -> &[u8] {
        self.records.raw()
    }

    fn bytes(&self) -> usize {
        self.records.bytes()
    }

    fn header(&self) -> &[u8] {
        self.records.header()
    }

    fn notice(&mut self) -> Option<String> {
        self.records.notice()
    }
}

/// An import into a table of counters.
pub struct CounterLoad<'a> {
    /// The table.
    pub target: Target<'a>,
    /// The maximum number of concurrent requests.
    pub in_flight: usize,
    /// The line after which the load starts.
    pub skip_lines: u64,
    /// The progress bar.
    pub progress: Progress,
    /// How far the file has been read.
    pub position: Position,
}

/// The outcomes so far.
#[derive(Default)]
struct Tally {
    loaded: Loaded,
    /// The last line that was applied, or may have been.
    last_effect: u64,
    failed: Vec<(u64, ClientError)>,
}

impl CounterLoad<'_> {
    /// Adds rows until the input ends, a row fails, or the user interrupts. Then waits for the requests in flight.
    pub async fn run(self, mut chunks: mpsc::Receiver<Chunk>) -> Result<Loaded, Stopped> {
        self.progress.note("note: values are added to the counters, so importing a line twice counts it twice");
        let is_stopping = Cell::new(false);
        let mut tally = Tally { last_effect: self.skip_lines, ..Tally::default() };
        let mut ready = Vec::<NumberedRow>::new().into_iter();
        let mut pending = FuturesUnordered::new();
        let mut has_ended = false;
        let mut bad: Option<BadInput> = None;
        let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c());

        loop {
            if !is_stopping.get() {
                let room = self.in_flight - pending.len();
                pending.extend(ready.by_ref().take(room).map(|row| self.add(row, &is_stopping)));
            }
            if pending.is_empty() && (has_ended || is_stopping.get()) {
                break;
            }

            tokio::select! {
                Some((line, retries, result)) = pending.next() => {
                    is_stopping.set(is_stopping.get() || result.is_err());
                    tally.record(line, retries, result);
                    self.progress.at(self.position.packed(), tally.loaded.rows);
                }
                chunk = chunks.recv(), if ready.len() == 0 && !has_ended && !is_stopping.get() => match chunk {
                    Some(Chunk::Rows(rows)) => ready = rows.into_iter(),
                    Some(Chunk::Bad(input)) => {
                        bad = Some(input);
                        has_ended = true;
                    }
                    None => has_ended = true,
                },
                _ = &mut interrupt, if !is_stopping.get() => is_stopping.set(true),
            }
        }

        tally.loaded.retries += self.target.client.retries();
        let rows = tally.loaded.rows;
        match bad {
            _ if is_stopping.get() => Err(tally.stopped()),
            Some(bad) => Err(bad.stopped(tally.last_effect, rows)),
            None => Ok(tally.loaded),
        }
    }

    /// Sends the increments of one row. Returns the row's line number, the number of retries and the result.
    async fn add(&self, numbered: NumberedRow, is_stopping: &Cell<bool>) -> (u64, u64, Result<(), ClientError>) {
        let (table, RowInput { partition, clustering, cells, .. }) = (&self.target.view.table, numbered.row);
        let key = table.partition_key().chain(table.clustering().map(|(column, _)| column));
        let mut increment = self.target.client.increment(&self.target.name);
        for (column, value) in key.zip(partition.into_iter().chain(clustering)) {
            increment = increment.key(&column.name, value);
        }

        let mut is_empty = true;
        for (place, value) in cells {
            // Null adds nothing.
            if let Some(Value::Integer(amount)) = value {
                increment = increment.add(&table.columns[place].name, amount);
                is_empty = false;
            }
        }

        if is_empty {
            return (numbered.line, 0, Ok(()));
        }

        let until = Instant::now() + RETRY_TIME_MAX;
        let mut retries = 0;
        loop {
            let result = increment.clone().send().await.map(|written| {
                if let Some(warning) = written.warnings.first().filter(|_| !self.target.has_warned.replace(true)) {
                    self.progress.note(&format!("warning: line {}: {warning}", numbered.line));
                }
            });

            let may_retry =
                result.as_ref().is_err_and(|error| error.outcome() == Outcome::NotApplied && is_retryable(error));
            if !may_retry || is_stopping.get() || Instant::now() >= until {
                return (numbered.line, retries, result);
            }

            retries += 1;
            tokio::time::sleep(PAUSE).await;
        }
    }
}

impl Tally {
    fn record(&mut self, line: u64, retries: u64, result: Result<(), ClientError>) {
        self.loaded.requests += 1;
        self.loaded.retries += retries;
        if !result.as_ref().is_err_and(|error| error.outcome() == Outcome::NotApplied) {
            self.last_effect = self.last_effect.max(line);
        }

        match result {
            Ok(()) => self.loaded.rows += 1,
            Err(error) => self.failed.push((line, error)),
        }
    }

    /// Reports why the import stopped. It resumes after the last line that may have had an effect, so nothing is added
    /// twice.
    fn stopped(mut self) -> Stopped {
        let done_through = self.last_effect;
        let cause = self.failed.first().map(|(line, error)| (blamed(*line, error), error.to_string()));
        let (line, mut reason) = cause.unwrap_or((None, "interrupted".to_owned()));
        self.failed.cold_sort_by_key(|(line, _)| *line);

        for (was_refused, label) in [
            (false, "lines that may or may not have been added (check their counters)"),
            (true, "lines that were not added (import them separately)"),
        ] {
            let failed = self.failed.iter().filter(|(line, _)| *line <= done_through);
            let of_kind = failed.filter(|(_, error)| (error.outcome() == Outcome::NotApplied) == was_refused);
            let lines: Vec<String> = of_kind.map(|(line, _)| line.to_string()).collect();
            if !lines.is_empty() {
                reason += &format!("\n{label}: {}", lines.join(", "));
            }
        }

        Stopped { line, reason, done_through, rows: self.loaded.rows, needs_restart: false }
    }
}
