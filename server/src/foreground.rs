//! Requests come first: work that nobody waits for rests the longer, the busier the lanes are.
//!
//! ```text
//!   lanes idle for three quarters of their time, or more: no rest        never idle: a rest four times as long as the work
//! ```
//!
//! Whoever loads, uploads or hands out much asks here again and again. What is on its way from or to a bucket goes on meanwhile, so that where
//! the bucket sets the pace nothing is lost by a rest.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use trefoil::model::Instant;

use crate::clock;

/// So many times as long as the work is the rest where the lanes are never idle.
const REST: f64 = 4.0;

/// Lanes that are at work for no more than this share of their time lack nothing.
const IDLE: f64 = 0.25;

/// The longest rest, so that whoever is to stop stops soon.
const REST_MAX: Duration = Duration::from_millis(250);

/// Work is taken together up to this, in microseconds: a shorter rest is hardly one.
const TURN_US: u64 = 2_000;

/// How busy the lanes are is looked at over so long, in microseconds.
const LOOK_US: u64 = 100_000;

/// What was over longer ago than this says nothing of now.
const STALE_US: u64 = 10 * LOOK_US;

/// The lanes of a node, as whoever gives way to them sees them.
pub struct Foreground {
    lanes: Vec<Handle>,
    seen: Mutex<Seen>,
    /// The time of the steps since the last rest, in microseconds.
    unrested_us: Mutex<u64>,
}

/// What was seen of the lanes.
struct Seen {
    at: Instant,
    /// The time that all of them together had been at work by then.
    busy: Duration,
    /// The share of the time before that they were.
    share: f64,
}

impl Foreground {
    /// Lanes by their runtimes, of one thread each.
    pub fn new(lanes: Vec<Handle>) -> Foreground {
        let seen = Mutex::new(Seen { at: clock::now(), busy: Duration::ZERO, share: 0.0 });
        Foreground { lanes, seen, unrested_us: Mutex::new(0) }
    }

    /// Blocks for as long as somebody should rest who has worked since `since`, which is now afterwards.
    pub fn give_way(&self, since: &mut Instant) {
        let worked_us = clock::now().since_us(*since);
        if worked_us < TURN_US {
            return;
        }
        std::thread::sleep(rest(Duration::from_micros(worked_us), self.share()));
        *since = clock::now();
    }

    /// A function that gives way whenever long work, which starts now, calls it.
    pub(crate) fn throttle(&self) -> impl Fn() {
        let since = Mutex::new(clock::now());
        move || self.give_way(&mut since.lock())
    }

    /// Runs one blocking step of background work, and then rests. Short steps of all callers add up until they are
    /// worth a rest.
    pub(crate) fn step<T>(&self, work: impl FnOnce() -> T) -> T {
        let began = clock::now();
        let result = work();
        if let Some(worked) = self.add_work(clock::now().since_us(began)) {
            std::thread::sleep(rest(worked, self.share()));
        }
        result
    }

    /// Counts a step, and returns the work for which its caller must rest.
    fn add_work(&self, worked_us: u64) -> Option<Duration> {
        let mut unrested_us = self.unrested_us.lock();
        *unrested_us += worked_us;
        (*unrested_us >= TURN_US).then(|| Duration::from_micros(std::mem::take(&mut *unrested_us)))
    }

    /// Whether [`Foreground::give_way`] would rest now.
    pub(crate) fn is_busy(&self) -> bool {
        self.share() > IDLE
    }

    /// The share of their time that the lanes were at work lately.
    fn share(&self) -> f64 {
        let now = clock::now();
        let mut seen = self.seen.lock();
        let since_us = now.since_us(seen.at);
        if since_us >= LOOK_US {
            let busy: Duration = self.lanes.iter().map(|lane| lane.metrics().worker_total_busy_duration(0)).sum();
            let whole = Duration::from_micros(since_us).mul_f64(self.lanes.len().max(1) as f64);
            let share = busy.saturating_sub(seen.busy).as_secs_f64() / whole.as_secs_f64();
            let share = if since_us > STALE_US { 0.0 } else { share.min(1.0) };
            *seen = Seen { at: now, busy, share };
        }
        seen.share
    }
}

/// How long a rest is after so much work, beside lanes that are at work for this share of their time.
fn rest(worked: Duration, share: f64) -> Duration {
    worked.mul_f64(REST * (share - IDLE).max(0.0) / (1.0 - IDLE)).min(REST_MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::runtime::ThreadRuntime;

    #[test]
    fn the_busier_the_lanes_the_longer_the_rest() {
        let worked = Duration::from_millis(10);
        let rests = [0.0, 0.25, 0.625, 1.0].map(|share| rest(worked, share).as_millis());
        assert_eq!(rests, [0, 0, 20, 40]);
        assert_eq!(rest(Duration::from_secs(9), 1.0), REST_MAX);
    }

    #[test]
    fn short_steps_add_up_to_rests() {
        let foreground = Foreground::new(Vec::new());
        let rested: Vec<Duration> = (0..100).filter_map(|_| foreground.add_work(TURN_US / 4)).collect();
        assert_eq!(rested, [Duration::from_micros(TURN_US); 25]);
    }

    #[test]
    fn a_lane_is_seen_to_be_busy_and_idle() {
        let lane = ThreadRuntime::start_lane(0).unwrap();
        let foreground = Foreground::new(vec![lane.handle().clone()]);
        let stops = Arc::new(AtomicBool::new(false));
        let stop = stops.clone();
        lane.handle().spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                let turn = clock::after(Duration::from_millis(1));
                while clock::now() < turn {}
                tokio::task::yield_now().await;
            }
        });
        let until = |is_so: fn(f64) -> bool| {
            let give_up = clock::after(Duration::from_secs(30));
            while !is_so(foreground.share()) {
                assert!(clock::now() < give_up, "{}", foreground.share());
                std::thread::yield_now();
            }
        };
        until(|share| share > 0.5);
        stops.store(true, Ordering::Relaxed);
        until(|share| share < 0.1);
    }
}
