//! Request counters and the retry budget.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::attempt::Request;
use crate::{Class, Error};

/// The names of the kinds of request.
const CALLS: [&str; 5] = ["GET", "HEAD", "PUT", "LIST", "DELETE"];

/// The counters of one kind of request, since the client was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Asked {
    /// The number of attempts.
    pub requests: u64,
    /// The attempts that failed. A missing object or a conflict does not count as a failure.
    pub failures: u64,
    /// The attempts that were retries.
    pub retries: u64,
    /// The object bytes that were uploaded by PUT or downloaded by GET.
    pub bytes: u64,
}

/// The request counters of a client.
#[derive(Debug, Default)]
pub struct Traffic {
    counts: [Counts; CALLS.len()],
}

#[derive(Debug, Default)]
struct Counts {
    requests: AtomicU64,
    failures: AtomicU64,
    retries: AtomicU64,
    bytes: AtomicU64,
}

/// The sum over all clients. A node opens further ones for restores, drills and other jobs.
static OF_PROCESS: LazyLock<Traffic> = LazyLock::new(Traffic::default);

impl Traffic {
    /// The counters of all clients that this process has had.
    pub fn of_process() -> &'static Traffic {
        &OF_PROCESS
    }

    /// The name and the counters of each kind of request.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, Asked)> {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        CALLS.into_iter().zip(&self.counts).map(move |(call, Counts { requests, failures, retries, bytes })| {
            let requests = read(requests);
            let failures = read(failures);
            (call, Asked { requests, failures, retries: read(retries), bytes: read(bytes) })
        })
    }

    /// The counters that a request of this kind adds to: the client's and those of the process.
    fn of(&self, call: &str) -> impl Iterator<Item = &Counts> {
        let at = CALLS.iter().position(|known| *known == call);
        at.into_iter().flat_map(|at| [&self.counts[at], &Traffic::of_process().counts[at]])
    }

    /// Counts transferred bytes whose number was not known when the request was made.
    pub(super) fn add_bytes(&self, call: &str, bytes: u64) {
        for counts in self.of(call) {
            counts.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Counts an attempt. `attempt` is 0 for the first attempt of a request.
    pub(super) fn record_attempt(&self, ask: Request<'_>, attempt: u32, failed: Option<&Error>) {
        let add = |count: &AtomicU64, number: u64| {
            count.fetch_add(number, Ordering::Relaxed);
        };

        for counts in self.of(ask.call) {
            add(&counts.requests, 1);
            add(&counts.retries, u64::from(attempt > 0));
            match failed.map(|error| error.class) {
                None => add(&counts.bytes, ask.bytes),
                Some(Class::NotFound | Class::Conflict) => {}
                Some(Class::Retry | Class::Denied | Class::Damaged | Class::Invalid) => add(&counts.failures, 1),
            }
        }
    }
}

/// The capacity of the retry budget. It is raised to the number of concurrent requests if that is larger.
const BURST: f64 = 20.0;

/// The retries that each request adds to the budget.
const PER_REQUEST: f64 = 0.2;

/// The retry budget that all requests of a client share. It keeps retries from multiplying the load on a store that is
/// already failing.
pub(super) struct Budget {
    left: Mutex<f64>,
    burst: f64,
}

impl Budget {
    pub(super) fn full(requests_at_once: usize) -> Budget {
        let burst = BURST.max(requests_at_once as f64);
        Budget { left: Mutex::new(burst), burst }
    }

    /// Credits the budget for the first attempt of a request.
    pub(super) fn earn(&self) {
        let mut left = self.left.lock();
        *left = (*left + PER_REQUEST).min(self.burst);
    }

    /// Takes one retry from the budget. Returns false if none is left.
    pub(super) fn spend(&self) -> bool {
        let mut left = self.left.lock();
        let may = *left >= 1.0;
        *left -= f64::from(u8::from(may));
        may
    }
}
