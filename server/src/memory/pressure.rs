//! Compares the measured memory of the process with its budget, which covers whatever no request has counted.
//!
//! The cache and the memtables may grow to their limits at any time, so they count as if they had. The rest of the
//! budget is the *room* for everything else. The state is static because the memory belongs to the process.
//!
//! **Invariant:** under pressure a node refuses its peers, and never makes them wait. So nodes cannot deadlock. It
//! still takes one large request at a time, so a node that stays under pressure keeps serving.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use trefoil_model::Instant;

use super::{Memory, WRITE_WINDOW_BYTES};
use crate::{allocator, clock};

/// The pause between measurements while less than a quarter of the room is used, and otherwise.
const CALM_INTERVAL: Duration = Duration::from_millis(100);
const BUSY_INTERVAL: Duration = Duration::from_millis(5);

/// The allocator keeps freed large blocks up to this fraction of the budget, which holds a flushed memtable.
const KEPT_DIVISOR: usize = 8;
const KEPT_BYTES_MAX: usize = 2 << 30;

/// Kept blocks that were not needed for this long are released.
const KEPT_PERIOD: Duration = Duration::from_secs(10);

/// While the room is nearly used up, all threads release their freed small blocks this often.
const COLLECTION_INTERVAL: Duration = Duration::from_millis(250);

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The pressure is critical once the budget is exceeded by this fraction.
const CRITICAL_DIVISOR: usize = 16;

/// Under pressure, a queue of writes takes no more once it holds this much. Requests that send in windows fit.
const QUEUED_BYTES_MAX: usize = WRITE_WINDOW_BYTES + (1 << 20);

static PRESSURE: AtomicU8 = AtomicU8::new(Pressure::Normal as u8);
static BUDGET_BYTES: AtomicUsize = AtomicUsize::new(usize::MAX);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pressure {
    Normal,
    Short,
    Critical,
}

/// Whether the process has used up its budget, so that large requests must wait or be refused.
pub(crate) fn is_short() -> bool {
    PRESSURE.load(Ordering::Relaxed) >= Pressure::Short as u8
}

/// Whether memory has grown even so, and the numbers of connections, calls and small requests must be limited too.
pub(crate) fn is_critical() -> bool {
    PRESSURE.load(Ordering::Relaxed) >= Pressure::Critical as u8
}

/// Whether a queue that holds `bytes` of writes must refuse more.
pub(crate) fn closes_queue(bytes: usize) -> bool {
    bytes > QUEUED_BYTES_MAX && is_short()
}

/// The budget of the process; unlimited without a [`Monitor`].
pub(crate) fn budget_bytes() -> usize {
    BUDGET_BYTES.load(Ordering::Relaxed)
}

/// The limits that the measurements are compared with, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) budget: usize,
    /// The limits of the cache and of the memtables together.
    pub(crate) store: usize,
}

impl Plan {
    fn room(&self) -> usize {
        self.budget.saturating_sub(self.store)
    }

    fn pressure(&self, used: usize) -> Pressure {
        match used.saturating_sub(self.room()) {
            0 => Pressure::Normal,
            excess if excess < self.budget / CRITICAL_DIVISOR => Pressure::Short,
            _ => Pressure::Critical,
        }
    }

    /// The limit of the kept blocks. They give way before they could cause pressure.
    fn kept_max(&self, used: usize) -> usize {
        (self.budget / KEPT_DIVISOR).min(KEPT_BYTES_MAX).min(self.room().saturating_sub(used))
    }
}

/// Keeps the thread that measures running, until it is dropped.
pub(crate) struct Monitor {
    _running: mpsc::Sender<()>,
}

impl Monitor {
    /// `store_bytes` returns the present size of the cache and the memtables.
    pub(crate) fn start(
        plan: Plan,
        memory: Arc<Memory>,
        store_bytes: impl Fn() -> usize + Send + 'static,
    ) -> std::io::Result<Monitor> {
        BUDGET_BYTES.store(plan.budget, Ordering::Relaxed);
        let (running, stopped) = mpsc::channel();
        let now = clock::now();
        let mut state = State { plan, memory, unneeded: 0, trim_at: now, collect_at: now, warn_at: now };

        std::thread::Builder::new().name("memory".to_owned()).spawn(move || {
            let mut interval = Duration::ZERO;
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                interval = state.measure(store_bytes());
            }
        })?;
        Ok(Monitor { _running: running })
    }
}

struct State {
    plan: Plan,
    memory: Arc<Memory>,
    /// The least size of the kept blocks in this period.
    unneeded: usize,
    trim_at: Instant,
    collect_at: Instant,
    warn_at: Instant,
}

impl State {
    /// Measures and reacts. Returns the pause until the next measurement.
    fn measure(&mut self, store_bytes: usize) -> Duration {
        let plan = self.plan;
        let kept = allocator::kept_bytes();
        let anonymous = anonymous_bytes().unwrap_or(0);
        let used = anonymous.saturating_sub(kept + store_bytes.min(plan.store));

        let pressure = plan.pressure(used);
        PRESSURE.store(pressure as u8, Ordering::Relaxed);
        self.memory.withhold(pressure != Pressure::Normal);
        if pressure != Pressure::Normal && is_due(&mut self.warn_at, WARNING_INTERVAL) {
            tracing::warn!(
                used_mib = anonymous >> 20,
                budget_mib = plan.budget >> 20,
                "memory is short, so requests wait or are refused; send fewer at once, or raise storage.memory_mib"
            );
        }

        self.unneeded = self.unneeded.min(kept);
        if is_due(&mut self.trim_at, KEPT_PERIOD) {
            self.unneeded = kept - self.unneeded;
            allocator::keep_at_most(self.unneeded);
        }
        allocator::keep_at_most(plan.kept_max(used));
        if used > plan.room() / 8 * 7 && is_due(&mut self.collect_at, COLLECTION_INTERVAL) {
            allocator::collect();
        }

        if used < plan.room() / 4 { CALM_INTERVAL } else { BUSY_INTERVAL }
    }
}

/// Whether `at` has come. If so, it moves to the end of the next interval.
fn is_due(at: &mut Instant, interval: Duration) -> bool {
    let has_come = clock::now() >= *at;
    if has_come {
        *at = clock::after(interval);
    }
    has_come
}

/// The resident memory that no file backs. Only Linux reports it.
fn anonymous_bytes() -> Option<usize> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = text.split(' ').skip(1).map(|number| number.parse::<usize>().ok());
    let resident = pages.next()??;
    let shared = pages.next()??;
    Some(resident.saturating_sub(shared) * allocator::page_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_blocks_give_way_before_the_pressure_rises() {
        let plan = Plan { budget: 512 << 20, store: 148 << 20 };
        let at = |mib: usize| (plan.pressure(mib << 20), plan.kept_max(mib << 20) >> 20);
        assert_eq!([at(20), at(360)], [(Pressure::Normal, 64), (Pressure::Normal, 4)]);
        assert_eq!([at(365), at(396)], [(Pressure::Short, 0), (Pressure::Critical, 0)]);
    }
}
