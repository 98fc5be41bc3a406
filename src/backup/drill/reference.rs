//! Builds the reference of a drill: exactly the mutations up to a time T that this replica holds.
//!
//! ```text
//!   copy each sample ─► seal: choose T after all that was copied ─► follow the log until T is reconciled ─► finish
//! ```
//!
//! SSTables cannot be split by HLC timestamps, but the log can, so T is chosen after the copies. Once T is reconciled,
//! every mutation up to it is in a copy or in the log after that copy, unless a fill has brought it without its record.
//! Records without a mutation ID are skipped: they repeat other mutations, under timestamps of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::codec::{EncodedRow, RecordKind};
use trefoil_model::{CLOCKS_APART_US, Direction, Error, Fragment, Result, ScanRange, Slice, Stamp, Stream, TableId};
use trefoil_storage::commitlog::{Logged, Position, Since};
use trefoil_storage::memtable::Memtable;
use trefoil_storage::received;
use trefoil_storage::store::{Expected, Store};

use super::plan::Sample;
use super::{FRAGMENTS_PER_PACE, Pace};
use crate::restore::holds_token;

/// The log is read in batches of this size.
const BATCH_BYTES: usize = 4 << 20;

/// The followed records are written to SSTables when they take this much memory.
const MEMORY_BYTES: u64 = 32 << 20;

/// A reference that is being built. The store retains its log for as long as this exists; there is one at a time.
pub struct Reference<'a> {
    store: &'a Store,
    scratch: &'a Store,
    /// The log before this position has been read.
    next: Position,
    /// The closed timestamp at the start.
    closed: Stamp,
    /// The highest timestamp of a followed record.
    highest: Stamp,
    /// T, once it is chosen.
    at: Option<Stamp>,
    tables: BTreeMap<TableId, Copied<'a>>,
    /// The size of their memtables.
    memtable_bytes: u64,
}

struct Copied<'a> {
    sample: &'a Sample,
    /// The copy holds all records that end here or before.
    position: Position,
    later: Arc<Memtable>,
}

impl<'a> Reference<'a> {
    /// Begins to build a reference from `store` in `scratch`.
    pub fn new(store: &'a Store, scratch: &'a Store) -> Reference<'a> {
        let closed = store.closed_through();
        let next = store.replication_log().begin_following_log();
        Reference {
            store,
            scratch,
            next,
            closed,
            highest: Stamp::default(),
            at: None,
            tables: BTreeMap::new(),
            memtable_bytes: 0,
        }
    }

    /// Copies the present data of a sample. After an error, the reference lacks that table and no other.
    pub fn copy(&mut self, sample: &'a Sample, pace: Pace<'_>) -> Result<()> {
        assert!(self.at.is_none(), "a copy must not be later than T");
        if self.store.is_loading(sample.table) {
            return Err(Error::invalid("cannot read the table", "it is being restored"));
        }

        let rows = self.store.reader().pin_rows(sample.table, sample.tokens.clone())?;
        let position = rows.position;
        load(self.scratch, sample.table, &mut Paced { rows, pace, count: 0 })?;
        self.tables.insert(sample.table, Copied { sample, position, later: Arc::default() });
        Ok(())
    }

    /// Chooses T, after the last copy. `now` is the node's clock.
    pub fn seal(&mut self, now: Stamp) -> Stamp {
        let seen = now.max(self.highest).max(self.store.last_stamp());
        // Repaired data may be newer than its record by the difference between two clocks.
        *self.at.insert(Stamp(seen.0.saturating_add(CLOCKS_APART_US)))
    }

    /// Reads the log to its durable end. Call it now and then, so that the log need not be retained for long.
    pub fn follow(&mut self, pace: Pace<'_>) -> Result<()> {
        loop {
            pace()?;
            let mut range = match self.store.replication_log().log_since(self.next, BATCH_BYTES)? {
                Since::Records(range) if !range.ends_at_damage => range,
                Since::Ahead { .. } => return Ok(()),
                Since::Records(_) | Since::Gone { .. } => {
                    let reason = "part of it was removed or is damaged; check storage.log_kept_mib";
                    return Err(Error::invalid("cannot follow this node's commit log", reason));
                }
            };

            if self.at.is_none() {
                // A record may be durable before it is inserted. The next copy would lack it, so it must be read again.
                let inserted = self.store.replication_log().inserted_position();
                if let Some(count) = range.records.iter().position(|logged| logged.end > inserted) {
                    range.records.truncate(count);
                    range.to = range.records.last().map_or(self.next, |logged| logged.end);
                }
            }

            range.records.iter().try_for_each(|logged| self.take(logged))?;
            self.next = range.to;
            self.store.replication_log().follow_log_from(Some(range.to));

            if range.records.iter().map(|logged| logged.record.bytes().len()).sum::<usize>() < BATCH_BYTES {
                return Ok(());
            }
        }
    }

    fn take(&mut self, Logged { end, record }: &Logged) -> Result<()> {
        let Some(copied) = self.tables.get(&record.table()) else { return Ok(()) };
        let is_wanted = *end > copied.position
            && matches!(record.kind(), RecordKind::Named(_))
            && self.at.is_none_or(|at| record.stamp() <= at)
            && holds_token(&copied.sample.tokens, record.token());
        if is_wanted {
            let before = copied.later.bytes();
            copied.later.insert(record.token(), &record.mutation()?)?;
            self.memtable_bytes = (self.memtable_bytes + copied.later.bytes()).saturating_sub(before);
            self.highest = self.highest.max(record.stamp());
        }

        if self.memtable_bytes >= MEMORY_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        for (table, copied) in self.tables.iter_mut().filter(|(_, copied)| !copied.later.is_empty()) {
            let later = std::mem::take(&mut copied.later);
            load(self.scratch, *table, &mut later.scan(ScanRange::default(), &[Slice::all()], Direction::Forward))?;
        }
        self.memtable_bytes = 0;
        Ok(())
    }

    /// Completes the reference, for the vnodes in which T was reconciled before this call. Returns the vnodes that were
    /// filled meanwhile, of which it may lack mutations.
    pub fn finish(mut self, pace: Pace<'_>) -> Result<BTreeSet<received::Slice>> {
        self.follow(pace)?;
        self.flush()?;
        Ok(self.store.replication_state().adopted_since(self.closed))
    }
}

impl Drop for Reference<'_> {
    fn drop(&mut self) {
        self.store.replication_log().follow_log_from(None);
    }
}

fn load(scratch: &Store, table: TableId, rows: &mut impl Stream<EncodedRow>) -> Result<()> {
    let stamps = (Stamp::default(), Stamp::default());
    let expected = Expected { stamps, density_bytes: 0.0 };
    let files = scratch.loader(table)?.write(rows, &expected)?;
    scratch.load(table, files)
}

struct Paced<'a, S> {
    rows: S,
    pace: Pace<'a>,
    count: u64,
}

impl<S: Stream<EncodedRow>> Stream<EncodedRow> for Paced<'_, S> {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        self.count += 1;
        if self.count.is_multiple_of(FRAGMENTS_PER_PACE) {
            (self.pace)()?;
        }
        self.rows.next()
    }
}
