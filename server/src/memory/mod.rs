//! The memory that requests hold on all ports of a node. `docs/overload.md` describes the rules.
//!
//! ```text
//!   total ─┬─ large requests, from their first bytes to their answer
//!          ├─ results (1/2) ─── one connection (1/4): rows being read, and unsent answers
//!          ├─ expansions (1/2)
//!          ├─ serial (1/4)
//!          ├─ changes (1/6)
//!          └─ peers (1/2)
//! ```
//!
//! The parts overlap. They keep one kind of work from taking everything.
//!
//! These are counts of payloads. `pressure` measures the whole process, and withholds most of `total` while that has
//! used up its own budget.

mod account;
mod body;
mod changes;
mod intake;
pub(crate) mod pressure;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use trefoil_cluster::overload::{Budget, Charge, Limit, Refusal};
use trefoil_proto::v1;

use crate::metrics;

pub(crate) use account::{Account, Buffered, Meter, OpenSocket};
pub(crate) use body::count_response;
pub(crate) use changes::{ChangeCharge, ChangeMemory, ChangePool};
pub(crate) use intake::{Busy, Intake};

/// The maximum bytes of expanded writes in flight to the replicas. They must fit the queues of a link and of the log.
pub(crate) const WRITE_WINDOW_BYTES: usize = 8 << 20;

/// How often a task that waits for memory checks again.
pub(crate) const POLL: Duration = Duration::from_millis(10);

/// The number of long statements that are parsed at a time. A syntax tree is many times larger than its text.
const PARSERS_MAX: usize = 2;

/// The number of system table reads and DESCRIBE statements that run at a time.
const SYSTEM_READS_MAX: usize = 8;

/// The number of reads in flight that all change streams share. This is an eighth of the read queue of a replica.
const CHANGE_READS_MAX: usize = 512;

/// The budgets of a node.
pub(crate) struct Memory {
    pub(crate) total: Arc<Budget>,
    results: Arc<Budget>,
    /// The keys and values that IN and batches repeat.
    pub(crate) expansions: Arc<Budget>,
    /// The rows of the conditional writes and serial reads that this node leads.
    pub(crate) serial: Arc<Budget>,
    /// Pages that wait to be sent to other nodes.
    pub(crate) peers: Arc<Budget>,
    /// The mutations that change streams have pulled.
    pub(crate) changes: Arc<ChangePool>,
    pub(crate) change_reads: Arc<Semaphore>,
    /// Held by the expanded statement whose writes are entering the window.
    pub(crate) write_turn: tokio::sync::Mutex<()>,
    pub(crate) write_window: Arc<Semaphore>,
    pub(crate) parsers: Arc<Semaphore>,
    pub(crate) system_reads: Semaphore,
    stalled: Mutex<Stalled>,
    /// The part of `total` that is withheld under pressure, and its size.
    withheld: Mutex<Charge>,
    withheld_bytes: AtomicUsize,
}

/// The connections whose clients have stopped reading or sending.
#[derive(Default)]
struct Stalled {
    connections: usize,
    bytes: usize,
}

impl Memory {
    pub(crate) fn new(bytes_max: usize) -> Arc<Memory> {
        let total = Budget::new(bytes_max);
        Arc::new(Memory {
            results: total.part(2),
            expansions: total.part(2),
            serial: total.part(4),
            peers: total.part(2),
            changes: ChangePool::new(&total),
            change_reads: Arc::new(Semaphore::new(CHANGE_READS_MAX)),
            withheld: Mutex::new(total.charge(0)),
            withheld_bytes: AtomicUsize::new(0),
            total,
            write_turn: tokio::sync::Mutex::new(()),
            write_window: Arc::new(Semaphore::new(WRITE_WINDOW_BYTES)),
            parsers: Arc::new(Semaphore::new(PARSERS_MAX)),
            system_reads: Semaphore::new(SYSTEM_READS_MAX),
            stalled: Mutex::default(),
        })
    }

    /// Counts a large request, if it fits.
    pub(crate) fn admit(&self, bytes: usize) -> Option<Charge> {
        self.fits(bytes).then(|| self.total.charge(bytes))
    }

    /// Whether even a finished result is refused if it is large. This bounds results that no read has announced, such
    /// as a column that is selected many times.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.used() / 3 > self.total.max() / 2
    }

    /// The bytes that requests hold.
    pub(crate) fn used(&self) -> usize {
        self.total.used().saturating_sub(self.withheld_bytes.load(Ordering::Relaxed))
    }

    /// Leaves requests only a quarter of their budget, or all of it again.
    fn withhold(&self, is_short: bool) {
        let bytes = if is_short { self.total.max() / 4 * 3 } else { 0 };
        self.withheld.lock().resize(bytes);
        self.withheld_bytes.store(bytes, Ordering::Relaxed);
    }

    /// A request that fits only into the withheld part runs while hardly anything else does.
    fn fits(&self, bytes: usize) -> bool {
        let max = self.total.max();
        self.total.used().saturating_add(bytes) <= max
            || (self.used() < max / 16 && self.used().saturating_add(bytes) <= max)
    }
}

/// Counts a request that is refused for lack of memory, and returns its error.
pub(crate) fn refusal() -> v1::Error {
    let Refusal { limit, retry_after_us } = Limit::Bytes.into();
    metrics::request_refused(&limit);
    v1::Error::overloaded(&limit.to_string(), Duration::from_micros(retry_after_us))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn under_pressure_a_large_request_runs_alone() {
        let memory = Memory::new(64 << 20);
        memory.withhold(true);
        let first = memory.admit(20 << 20);
        assert!(first.is_some() && memory.admit(1 << 20).is_none());

        memory.withhold(false);
        assert!(memory.admit(20 << 20).is_some());
        assert_eq!(memory.used(), 20 << 20);
    }
}
