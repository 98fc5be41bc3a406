//! Reads a table's rows as of a point in time, with a memory limit on the buffered log records.
//!
//! ```text
//!   tokens   ├── run 1 ──────┼── run 2 ──┼── run 3 ──────────┤
//!            the logs are read once per run; records after the run's end are discarded
//! ```
//!
//! A run's end is determined while reading: whenever it exceeds the limit, its last tokens are deferred to the next
//! run. Logs that fit are read once, and larger ones about once per multiple of the limit. A token that exceeds the
//! limit by itself is *wide*: its records are merged as they are read, in one [`Window`] of a partition at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::codec::{CheckedRecord, EncodedRow};
use trefoil_model::{
    Direction, Error, Fragment, Merge, PartitionKey, Result, ScanRange, Slice, Stream, Token, TokenRange,
};
use trefoil_storage::memtable::Memtable;
use trefoil_storage::memtable::window::{Window, WindowedRows};
use trefoil_storage::sstable::FragmentStream;

use crate::repository::TableAt;

/// The limit on the log records that a node holds in memory at once. It has other uses for its memory.
const RUN_BYTES: u64 = 128 << 20;

/// The same limit for a lean point in time, which the command line reads.
const LEAN_RUN_BYTES: u64 = 256 << 20;

/// The memory that a memtable may take beyond the limit of its run, for the unused parts of its first chunks.
const MEMTABLE_OVERHEAD_BYTES: u64 = 128 << 10;

/// The approximate memory overhead of a record, beyond its encoded bytes.
const RECORD_OVERHEAD_BYTES: u64 = 96;

impl TableAt {
    /// The table's data for the tokens in `range` at the point in time: SSTables merged with log records. It reads in
    /// runs of at most 256 MiB of records.
    pub fn rows(self: &Arc<Self>, range: TokenRange) -> FragmentStream {
        self.rows_in_runs(range, self.run_bytes())
    }

    pub(super) fn run_bytes(&self) -> u64 {
        (if self.is_lean() { LEAN_RUN_BYTES } else { RUN_BYTES }) / self.readers as u64
    }

    /// As `rows`, in runs of about `run_bytes`.
    pub(in crate::repository) fn rows_in_runs(self: &Arc<Self>, range: TokenRange, run_bytes: u64) -> FragmentStream {
        let own = InRuns { table: self.clone(), run_bytes, left: Some(range), present: None, failed: None };
        self.adapter.apply(self.finish_rows(range, Box::new(own)))
    }

    /// The log records of a wide partition, of which `first` is the first window.
    pub(super) fn wide_rows(self: &Arc<Self>, first: Arc<Window>) -> FragmentStream {
        let table = self.clone();
        Box::new(WindowedRows::new(first, move |window: &mut Window| table.fill_window(window, &|| Ok(()))))
    }

    fn fill_window(&self, window: &mut Window, check: &dyn Fn() -> Result<()>) -> Result<()> {
        let token = window.key().token();
        let nodes = self.nodes(&[TokenRange { after: token.0.checked_sub(1).map(Token), up_to: Some(token) }]);
        let take = |record: CheckedRecord| {
            if record.token() == token { window.insert(&record.mutation()?) } else { Ok(()) }
        };
        self.records_of(&nodes, check, take)
    }
}

/// Streams a table's rows, one run after the other.
struct InRuns {
    table: Arc<TableAt>,
    run_bytes: u64,
    left: Option<TokenRange>,
    present: Option<Merge<EncodedRow, FragmentStream>>,
    failed: Option<Error>,
}

impl InRuns {
    fn step(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        loop {
            if let Some(present) = &mut self.present
                && let Some(fragment) = present.next()?
            {
                return Ok(Some(fragment));
            }

            // Free the previous run's memory before the next run is read.
            self.present = None;
            let Some(range) = self.left.take() else { return Ok(None) };

            let mut run = Run::new(range, self.run_bytes);
            self.table.records(range, |record| run.take(&record))?;
            (self.present, self.left) = (Some(run.rows(&self.table)?), run.left());
        }
    }
}

impl Stream<EncodedRow> for InRuns {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        self.step().inspect_err(|error| self.failed = Some(error.clone()))
    }
}

/// The log records of as many of a range's first tokens as fit into the memory limit.
pub(super) struct Run {
    range: TokenRange,
    bytes_max: u64,
    bytes: u64,
    records: BTreeMap<Token, Vec<CheckedRecord>>,
    /// The first token that is left to the next run.
    pub(super) next: Option<Token>,
    /// The partitions of that token, if no token comes before it. It is wide then.
    wide: BTreeSet<PartitionKey>,
}

impl Run {
    pub(super) fn new(range: TokenRange, bytes_max: u64) -> Run {
        Run { range, bytes_max, bytes: 0, records: BTreeMap::new(), next: None, wide: BTreeSet::new() }
    }

    pub(super) fn take(&mut self, record: &CheckedRecord) -> Result<()> {
        let token = record.token();
        if self.next.is_some_and(|next| token >= next) {
            if self.next == Some(token) && self.records.is_empty() {
                self.wide.insert(key_of(record)?);
            }
            return Ok(());
        }

        // Copy the record, because a slice would keep alive the whole block that it came in.
        let record = CheckedRecord::trusted(Bytes::copy_from_slice(record.bytes()))?;
        self.bytes += record_memory_bytes(&record);
        self.records.entry(token).or_default().push(record);
        self.wide.clear();

        while self.bytes > self.bytes_max {
            let Some((last, deferred)) = self.records.pop_last() else { break };
            self.bytes -= deferred.iter().map(record_memory_bytes).sum::<u64>();
            self.next = Some(last);
            if self.records.is_empty() {
                self.widen(&deferred)?;
            }
        }
        Ok(())
    }

    fn widen(&mut self, records: &[CheckedRecord]) -> Result<()> {
        for record in records {
            self.wide.insert(key_of(record)?);
        }
        Ok(())
    }

    /// Moves the records into a memtable, and adds the table's parts of open batches. Some records take more memory
    /// there, so the run may become shorter. The memtable is then incomplete from [`Run::next`] on.
    pub(super) fn take_memtable(&mut self, table: &TableAt) -> Result<Arc<Memtable>> {
        let mut memtable = Memtable::new();
        'tokens: for (index, (token, records)) in std::mem::take(&mut self.records).into_iter().enumerate() {
            for record in &records {
                memtable.insert(token, &record.mutation()?)?;
                if memtable.bytes() > self.bytes_max.saturating_add(MEMTABLE_OVERHEAD_BYTES) {
                    self.next = Some(token);
                    if index == 0 {
                        self.widen(&records)?;
                        memtable = Memtable::new();
                    }
                    break 'tokens;
                }
            }
        }

        for part in &table.batch_parts {
            let part = MutationView::new(part)?;
            memtable.insert(part.token(), &part)?;
        }
        Ok(Arc::new(memtable))
    }

    /// If the run's first token is wide, extends the run to it, and returns the first window of each of its partitions.
    /// They share `bytes_max`. Call it after [`Run::take_memtable`].
    pub(super) fn take_windows(
        &mut self,
        table: &TableAt,
        bytes_max: u64,
        check: &dyn Fn() -> Result<()>,
    ) -> Result<Vec<Arc<Window>>> {
        let keys = std::mem::take(&mut self.wide);
        let Some(token) = keys.first().map(PartitionKey::token) else { return Ok(Vec::new()) };
        self.next = token.0.checked_add(1).map(Token).filter(|next| self.range.contains(*next));

        let mut windows = Vec::new();
        for key in &keys {
            let mut window = Window::new(key.clone(), bytes_max / keys.len() as u64);
            table.fill_window(&mut window, check)?;
            windows.push(Arc::new(window));
        }
        Ok(windows)
    }

    /// Merges the SSTables and the log records of the run's tokens. It moves the records out of the run.
    fn rows(&mut self, table: &Arc<TableAt>) -> Result<Merge<EncodedRow, FragmentStream>> {
        let memtable = self.take_memtable(table)?;
        let windows = self.take_windows(table, self.bytes_max, &|| Ok(()))?;
        let mut sources: Vec<FragmentStream> = windows.into_iter().map(|first| table.wide_rows(first)).collect();

        let up_to = self.next.map(|next| Token(next.0.saturating_sub(1))).or(self.range.up_to);
        let tokens = TokenRange { up_to, ..self.range };
        let logs = memtable.scan(ScanRange { after: None, tokens }, &[Slice::all()], Direction::Forward);
        sources.extend([table.files(tokens), logs]);
        Ok(Merge::new(sources, Direction::Forward))
    }

    /// The tokens that are left to the next run.
    fn left(&self) -> Option<TokenRange> {
        self.next.map(|next| TokenRange { after: Some(Token(next.0.saturating_sub(1))), ..self.range })
    }
}

fn key_of(record: &CheckedRecord) -> Result<PartitionKey> {
    Ok(PartitionKey::with_token(record.token(), Bytes::copy_from_slice(record.mutation()?.key)))
}

fn record_memory_bytes(record: &CheckedRecord) -> u64 {
    record.bytes().len() as u64 + RECORD_OVERHEAD_BYTES
}
