//! Paces a load: decides when each operation begins.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::task::coop::unconstrained;

use super::rate::Schedule;

/// The minimum sleep of the thread that releases operations. The runtime's clock ticks in milliseconds, which is too
/// coarse for latencies; a thread can sleep for less.
const STEP: Duration = Duration::from_micros(250);

/// An operation of an open loop that is later than this is shed.
const LAG_MAX: Duration = Duration::from_secs(1);

/// A backlog of more operations than this is large: at the end of an open loop it is shed.
const LARGE_BACKLOG: u64 = 1_024;

/// The step while the backlog is large. No worker waits then, and wake-ups take CPU time from the measurement.
const BACKLOG_STEP: Duration = Duration::from_millis(2);

/// How the operations of a load are paced.
#[derive(Debug, Clone)]
pub enum Pace {
    /// A closed loop of this duration: each operation begins when the previous one has ended.
    Closed(Duration),
    /// An open loop: operations begin on a schedule.
    Open(Schedule),
    /// A closed loop of this many operations.
    Counted(u64),
}

impl Pace {
    /// For how long operations begin, if that is limited.
    pub fn duration(&self) -> Option<Duration> {
        match self {
            Pace::Closed(duration) => Some(*duration),
            Pace::Open(schedule) => Some(schedule.duration),
            Pace::Counted(_) => None,
        }
    }

    /// The schedule of an open loop.
    pub fn schedule(&self) -> Option<&Schedule> {
        if let Pace::Open(schedule) = self { Some(schedule) } else { None }
    }

    /// Starts the clock.
    pub fn start(self, started: Instant) -> Clock {
        let clock = Clock::new(self, started);
        if let Pace::Open(schedule) = &clock.pace {
            let schedule = schedule.clone();
            let due = clock.due.clone();
            std::thread::spawn(move || release(started, &schedule, &due));
        }
        clock
    }
}

/// Adds a permit for each operation when it becomes due. It runs on its own thread.
fn release(started: Instant, schedule: &Schedule, due: &Semaphore) {
    let mut released = 0;
    while released < schedule.operations && !due.is_closed() {
        let reached = (schedule.operations_after(started.elapsed()) + 1).clamp(released, schedule.operations);
        due.add_permits((reached - released) as usize);
        released = reached;

        let next = schedule.offset(reached).saturating_sub(started.elapsed());
        let step = if due.available_permits() > LARGE_BACKLOG as usize { BACKLOG_STEP } else { STEP };
        std::thread::sleep(next.max(step));
    }
}

/// Decides when the next operation begins. It is shared by the workers of one thread.
#[derive(Debug)]
pub struct Clock {
    pub pace: Pace,
    /// When the clock was started.
    pub started: Instant,
    /// One permit per operation that is due; closed when no more are to begin.
    due: Arc<Semaphore>,
    next: Cell<u64>,
    /// The number of operations skipped as too late since the last [`Clock::take_skipped`].
    skipped: Cell<u64>,
    /// The number of operations that were due at [`Clock::stop`].
    due_at_stop: Cell<Option<u64>>,
}

impl Drop for Clock {
    fn drop(&mut self) {
        self.due.close();
    }
}

impl Clock {
    fn new(pace: Pace, started: Instant) -> Clock {
        let due = Arc::new(Semaphore::new(0));
        Clock { pace, started, due, next: Cell::new(0), skipped: Cell::new(0), due_at_stop: Cell::new(None) }
    }

    /// Waits until the next operation is due. Returns its number and scheduled start, or `None` when there are no more.
    pub async fn next(&self) -> Option<(u64, Instant)> {
        match &self.pace {
            Pace::Closed(duration) if self.started.elapsed() >= *duration => None,
            Pace::Counted(operations) if self.next.get() >= *operations => None,
            Pace::Closed(_) | Pace::Counted(_) => Some((self.next.replace(self.next.get() + 1), Instant::now())),
            Pace::Open(schedule) => {
                // All workers share one task; with a cooperative budget most of them would be polled in vain.
                unconstrained(self.due.acquire()).await.ok()?.forget();
                let number = self.skip_late(schedule, self.started.elapsed())?;
                Some((number, self.started + schedule.offset(number)))
            }
        }
    }

    /// The number of the next operation of an open loop that is not too late, for a worker that has taken a permit.
    fn skip_late(&self, schedule: &Schedule, elapsed: Duration) -> Option<u64> {
        let in_time = schedule.operations_after(elapsed.saturating_sub(LAG_MAX));
        let late = in_time.saturating_sub(self.next.get());
        let skipped = self.due.forget_permits(late as usize) as u64;
        self.skipped.set(self.skipped.get() + skipped);

        let number = self.next.get() + skipped;
        self.next.set(number + 1);

        let backlog = schedule.operations.saturating_sub(number + 1);
        if backlog == 0 || (elapsed >= schedule.duration && backlog > LARGE_BACKLOG) {
            self.due.close();
        }
        (in_time < schedule.operations).then_some(number)
    }

    /// Returns the number of operations that were skipped since the last call.
    pub fn take_skipped(&self) -> u64 {
        self.skipped.take()
    }

    /// Ends an open loop early.
    pub fn stop(&self) {
        self.due_at_stop.set(Some(self.next.get() + self.due.available_permits() as u64));
        self.due.close();
    }

    /// The number of operations that an open loop should have begun by its end.
    pub fn operations_due(&self) -> Option<u64> {
        self.pace.schedule().map(|schedule| self.due_at_stop.get().unwrap_or(schedule.operations))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::testing::bench::rate::Rate;

    fn constant(rate: u32, duration: Duration) -> Pace {
        Pace::Open(Schedule::new(&Rate::constant(rate), 1.0, duration))
    }

    #[tokio::test]
    async fn the_time_of_an_operation_runs_from_when_it_should_have_begun() {
        let clock = constant(1_000, Duration::from_millis(20)).start(Instant::now());
        let mut intended = Vec::new();
        while let Some((number, begin)) = clock.next().await {
            assert!(Instant::now() >= begin, "operation {number} began before its time");
            intended.push(begin - clock.started);
        }
        let expected: Vec<Duration> = (0..20).map(Duration::from_millis).collect();
        assert_eq!(intended, expected);
    }

    /// An open loop of 10,000 operations per second for ten seconds, with `due` of them released.
    fn open_loop(due: usize) -> Clock {
        let clock = Clock::new(constant(10_000, Duration::from_secs(10)), Instant::now());
        clock.due.add_permits(due);
        clock
    }

    /// What a worker gets at `elapsed_ms`.
    fn take(clock: &Clock, elapsed_ms: u64) -> Option<u64> {
        clock.due.try_acquire().ok()?.forget();
        clock.skip_late(clock.pace.schedule()?, Duration::from_millis(elapsed_ms))
    }

    #[test]
    fn operations_more_than_a_second_late_are_skipped() {
        let clock = open_loop(50_000);
        assert_eq!([900, 1_000, 5_000, 5_000].map(|ms| take(&clock, ms)), [0, 1, 40_000, 40_001].map(Some));
        assert_eq!(clock.due.available_permits(), 50_000 - 40_002, "skipped operations are no longer due");
        assert_eq!([clock.take_skipped(), clock.take_skipped()], [39_998, 0]);
        clock.stop();
        assert_eq!((take(&clock, 5_000), clock.operations_due()), (None, Some(50_000)));
    }

    #[test]
    fn only_a_small_backlog_begins_after_the_end() {
        let begun_at = |elapsed_ms, next: u64| {
            let clock = open_loop(100_000 - next as usize);
            clock.next.set(next);
            std::iter::from_fn(|| take(&clock, elapsed_ms)).count()
        };
        assert_eq!([begun_at(10_001, 99_900), begun_at(10_001, 50_000), begun_at(12_000, 99_900)], [100, 1, 0]);
    }

    #[tokio::test]
    async fn a_counted_pace_ends() {
        let clock = Pace::Counted(3).start(Instant::now());
        let mut numbers = Vec::new();
        while let Some((number, _)) = clock.next().await {
            numbers.push(number);
        }
        assert_eq!(numbers, [0, 1, 2]);
    }
}
