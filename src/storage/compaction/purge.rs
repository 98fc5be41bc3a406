//! Purges tombstones and drops the values of expired cells.
//!
//! A tombstone, or the remains of an expired cell, shadows all data in its scope that is not newer. It may be purged
//! once no data that it shadows can appear again:
//!
//! ```text
//! timestamp < purged_through - lateness      no replica lacks data that old, and none can still arrive
//! timestamp < the partition's lowest timestamp outside this compaction: in other SSTables, in memtables, and in
//!             records that are logged but not yet inserted
//! ```
//!
//! The caller combines both into one number per partition, the *limit*, or decides for each tombstone as a `Judge`.
//! Without a reconciled watermark nothing is purged. Time alone never purges (tests `b002_*`): it only turns an expiring
//! cell that is past its expiry into an expired cell without a value, which reads and merges treat identically.

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::row::view::{KindView, Part, RowView};
use trefoil_model::codec::sink::Sink;
use trefoil_model::purge::written_s;
use trefoil_model::{
    Bound, Cell, CellKind, Complex, Deletion, Fragment, LiveColumns, Liveness, LivenessKind, PartitionHeader,
    PartitionKey, Result, Row, Stream, Timestamp,
};

/// A tombstone, or an expired cell or row marker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tombstone<'a> {
    pub(crate) scope: Scope<'a>,
    pub(crate) timestamp: Timestamp,
    /// The second in which it was written.
    pub(crate) deleted_s: i64,
    /// The second since which it hides data: `deleted_s` for a deletion, and the expiry for expired data.
    pub(crate) dead_s: i64,
}

/// The data that a tombstone can shadow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope<'a> {
    /// The whole partition.
    Partition,
    /// A range of rows, or the static row.
    Part,
    /// The row with this clustering key.
    Row(&'a [u8]),
}

/// Decides which tombstones are purged. It is asked in the order of the stream.
pub(crate) trait Judge {
    /// Starts a new partition.
    fn begin(&mut self, key: &PartitionKey);

    fn may_purge(&mut self, tombstone: Tombstone<'_>) -> Result<bool>;
}

impl<J: Judge> Judge for &mut J {
    fn begin(&mut self, key: &PartitionKey) {
        J::begin(self, key);
    }

    fn may_purge(&mut self, tombstone: Tombstone<'_>) -> Result<bool> {
        J::may_purge(self, tombstone)
    }
}

/// Judges by one limit per partition.
struct ByLimit<L> {
    limit: L,
    partition: Option<(PartitionKey, Limit)>,
}

/// Decides what to purge, one fragment at a time.
struct Purger<J> {
    judge: J,
    now_s: i64,
    /// Whether an expired cell keeps its value until it is purged.
    keeps_values: bool,
    /// The columns that are not dropped, or `None` if no column was ever dropped.
    live: Option<LiveColumns>,
    /// The range deletion that was last passed on.
    in_force: Option<Deletion>,
}

/// The remains of a row after purging.
enum Kept {
    /// The row is unchanged.
    Whole,
    /// The row is replaced by this one.
    Part(EncodedRow),
    /// The row is removed.
    Nothing,
}

/// The purge limit of the current partition, which is computed on demand.
#[derive(Debug, Clone, Copy)]
enum Limit {
    Unasked,
    Known(Option<Timestamp>),
}

impl<L: FnMut(&PartitionKey) -> Result<Option<Timestamp>>> Judge for ByLimit<L> {
    fn begin(&mut self, key: &PartitionKey) {
        self.partition = Some((key.clone(), Limit::Unasked));
    }

    fn may_purge(&mut self, tombstone: Tombstone<'_>) -> Result<bool> {
        let Some((key, limit)) = &mut self.partition else { return Ok(false) };
        if let Limit::Unasked = limit {
            *limit = Limit::Known((self.limit)(key)?);
        }
        Ok(matches!(limit, Limit::Known(Some(limit)) if tombstone.timestamp < *limit))
    }
}

impl<J: Judge> Purger<J> {
    fn new(now_s: i64, live: Option<LiveColumns>, judge: J) -> Purger<J> {
        Purger { judge, now_s, keeps_values: false, live, in_force: None }
    }

    /// Asks the judge about a tombstone or expired data. A deletion has a `ttl_s` of zero.
    fn may_purge_at(&mut self, scope: Scope<'_>, timestamp: Timestamp, ttl_s: u32, dead_s: i64) -> Result<bool> {
        self.judge.may_purge(Tombstone { scope, timestamp, deleted_s: written_s(ttl_s, dead_s), dead_s })
    }

    fn deletion(&mut self, scope: Scope<'_>, deletion: Option<Deletion>) -> Result<Option<Deletion>> {
        match deletion {
            Some(deletion) if self.may_purge_at(scope, deletion.timestamp, 0, deletion.ldt_s)? => Ok(None),
            kept => Ok(kept),
        }
    }

    /// Starts a partition, and returns its header after purging.
    fn header(&mut self, header: &PartitionHeader<EncodedRow>) -> Result<PartitionHeader<EncodedRow>> {
        self.judge.begin(&header.key);
        self.in_force = None;

        let deletion = self.deletion(Scope::Partition, header.deletion)?;
        let static_row = match &header.static_row {
            Some(row) => match self.row(Scope::Part, row.bytes())? {
                Kept::Whole => Some(row.clone()),
                Kept::Part(left) => Some(left),
                Kept::Nothing => None,
            },
            None => None,
        };
        Ok(PartitionHeader { key: header.key.clone(), deletion, static_row })
    }

    /// Returns the range deletion in force from here on after purging, if it differs from the previous one.
    fn change(&mut self, deletion: Option<Deletion>) -> Result<Option<Option<Deletion>>> {
        let deletion = self.deletion(Scope::Part, deletion)?;
        let changes = deletion != self.in_force;
        self.in_force = deletion;
        Ok(changes.then_some(deletion))
    }

    fn row(&mut self, scope: Scope<'_>, row: &[u8]) -> Result<Kept> {
        if !self.has_candidate(RowView::new(row)?)? {
            return Ok(Kept::Whole);
        }
        let mut row = EncodedRow::trusted(Bytes::copy_from_slice(row)).decode()?;
        self.purge(scope, &mut row)?;
        Ok(if row.is_empty() { Kept::Nothing } else { Kept::Part(EncodedRow::encode(&row)) })
    }

    /// Whether anything in the row is a deletion, has expired, or belongs to a dropped column.
    fn has_candidate(&self, row: RowView<'_>) -> Result<bool> {
        let is_past = |expiry_s| expiry_s <= self.now_s;
        let marker = row.marker.is_some_and(|marker| match marker.kind {
            LivenessKind::Live => false,
            LivenessKind::Expiring { expiry_s, .. } | LivenessKind::Expired { expiry_s, .. } => is_past(expiry_s),
        });
        if marker || row.deletion.is_some() {
            return Ok(true);
        }

        for part in row.parts {
            let (column, is_candidate) = match part? {
                Part::Complex { column, deletion, .. } => (column, deletion.is_some()),
                Part::Cell(cell) | Part::Element(_, cell) => (
                    cell.column,
                    match cell.kind {
                        KindView::Tombstone { .. } => true,
                        KindView::Expiring { expiry_s, .. } | KindView::Expired { expiry_s, .. } => is_past(expiry_s),
                        KindView::Counter(_) => cell.deletion().is_some(),
                        KindView::Live(_) => false,
                    },
                ),
            };
            if is_candidate || self.live.as_ref().is_some_and(|live| !live.contains(column)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn purge(&mut self, scope: Scope<'_>, row: &mut Row) -> Result<()> {
        if let Some(live) = &self.live {
            row.retain_columns(live);
        }

        row.deletion = self.deletion(scope, row.deletion)?;
        if let Some(marker) = row.marker {
            row.marker = self.marker(scope, marker)?;
        }

        let mut cells = Vec::with_capacity(row.cells.len());
        for (column, cell) in std::mem::take(&mut row.cells) {
            cells.extend(self.cell(scope, cell)?.map(|cell| (column, cell)));
        }
        row.cells = cells;

        let mut columns = Vec::with_capacity(row.complex.len());
        for (column, complex) in std::mem::take(&mut row.complex) {
            let complex = self.complex(scope, complex)?;
            columns.extend((!complex.is_empty()).then_some((column, complex)));
        }
        row.complex = columns;
        Ok(())
    }

    fn complex(&mut self, scope: Scope<'_>, complex: Complex) -> Result<Complex> {
        let deletion = self.deletion(scope, complex.deletion)?;
        let mut cells = Vec::with_capacity(complex.cells.len());
        for (path, cell) in complex.cells {
            cells.extend(self.cell(scope, cell)?.map(|cell| (path, cell)));
        }
        Ok(Complex { deletion, cells })
    }

    fn marker(&mut self, scope: Scope<'_>, marker: Liveness) -> Result<Option<Liveness>> {
        let kind = match marker.kind {
            LivenessKind::Expiring { ttl_s, expiry_s } if expiry_s <= self.now_s => {
                LivenessKind::Expired { ttl_s, expiry_s }
            }
            kind => kind,
        };

        let goes = match kind {
            LivenessKind::Expired { ttl_s, expiry_s } if expiry_s <= self.now_s => {
                self.may_purge_at(scope, marker.timestamp, ttl_s, expiry_s)?
            }
            _ => false,
        };
        Ok((!goes).then_some(Liveness { kind, ..marker }))
    }

    fn cell(&mut self, scope: Scope<'_>, cell: Cell) -> Result<Option<Cell>> {
        let timestamp = cell.timestamp;
        let kind = match cell.kind {
            CellKind::Expiring { ttl_s, expiry_s, .. } if expiry_s <= self.now_s && !self.keeps_values => {
                CellKind::Expired { ttl_s, expiry_s }
            }
            CellKind::Counter(mut counter) => {
                if self.deletion(scope, counter.deletion())?.is_none() {
                    counter.forget_deletion();
                }
                CellKind::Counter(counter)
            }
            kind => kind,
        };

        let goes = match kind {
            CellKind::Tombstone { ldt_s } => self.may_purge_at(scope, timestamp, 0, ldt_s)?,
            CellKind::Expiring { ttl_s, expiry_s, .. } | CellKind::Expired { ttl_s, expiry_s } => {
                expiry_s <= self.now_s && self.may_purge_at(scope, timestamp, ttl_s, expiry_s)?
            }
            _ => false,
        };
        Ok((!goes).then_some(Cell { timestamp, kind }))
    }
}

/// Statistics on the data that purging has removed from a stream.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Savings {
    /// The number of rows, range tombstones and non-empty partition headers in the input.
    pub(crate) entries: u64,
    /// The number of entries that became smaller or were removed.
    pub(crate) shrunk: u64,
    /// The size of the rows with their keys.
    pub(crate) bytes: u64,
    /// The part of that size which was removed.
    pub(crate) freed_bytes: u64,
}

impl Savings {
    fn count(&mut self, is_entry: bool, has_shrunk: bool) {
        self.entries += u64::from(is_entry);
        self.shrunk += u64::from(is_entry && has_shrunk);
    }
}

/// A sink that purges what a [`Judge`] allows, and forwards the rest to another sink.
pub(crate) struct Purging<'s, S, J> {
    sink: &'s mut S,
    purger: Purger<J>,
    pub(crate) savings: Savings,
}

impl<'s, S: Sink, J: Judge> Purging<'s, S, J> {
    /// Like [`Purged::new`], but with a judge instead of a limit.
    pub(crate) fn new(sink: &'s mut S, now_s: i64, live: Option<LiveColumns>, judge: J) -> Purging<'s, S, J> {
        Purging { sink, purger: Purger::new(now_s, live, judge), savings: Savings::default() }
    }

    /// If `keeps_values`, an expired cell stays as it is until it is purged. Paxos proposals must not be lost by time alone.
    pub(crate) fn keeping_values(mut self, keeps_values: bool) -> Self {
        self.purger.keeps_values = keeps_values;
        self
    }
}

impl<S: Sink, J: Judge> Sink for Purging<'_, S, J> {
    fn partition(&mut self, header: &PartitionHeader<EncodedRow>) -> Result<()> {
        let left = self.purger.header(header)?;
        self.savings.count(header.says_something(), left != *header);
        self.sink.partition(&left)
    }

    #[inline]
    fn row(&mut self, key: &[u8], row: &[u8]) -> Result<()> {
        let bytes = key.len() + row.len();
        let left_bytes = match self.purger.row(Scope::Row(key), row)? {
            Kept::Whole => self.sink.row(key, row).map(|()| bytes)?,
            Kept::Part(left) => self.sink.row(key, left.bytes()).map(|()| key.len() + left.bytes().len())?,
            Kept::Nothing => 0,
        };

        self.savings.count(true, left_bytes < bytes);
        self.savings.bytes += bytes as u64;
        self.savings.freed_bytes += bytes.saturating_sub(left_bytes) as u64;
        Ok(())
    }

    fn change(&mut self, bound: &Bound, deletion: Option<Deletion>) -> Result<()> {
        let changed = self.purger.change(deletion)?;
        self.savings.count(deletion.is_some(), self.purger.in_force.is_none());
        changed.map_or(Ok(()), |deletion| self.sink.change(bound, deletion))
    }
}

/// A sink that purges its input, and forwards the rest to another sink.
///
/// Tombstones and expired data below the timestamp that `limit` returns are removed. `limit` is called at most once per
/// partition that holds a candidate. Data of dropped columns is always removed.
pub struct Purged<'s, S, L> {
    purging: Purging<'s, S, ByLimit<L>>,
}

impl<'s, S: Sink, L: FnMut(&PartitionKey) -> Result<Option<Timestamp>>> Purged<'s, S, L> {
    /// Creates a sink that purges as of `now_s` and forwards to `sink`. `live` lists the columns that are not dropped,
    /// or is `None` if none ever was.
    pub fn new(sink: &'s mut S, now_s: i64, live: Option<LiveColumns>, limit: L) -> Purged<'s, S, L> {
        Purged { purging: Purging::new(sink, now_s, live, ByLimit { limit, partition: None }) }
    }
}

impl<S: Sink, L: FnMut(&PartitionKey) -> Result<Option<Timestamp>>> Sink for Purged<'_, S, L> {
    fn partition(&mut self, header: &PartitionHeader<EncodedRow>) -> Result<()> {
        self.purging.partition(header)
    }

    fn row(&mut self, key: &[u8], row: &[u8]) -> Result<()> {
        self.purging.row(key, row)
    }

    fn change(&mut self, bound: &Bound, deletion: Option<Deletion>) -> Result<()> {
        self.purging.change(bound, deletion)
    }
}

/// Purges a forward stream as `Purged` does, for callers that compare what would remain. A partition of which nothing
/// remains is omitted.
pub struct Purge<S, L> {
    source: S,
    purger: Purger<ByLimit<L>>,
    /// A partition header that holds only its key. It is emitted only if data follows it.
    waiting: Option<PartitionHeader<EncodedRow>>,
    /// The fragment to emit after a header that was held back.
    held: Option<Fragment<EncodedRow>>,
}

impl<S, L> Purge<S, L>
where
    S: Stream<EncodedRow>,
    L: FnMut(&PartitionKey) -> Result<Option<Timestamp>>,
{
    /// Creates a purged view of `source`. The other arguments are those of [`Purged::new`].
    pub fn new(source: S, now_s: i64, live: Option<LiveColumns>, limit: L) -> Purge<S, L> {
        let purger = Purger::new(now_s, live, ByLimit { limit, partition: None });
        Purge { source, purger, waiting: None, held: None }
    }
}

impl<S, L> Stream<EncodedRow> for Purge<S, L>
where
    S: Stream<EncodedRow>,
    L: FnMut(&PartitionKey) -> Result<Option<Timestamp>>,
{
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        if let Some(fragment) = self.held.take() {
            return Ok(Some(fragment));
        }

        while let Some(fragment) = self.source.next()? {
            let kept = match fragment {
                Fragment::Partition(header) => {
                    let header = self.purger.header(&header)?;
                    self.waiting = None;
                    if header.says_something() {
                        return Ok(Some(Fragment::Partition(header)));
                    }
                    self.waiting = Some(header);
                    continue;
                }
                Fragment::Row(key, row) => match self.purger.row(Scope::Row(key.bytes()), row.bytes())? {
                    Kept::Whole => Some(Fragment::Row(key, row)),
                    Kept::Part(left) => Some(Fragment::Row(key, left)),
                    Kept::Nothing => None,
                },
                Fragment::Change(bound, deletion) => {
                    self.purger.change(deletion)?.map(|deletion| Fragment::Change(bound, deletion))
                }
            };

            if let Some(fragment) = kept {
                let Some(header) = self.waiting.take() else { return Ok(Some(fragment)) };
                self.held = Some(fragment);
                return Ok(Some(Fragment::Partition(header)));
            }
        }
        Ok(None)
    }
}

/// The lowest timestamp of anything in a stream.
pub fn least_timestamp(stream: &mut impl Stream<EncodedRow>) -> Result<Option<Timestamp>> {
    let mut least = Least(None);
    while let Some(fragment) = stream.next()? {
        match fragment {
            Fragment::Partition(header) => {
                least.deletion(header.deletion);
                if let Some(row) = &header.static_row {
                    least.row(row)?;
                }
            }
            Fragment::Row(_, row) => least.row(&row)?,
            Fragment::Change(_, deletion) => least.deletion(deletion),
        }
    }
    Ok(least.0)
}

/// The lowest timestamp of anything in a row.
pub(crate) fn least_timestamp_of_row(row: &EncodedRow) -> Result<Option<Timestamp>> {
    let mut least = Least(None);
    least.row(row)?;
    Ok(least.0)
}

struct Least(Option<Timestamp>);

impl Least {
    fn take(&mut self, timestamp: Timestamp) {
        self.0 = Some(self.0.map_or(timestamp, |least| least.min(timestamp)));
    }

    fn deletion(&mut self, deletion: Option<Deletion>) {
        if let Some(deletion) = deletion {
            self.take(deletion.timestamp);
        }
    }

    fn row(&mut self, row: &EncodedRow) -> Result<()> {
        let RowView { marker, deletion, parts, .. } = row.view()?;
        self.deletion(deletion);
        if let Some(marker) = marker {
            self.take(marker.timestamp);
        }

        for part in parts {
            match part? {
                Part::Cell(cell) | Part::Element(_, cell) => self.take(cell.timestamp),
                Part::Complex { deletion, .. } => self.deletion(deletion),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
