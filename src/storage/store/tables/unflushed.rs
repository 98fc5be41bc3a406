//! Totals and rankings of the tables' memtables, so that neither a write nor a flush visits all tables.
//!
//! **Invariant:** a table updates its [`Account`] before it releases its insert lock, and so before the log's inserted
//! position passes the record. A thread that reads that position and then [`Unflushed::begin`] misses no unflushed
//! record.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use trefoil_model::TableId;

use crate::commitlog::Position;
use crate::store::steps;

/// Sizes are ranked by this many bits after their highest, so to within an eighth, and few writes change a rank.
const SIZE_BITS: u32 = 3;

/// The memtables of all tables, including dropped ones whose data still exists.
#[derive(Debug, Default)]
pub(in crate::store) struct Unflushed {
    bytes: AtomicU64,
    /// No other lock is taken while this is held.
    ranks: Mutex<Ranks>,
}

/// The tables that have unflushed records.
#[derive(Debug, Default)]
struct Ranks {
    by_begin: BTreeSet<(Position, TableId)>,
    by_size: BTreeSet<(u64, TableId)>,
    with_frozen: BTreeSet<TableId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Rank {
    begin: Position,
    size: u64,
    has_frozen: bool,
}

/// One table's part of [`Unflushed`]. Dropping it removes that part.
#[derive(Debug)]
pub(in crate::store) struct Account {
    all: Arc<Unflushed>,
    table: TableId,
    bytes: u64,
    rank: Option<Rank>,
}

impl Unflushed {
    pub(in crate::store) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The log position before which no table other than `except` has an unflushed record; `None` if none has any.
    pub(in crate::store) fn begin(&self, except: Option<TableId>) -> Option<Position> {
        self.ranks.lock().by_begin.iter().find(|(_, table)| Some(*table) != except).map(|(begin, _)| *begin)
    }

    /// The first table in the order of flushing that `find` accepts: those with a frozen memtable, then the oldest if
    /// `log_is_long`, else the largest. `find` must take no lock.
    pub(in crate::store) fn next<T>(&self, log_is_long: bool, find: impl FnMut(TableId) -> Option<T>) -> Option<T> {
        let ranks = self.ranks.lock();
        let oldest = ranks.by_begin.iter().map(|(_, table)| table).take_while(|_| log_is_long);
        let largest = ranks.by_size.iter().rev().map(|(_, table)| table);
        ranks.with_frozen.iter().chain(oldest).chain(largest).copied().inspect(|_| steps::count(1)).find_map(find)
    }
}

impl Account {
    pub(in crate::store) fn new(all: Arc<Unflushed>, table: TableId) -> Account {
        Account { all, table, bytes: 0, rank: None }
    }

    /// Sets the size of the table's memtables, and the log position at which their records begin.
    pub(in crate::store) fn update(&mut self, bytes: u64, begin: Option<Position>, has_frozen: bool) {
        if bytes != self.bytes {
            self.all.bytes.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }

        let ignored_bits = bytes.checked_ilog2().unwrap_or(0).saturating_sub(SIZE_BITS);
        let rank = begin.map(|begin| Rank { begin, size: (bytes >> ignored_bits) << ignored_bits, has_frozen });
        if rank == self.rank {
            return;
        }

        let mut ranks = self.all.ranks.lock();
        if let Some(old) = self.rank {
            ranks.by_begin.remove(&(old.begin, self.table));
            ranks.by_size.remove(&(old.size, self.table));
            ranks.with_frozen.remove(&self.table);
        }
        if let Some(new) = rank {
            ranks.by_begin.insert((new.begin, self.table));
            ranks.by_size.insert((new.size, self.table));
            ranks.with_frozen.extend(new.has_frozen.then_some(self.table));
        }
        self.rank = rank;
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.update(0, None, false);
    }
}
