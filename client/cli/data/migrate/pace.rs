//! Paces the requests to the clusters: the rate limit, the page size, and the pauses before retries.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use trefoil_model::pacing::{RateLimiter, backoff};

use super::options::ScanOptions;
use crate::data::import::load::RETRY_TIME_MAX;

/// The target size of a page, in bytes. Cassandra limits a page only by its number of rows.
pub const PAGE_BYTES: usize = 2 << 20;
/// The number of rows in a table's first pages, while the size of its rows is unknown.
const FIRST_PAGE_ROWS: u32 = 4;
/// The maximum age of a page that may still be written, in seconds. A row may have been deleted since it was read, and
/// its tombstone is certain to stay only for ten minutes.
const PAGE_AGE_MAX_S: i64 = 300;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The wall clock, in seconds since 1970. Unlike the monotonic clock, it runs on while the host is suspended.
pub fn now_s() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// The wall clock, in microseconds since 1970.
pub fn now_us() -> i64 {
    jiff::Timestamp::now().as_microsecond()
}

/// Whether rows must be read again before they are written.
pub fn is_stale(read_s: i64, now_s: i64) -> bool {
    now_s - read_s > PAGE_AGE_MAX_S
}

/// The pace of all reads of one table.
pub struct Pace {
    rate: Option<u32>,
    origin: Instant,
    limiter: RefCell<RateLimiter>,
    page_rows: Cell<u32>,
    page_rows_max: u32,
}

impl Pace {
    /// With a rate, the pages of all readers together hold at most a second's rows.
    pub fn new(options: &ScanOptions) -> Pace {
        let page_rows_max = options.rate.map_or(u32::MAX, |rate| rate / options.parallel).clamp(1, options.page_rows);
        let page_rows = Cell::new(FIRST_PAGE_ROWS.min(page_rows_max));
        Pace { rate: options.rate, origin: Instant::now(), limiter: RefCell::default(), page_rows, page_rows_max }
    }

    /// Waits until the rate allows another read.
    pub async fn wait(&self) {
        let due = || self.origin + Duration::from_micros(self.limiter.borrow().paid_at().0);
        while due() > Instant::now() {
            sleep_until(due()).await;
        }
    }

    /// Counts rows against the rate.
    pub fn charge(&self, rows: usize) {
        if let Some(rate) = self.rate {
            let now = trefoil_model::Instant(self.origin.elapsed().as_micros() as u64);
            self.limiter.borrow_mut().charge(now, rows as u64, rate.into());
        }
    }

    /// The number of rows to request in the next page.
    pub fn page_rows(&self) -> u32 {
        self.page_rows.get()
    }

    /// Adapts the page size to a page that was received. The size shrinks at once, but grows to at most twice the rows
    /// of that page.
    pub fn adapt(&self, rows: usize, bytes: usize) {
        if rows > 0 {
            let fitting = PAGE_BYTES * rows / bytes.max(1);
            let allowed = (2 * rows).max(self.page_rows.get() as usize);
            self.page_rows.set(fitting.min(allowed).clamp(1, self.page_rows_max as usize) as u32);
        }
    }

    /// Halves the page size, after a page has failed or taken too long.
    pub fn shrink(&self) {
        self.page_rows.set(self.page_rows.get().div_ceil(2));
    }
}

/// Growing pauses between the attempts of one request, which also relieve an overloaded cluster.
pub struct Backoff {
    pause: Duration,
    deadline: Instant,
}

impl Backoff {
    /// Starts before the first attempt.
    pub fn start() -> Backoff {
        Backoff { pause: FIRST_PAUSE, deadline: Instant::now() + RETRY_TIME_MAX }
    }

    /// Restarts the retry deadline, because a part of the request has succeeded.
    pub fn extend(&mut self) {
        self.deadline = Instant::now() + RETRY_TIME_MAX;
    }

    /// Pauses, unless it is time to give up. Returns whether to retry.
    pub async fn pause(&mut self) -> bool {
        if Instant::now() >= self.deadline {
            return false;
        }

        sleep(self.pause.mul_f64(rand::random_range(0.5..=1.0))).await;
        self.pause = backoff(self.pause, 1, PAUSE_MAX);
        true
    }
}
