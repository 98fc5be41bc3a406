//! The node's clocks. No other module reads the time.
//!
//! ```text
//! now()            monotonic: deadlines and timers
//! wall_us()        the node's time: the system clock, without the steps that the node holds (jobs/timekeeping)
//! stamp_us()       the physical part of HLC timestamps: wall_us(), or ahead of it during a catch-up
//! TrustedClock     never ahead of wall_us(): the only time by which anything is removed
//!   .agreed_us()   the time of most nodes: dates what the whole cluster shares, such as repair jobs
//! ```

use std::cell::Cell;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Interval, MissedTickBehavior, Sleep};
use trefoil_model::Instant;
use trefoil_model::catch_up::CatchUp;

/// The environment variable that offsets the wall clock of a process, in milliseconds. Tests have no other way to give
/// two processes on one machine different clocks.
pub(crate) const OFFSET: &str = "TREFOIL_CLOCK_OFFSET_MS";

/// The node's time is the system clock itself while the two differ by no more than this, in microseconds.
pub(crate) const DRIFT_MAX_US: u64 = 100_000;

/// The offset before a node has started in this process.
const UNGUARDED: i64 = i64::MIN;

/// The node's time minus the steady clock.
static NODE_OFFSET_US: AtomicI64 = AtomicI64::new(UNGUARDED);

/// The step of the system clock that the node does not follow; 0 for none.
static HELD_STEP_US: AtomicI64 = AtomicI64::new(0);

/// [`CatchUp::end_us`].
static CATCH_UP_END_US: AtomicI64 = AtomicI64::new(0);

/// The node's time in microseconds since 1970. It is the system clock, unless that has made a step which the node has
/// not accepted. In that case the time continues by the steady clock from the moment of the step.
pub fn wall_us() -> i64 {
    let system_us = system_us();
    let offset_us = NODE_OFFSET_US.load(Relaxed);
    if offset_us == UNGUARDED {
        return system_us;
    }
    let own_us = steady_us().saturating_add(offset_us);
    if own_us.abs_diff(system_us) <= DRIFT_MAX_US { system_us } else { own_us }
}

/// The physical part of HLC timestamps, in microseconds since 1970.
pub(crate) fn stamp_us() -> i64 {
    catch_up().stamp_us(wall_us())
}

/// How timestamps relate to the node's time.
pub(crate) fn catch_up() -> CatchUp {
    CatchUp { end_us: CATCH_UP_END_US.load(Relaxed) }
}

/// Adopts a catch-up if it ends later than the present one; returns whether it does.
pub(crate) fn extend_catch_up(catch_up: CatchUp) -> bool {
    CATCH_UP_END_US.fetch_max(catch_up.end_us, Relaxed) < catch_up.end_us
}

/// Microseconds on a clock that never steps, and that counts the time for which the machine was suspended.
pub(crate) fn steady_us() -> i64 {
    #[cfg(target_os = "linux")]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(not(target_os = "linux"))]
    let time = clock_gettime(ClockId::Monotonic);
    Duration::try_from(time).map_or(0, |time| time.as_micros() as i64)
}

/// The system clock minus the steady clock.
pub(crate) fn system_offset_us() -> i64 {
    // The thread may be preempted between two readings: the quickest of three measurements counts.
    let measure = || {
        let before_us = steady_us();
        let system_us = system_us();
        let after_us = steady_us();
        (after_us - before_us, system_us.saturating_sub(after_us))
    };
    measure().min(measure()).min(measure()).1
}

/// The node's time minus the steady clock, as [`set_offset`] has set it.
pub(crate) fn offset_us() -> i64 {
    NODE_OFFSET_US.load(Relaxed)
}

/// Sets the node's time.
pub(crate) fn set_offset(offset_us: i64) {
    NODE_OFFSET_US.store(offset_us, Relaxed);
}

/// How far the system clock has stepped ahead, while the node does not follow that step.
pub(crate) fn held_step_us() -> Option<i64> {
    Some(HELD_STEP_US.load(Relaxed)).filter(|step_us| *step_us != 0)
}

/// Sets the held step, 0 for none; returns the previous one.
pub(crate) fn hold_step(step_us: i64) -> i64 {
    HELD_STEP_US.swap(step_us, Relaxed)
}

/// A step for messages, such as "7200 s ahead".
pub(crate) fn describe_step(step_us: i64) -> String {
    let seconds = step_us.unsigned_abs().saturating_add(500_000) / 1_000_000;
    format!("{seconds} s {}", if step_us > 0 { "ahead" } else { "back" })
}

/// A node's handle on its [`trefoil_cluster::liveness::TrustedTime`]. The default trusts the node's time.
#[derive(Debug, Clone)]
pub(crate) struct TrustedClock(Arc<Trusted>);

#[derive(Debug)]
struct Trusted {
    offset_us: AtomicI64,
    latest_offset_us: AtomicI64,
    /// `i64::MIN` until it is known.
    agreed_offset_us: AtomicI64,
    step_on_probation_us: AtomicI64,
}

impl Default for TrustedClock {
    fn default() -> TrustedClock {
        TrustedClock(Arc::new(Trusted {
            offset_us: AtomicI64::new(i64::MAX),
            latest_offset_us: AtomicI64::new(i64::MIN),
            agreed_offset_us: AtomicI64::new(i64::MIN),
            step_on_probation_us: AtomicI64::new(0),
        }))
    }
}

impl TrustedClock {
    /// A time that has certainly passed, in microseconds since 1970. For an hour after a restart it can lag by the
    /// length of the outage, so it must not be used to date an event.
    pub(crate) fn now_us(&self) -> i64 {
        wall_us().min(steady_us().saturating_add(self.0.offset_us.load(Relaxed)))
    }

    /// Like `now_us`, in seconds.
    pub(crate) fn now_s(&self) -> i64 {
        self.now_us().div_euclid(1_000_000)
    }

    /// The time from which a retention period is counted: the node's time, unless that is known to be behind.
    pub(crate) fn latest_us(&self) -> i64 {
        wall_us().max(steady_us().saturating_add(self.0.latest_offset_us.load(Relaxed)))
    }

    /// The time that most reachable nodes have reached, so that no single clock can advance it. `None` until this node
    /// has heard from another one, unless it is the only member.
    pub(crate) fn agreed_us(&self) -> Option<i64> {
        let offset_us = self.0.agreed_offset_us.load(Relaxed);
        (offset_us != i64::MIN).then(|| steady_us().saturating_add(offset_us))
    }

    /// Sets the agreed time, as an offset from the steady clock.
    pub(crate) fn publish_agreed(&self, offset_us: i64) {
        self.0.agreed_offset_us.store(offset_us, Relaxed);
    }

    /// Sets the trusted and the latest time, as offsets from the steady clock.
    pub(crate) fn publish(&self, offset_us: i64, latest_offset_us: i64) {
        self.0.offset_us.store(offset_us, Relaxed);
        self.0.latest_offset_us.store(latest_offset_us, Relaxed);
    }

    /// A step that the node has followed only because it lasted, and that is not trusted yet.
    pub(crate) fn step_on_probation_us(&self) -> Option<i64> {
        Some(self.0.step_on_probation_us.load(Relaxed)).filter(|step_us| *step_us != 0)
    }

    /// Sets the step on probation, 0 for none.
    pub(crate) fn set_step_on_probation(&self, step_us: i64) {
        self.0.step_on_probation_us.store(step_us, Relaxed);
    }
}

/// Microseconds since 1970 by the system clock; 0 if the clock is set before 1970.
fn system_us() -> i64 {
    static OFFSET_US: LazyLock<i64> = LazyLock::new(|| {
        let offset_ms = std::env::var(OFFSET).ok().and_then(|text| text.parse::<i64>().ok());
        offset_ms.map_or(0, |offset_ms| offset_ms.saturating_mul(1_000))
    });
    // `SystemTime` reads the clock through libc, where tests can step it.
    let since = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as i64);
    since.saturating_add(*OFFSET_US)
}

thread_local! {
    /// The latest result of [`now`] on this thread.
    static LAST: Cell<Instant> = const { Cell::new(Instant(0)) };
}

/// The current instant on the monotonic clock that drives timers.
pub fn now() -> Instant {
    static ORIGIN: OnceLock<std::time::Instant> = OnceLock::new();
    let origin = *ORIGIN.get_or_init(std::time::Instant::now);
    let now = Instant(origin.elapsed().as_micros() as u64);
    LAST.set(now);
    now
}

/// Reads the clock, to update [`lately`].
pub fn tick() {
    now();
}

/// The instant at which this thread last read the clock. Code that receives a group of operations calls `tick` once,
/// which saves nine clock readings per read.
pub fn lately() -> Instant {
    LAST.get()
}

/// The instant `timeout` from now.
pub fn after(timeout: Duration) -> Instant {
    now().plus_us(u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX))
}

/// The CPU time that the calling thread has used.
pub fn thread_cpu() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Returns a timer whose ticks are aligned with all other such timers of the process, so that an idle thread wakes once
/// for all of them.
pub(crate) fn in_step(period: Duration) -> Interval {
    let first = first_step();
    let passed = first.elapsed().as_nanos() / period.as_nanos();

    let mut ticks = tokio::time::interval_at(first + period * (passed as u32 + 1), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// The pause of a loop that polls. It ends together with the timers of [`in_step`], so it may be up to 75 ms shorter or
/// 25 ms longer than `pause`, unless that is below 200 ms.
pub(crate) fn sleep_about(pause: Duration) -> Sleep {
    const STEP: Duration = Duration::from_millis(100);

    if pause < 2 * STEP {
        return tokio::time::sleep(pause);
    }

    let latest = tokio::time::Instant::now() + pause + STEP / 4;
    let excess_ns = latest.duration_since(first_step()).as_nanos() % STEP.as_nanos();
    tokio::time::sleep_until(latest - Duration::from_nanos(excess_ns as u64))
}

fn first_step() -> tokio::time::Instant {
    static FIRST: OnceLock<tokio::time::Instant> = OnceLock::new();
    *FIRST.get_or_init(tokio::time::Instant::now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_that_begin_at_any_time_end_with_the_common_timers() {
        let mut ticks = in_step(Duration::from_millis(100));
        let tick = ticks.tick().await;

        for pause in [200, 250, 500, 1_000].repeat(5).into_iter().map(Duration::from_millis) {
            tokio::time::sleep(Duration::from_millis(37)).await;
            let end = sleep_about(pause).deadline();
            let paused = end - tokio::time::Instant::now();

            assert_eq!((end - tick).as_nanos() % 100_000_000, 0);
            assert!(paused + Duration::from_millis(75) >= pause && paused <= pause + Duration::from_millis(25));
        }
    }
}
