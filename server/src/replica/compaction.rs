//! The compaction threads, and their rate limit.
//!
//! ```text
//! small backlog     one thread, at the configured rate
//! growing backlog   more threads, at a rate that would clear it within a minute; at most four times the configured one
//! ```
//!
//! One more thread works only while a backlog is urgent, so that long compactions cannot hold up the writes to a table.
//!
//! Compactions also yield to requests: less as the backlog grows, and not at all once it raises the rate or is urgent.
//!
//! A compaction reports here as it reads. It is delayed if it exceeds the rate, and cancelled when the node stops. A
//! stopped compaction has no effect.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use trefoil_model::pacing::RateLimiter;
use trefoil_model::{Error, Instant, TableId};
use trefoil_storage::compaction::{Pace, Proceed};
use trefoil_storage::store::{Backpressure, Store};

use super::background::{AFTER_FAILURE, Background, IDLE, WakeOn};
use crate::clock::{self, TrustedClock};
use crate::disk_space::DiskSpace;
use crate::foreground::Foreground;
use crate::priority::{Behind, step_back};

/// The rate rises until the backlog would be read within this many seconds.
const BACKLOG_TARGET_S: u64 = 60;

/// The rate rises to at most this multiple of the configured rate.
const RATE_FACTOR_MAX: u64 = 4;

/// One more thread works for each this many seconds of backlog at the configured rate.
const SECONDS_PER_THREAD: u64 = 10;

/// Unused rate can be saved up for this long, in microseconds.
const SAVED_US: u64 = 1_000_000;

/// The shortest interval between two computations of the backlog, in microseconds. Each one visits all files of all
/// tables.
const BACKLOG_REFRESH_US: u64 = 1_000_000;

/// A throttled thread notices a new rate within this time.
const RATE_CHECK: Duration = Duration::from_secs(1);

thread_local! {
    /// When this thread last resumed its work.
    static RESUMED: Cell<Instant> = const { Cell::new(Instant(0)) };
}

/// How many threads compact, and how fast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionSettings {
    /// The maximum number of threads.
    pub threads: usize,
    /// The bytes per second that all threads together read, unless the backlog is large.
    pub bytes_per_s: u64,
}

/// The state that the compaction threads share.
pub(super) struct Pool {
    threads: usize,
    bytes_per_s: AtomicU64,
    store: Arc<Store>,
    /// Expiry destroys values, so it uses the trusted time.
    trusted: TrustedClock,
    background: Background,
    pub(super) backpressure: Backpressure,
    pub(super) foreground: OnceLock<Arc<Foreground>>,
    state: Mutex<State>,
    /// The tables for which a major compaction was requested.
    requested: Mutex<VecDeque<TableId>>,
}

#[derive(Default)]
struct State {
    limiter: RateLimiter,
    backlog_bytes: u64,
    looked_at_us: Option<u64>,
}

impl Pool {
    pub(super) fn new(settings: CompactionSettings, store: Arc<Store>, trusted: TrustedClock) -> Arc<Pool> {
        let state = Mutex::default();
        let requested = Mutex::default();
        let background = Background::default();
        let backpressure = Backpressure::default();
        let threads = settings.threads;
        let bytes_per_s = AtomicU64::new(settings.bytes_per_s);
        let foreground = OnceLock::new();
        Arc::new(Pool { threads, bytes_per_s, store, trusted, background, backpressure, foreground, state, requested })
    }

    pub(super) fn start(self: &Arc<Pool>) -> std::io::Result<Vec<JoinHandle<()>>> {
        let thread = |number: usize| {
            let pool = self.clone();
            std::thread::Builder::new().name("compaction".to_owned()).spawn(move || pool.run(number))
        };
        (0..=self.threads).map(thread).collect()
    }

    /// Requests a major compaction of a table, by whichever thread is free first.
    pub(super) fn request(&self, table: TableId) {
        let mut requested = self.requested.lock();
        if !requested.contains(&table) {
            requested.push_back(table);
        }
        drop(requested);
        self.background.wake();
    }

    pub(super) fn close(&self) {
        self.background.close();
    }

    fn run(&self, number: usize) {
        step_back(Behind::Long);
        let mut pause = (IDLE, WakeOn::Calls);
        while self.background.wait(pause.0, pause.1) {
            pause = match self.work(number) {
                Ok(()) | Err(Error::Stopped) => (IDLE, WakeOn::Calls),
                Err(error) => {
                    tracing::error!(%error, "a compaction failed; others continue, and only automatic ones are retried");
                    (AFTER_FAILURE, WakeOn::Nothing)
                }
            };
        }
    }

    fn work(&self, number: usize) -> Result<(), Error> {
        while !self.background.is_closed() {
            // The flush thread does this too, but a flush can take long.
            if self.backpressure.is_urgent() {
                self.backpressure.update(&self.store, self.trusted.now_s());
            }

            let requested = self.requested.lock().pop_front_if(|_| number < self.threads);
            if let Some(table) = requested {
                match self.store.merger().compact_table(table, self.trusted.now_s(), self) {
                    // The table was dropped or truncated while the request waited.
                    Err(Error::UnknownTable { .. }) => {}
                    compacted => compacted?,
                }
            } else if !self.is_wanted(number) || !self.store.compactor().compact_next(self.trusted.now_s(), self)? {
                break;
            }
        }
        Ok(())
    }

    /// Changes the rate, and cancels the debt run up at the old one, which large rows can push to minutes.
    pub(super) fn set_rate(&self, bytes_per_s: u64) {
        if self.bytes_per_s.swap(bytes_per_s, Ordering::Relaxed) != bytes_per_s {
            self.state.lock().limiter = RateLimiter::default();
        }
    }

    fn rate(&self) -> u64 {
        self.bytes_per_s.load(Ordering::Relaxed)
    }

    /// Whether the backlog justifies running the thread with this number.
    fn is_wanted(&self, number: usize) -> bool {
        let of_others = self.rate().saturating_mul(SECONDS_PER_THREAD).saturating_mul(number as u64);
        number == 0 || self.backpressure.is_urgent() || (number < self.threads && self.backlog_bytes() > of_others)
    }

    fn backlog_bytes(&self) -> u64 {
        let now_us = clock::now().0;
        let mut state = self.state.lock();
        if state.looked_at_us.is_none_or(|looked_at_us| now_us >= looked_at_us + BACKLOG_REFRESH_US) {
            state.looked_at_us = Some(now_us);
            // Other threads use the previous value meanwhile.
            drop(state);
            let backlog_bytes = self.store.compaction_monitor().compaction_backlog_bytes(self.trusted.now_s());
            state = self.state.lock();
            state.backlog_bytes = backlog_bytes;
        }
        state.backlog_bytes
    }

    /// The minimum fraction of its time that a compaction works, however much requests are delayed.
    fn share_min(&self) -> f64 {
        if self.backpressure.is_urgent() {
            return 1.0;
        }
        self.backlog_bytes() as f64 / self.rate().max(1).saturating_mul(BACKLOG_TARGET_S) as f64
    }

    /// Pauses for requests, in proportion to this thread's work since it resumed.
    fn give_way(&self) {
        let Some(foreground) = self.foreground.get() else { return };
        let elapsed_us = clock::now().since_us(RESUMED.get());
        let was_idle = Duration::from_micros(elapsed_us) >= IDLE;
        let pause = foreground.pause_after(if was_idle { 0 } else { elapsed_us }, self.share_min());
        if !pause.is_zero() {
            self.background.wait(pause, WakeOn::Nothing);
        }
    }

    /// Charges `bytes` to the rate limiter. Returns the time at which they are paid off, in microseconds.
    fn charge(&self, bytes: u64) -> u64 {
        let configured = self.rate().max(1);
        let bytes_per_s =
            (self.backlog_bytes() / BACKLOG_TARGET_S).clamp(configured, configured.saturating_mul(RATE_FACTOR_MAX));
        let mut state = self.state.lock();
        state.limiter.charge(Instant(clock::now().0.saturating_sub(SAVED_US)), bytes, bytes_per_s);
        state.limiter.paid_at().0
    }

    fn wait_for_rate(&self, even_at_us: u64) {
        loop {
            let due_us = even_at_us.min(self.state.lock().limiter.paid_at().0);
            let left = Duration::from_micros(due_us.saturating_sub(clock::now().0));
            if left.is_zero() || !self.background.wait(left.min(RATE_CHECK), WakeOn::Nothing) {
                return;
            }
        }
    }
}

impl Pace for Pool {
    fn spend(&self, bytes: u64) -> Proceed {
        if bytes > 0 {
            let even_at_us = self.charge(bytes);
            self.give_way();
            self.wait_for_rate(even_at_us);
            RESUMED.set(clock::now());
        }
        if self.background.is_closed() { Proceed::Stop } else { Proceed::On }
    }

    fn free_bytes(&self) -> u64 {
        DiskSpace::of(self.store.directory()).map_or(u64::MAX, |space| space.free_bytes)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::replica::empty_store::store;

    fn pool(bytes_per_s: u64) -> Arc<Pool> {
        Pool::new(CompactionSettings { threads: 2, bytes_per_s }, store(), TrustedClock::default())
    }

    #[test]
    fn what_is_read_is_charged_to_the_rate_and_a_backlog_raises_it() {
        let pool = pool(1 << 20);
        let begin = clock::now().0;
        // A second of what came before may be free, the next four are not.
        let even = pool.charge(5 << 20);
        assert!((4_000_000..=5_100_000).contains(&(even - begin)), "{}", even - begin);
        pool.state.lock().backlog_bytes = 180 << 20;
        pool.state.lock().looked_at_us = Some(u64::MAX - BACKLOG_REFRESH_US);
        let faster = pool.charge(3 << 20);
        assert_eq!(faster - even, 1_000_000, "three MiB a second are asked by what waits");
        assert!(pool.is_wanted(0) && pool.is_wanted(1) && !pool.is_wanted(60));
        pool.state.lock().backlog_bytes = 6_000 << 20;
        assert_eq!(pool.charge(4 << 20) - faster, 1_000_000, "four times the rate are the most");
    }

    #[test]
    fn a_backlog_raises_the_floor_until_compaction_no_longer_yields() {
        let pool = pool(1 << 20);
        pool.state.lock().looked_at_us = Some(u64::MAX - BACKLOG_REFRESH_US);
        for (backlog_mib, share_min) in [(0, 0.0), (30, 0.5), (60, 1.0)] {
            pool.state.lock().backlog_bytes = backlog_mib << 20;
            assert_eq!(pool.share_min(), share_min);
        }
    }

    #[test]
    fn a_new_rate_releases_a_thread_that_waits() {
        let (pool, (sender, released)) = (pool(1), std::sync::mpsc::channel());
        std::thread::scope(|scope| {
            scope.spawn(|| sender.send(pool.spend(1_000_000)).unwrap());
            while pool.state.lock().limiter.paid_at().0 == 0 {
                std::thread::yield_now();
            }
            pool.set_rate(1 << 20);
            let outcome = released.recv_timeout(Duration::from_secs(60));
            pool.close();
            assert_eq!(outcome, Ok(Proceed::On));
        });
    }

    #[test]
    fn one_that_waits_is_stopped_at_once() {
        let pool = pool(1);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| pool.spend(1_000_000));
            pool.close();
            assert_eq!(waiting.join().unwrap(), Proceed::Stop);
        });
        assert_eq!(pool.spend(0), Proceed::Stop);
    }
}
