//! An open loop: operations begin by the clock, whether or not those before them have ended, and are timed from when they
//! should have begun. It shows what callers wait for below the limit; a closed loop hides a stall behind one operation.
//!
//! The loop shares its processors with what it measures, so it must cost no more than a closed one: or half of what that has reached
//! is more than half load. Hence no thread for the clock, no task for each operation, and nothing kept of one but its count. There are as
//! many callers as operations were ever under way, and the one that ended last begins the next.

use std::future::Future;
#[cfg(target_os = "linux")]
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
#[cfg(target_os = "linux")]
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime};
#[cfg(target_os = "linux")]
use tokio::io::unix::AsyncFd;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::load::{Load, Reading, locked};
use crate::Result;

/// How often what is due begins.
const STEP: Duration = Duration::from_micros(100);

/// So many operations begin at once, at most, before what they have begun is sent. When this process has stood still, all that is late would
/// otherwise be one burst, as it is from no number of callers.
const TOGETHER: usize = 32;

/// How a loop is run.
#[derive(Debug, Clone)]
pub struct PacePlan {
    /// Operations that begin each second.
    pub per_second: f64,
    /// Time in which nothing is counted.
    pub warm_up: Duration,
    /// Time in which operations are counted.
    pub window: Duration,
    /// The processes of the cluster.
    pub nodes: Vec<u32>,
}

impl Load {
    /// Lets operations begin at a rate for a round, and answers the latencies of this round alone.
    pub async fn paced_round<F, T>(
        &mut self,
        plan: &PacePlan,
        numbers: &Arc<AtomicU64>,
        operation: F,
    ) -> Result<Histogram<u64>>
    where
        F: Fn(u64) -> T + Clone + Send + 'static,
        T: Future<Output = Result<()>> + Send + 'static,
    {
        let round = Arc::new(Round {
            plan: plan.clone(),
            started: Instant::now(),
            numbers: numbers.clone(),
            done: AtomicU64::new(0),
            idle: Mutex::new(Some(Vec::new())),
            latency_us: Mutex::new(Histogram::new_from(&self.latency_us)),
        });
        let counting = async {
            tokio::time::sleep(plan.warm_up).await;
            let before = Reading::take(&round.done, &plan.nodes)?;
            tokio::time::sleep(plan.window).await;
            Ok((before, Reading::take(&round.done, &plan.nodes)?))
        };
        let ((), (before, after)) = tokio::try_join!(round.offer(operation), counting)?;
        let latency_us = locked(&round.latency_us).clone();
        self.count(&before, &after);
        self.latency_us.add(&latency_us)?;
        Ok(latency_us)
    }
}

/// What the callers of a round share.
struct Round {
    plan: PacePlan,
    started: Instant,
    numbers: Arc<AtomicU64>,
    done: AtomicU64,
    /// Callers that wait to be told when their next operation was due; `None` once all have begun.
    idle: Mutex<Option<Vec<oneshot::Sender<Instant>>>>,
    latency_us: Mutex<Histogram<u64>>,
}

impl Round {
    /// Begins each operation once it is due, and waits for the last.
    async fn offer<F, T>(self: &Arc<Self>, operation: F) -> Result<()>
    where
        F: Fn(u64) -> T + Clone + Send + 'static,
        T: Future<Output = Result<()>> + Send + 'static,
    {
        let PacePlan { per_second, warm_up, window, .. } = self.plan;
        let (steps, mut callers) = (Steps::new()?, JoinSet::new());
        let (mut now, mut together) = (self.started, 0);
        for number in 0..(per_second * (warm_up + window).as_secs_f64()) as u64 {
            let due = self.started + Duration::from_secs_f64(number as f64 / per_second);
            while now < due {
                steps.next().await?;
                (now, together) = (Instant::now(), 0);
            }
            together += 1;
            if together % TOGETHER == 0 {
                tokio::task::yield_now().await;
            }
            let idle = locked(&self.idle).as_mut().and_then(Vec::pop);
            if idle.is_none_or(|caller| caller.send(due).is_err()) {
                callers.spawn(self.clone().call(due, operation.clone()));
            }
        }
        *locked(&self.idle) = None;
        callers.join_all().await.into_iter().collect()
    }

    /// One caller, from an operation that was `due` on.
    async fn call<T>(self: Arc<Self>, mut due: Instant, operation: impl Fn(u64) -> T) -> Result<()>
    where
        T: Future<Output = Result<()>>,
    {
        loop {
            operation(self.numbers.fetch_add(1, Ordering::Relaxed)).await?;
            self.done.fetch_add(1, Ordering::Relaxed);
            if due >= self.started + self.plan.warm_up {
                locked(&self.latency_us).saturating_record(due.elapsed().as_micros() as u64);
            }
            let (caller, told) = oneshot::channel();
            match locked(&self.idle).as_mut() {
                Some(idle) => idle.push(caller),
                None => return Ok(()),
            }
            let Ok(next) = told.await else { return Ok(()) };
            due = next;
        }
    }
}

/// A timer of the kernel that ticks at each [`STEP`]: those of a runtime tick in milliseconds.
#[cfg(target_os = "linux")]
struct Steps(AsyncFd<OwnedFd>);

/// Without `timerfd` the steps are as coarse as the runtime's timer.
#[cfg(not(target_os = "linux"))]
struct Steps;

#[cfg(not(target_os = "linux"))]
impl Steps {
    fn new() -> Result<Steps> {
        Ok(Steps)
    }

    async fn next(&self) -> Result<()> {
        tokio::time::sleep(STEP).await;
        Ok(())
    }
}

#[cfg(target_os = "linux")]
impl Steps {
    #[allow(deprecated, reason = "it is for descriptors that others may close; this one is owned")]
    fn new() -> Result<Steps> {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        let step = STEP.try_into()?;
        timerfd_settime(&timer, TimerfdTimerFlags::empty(), &Itimerspec { it_interval: step, it_value: step })?;
        Ok(Steps(AsyncFd::new(timer)?))
    }

    /// Waits for a tick; all that have passed count as one.
    async fn next(&self) -> Result<()> {
        self.0.readable().await?.clear_ready();
        match rustix::io::read(&self.0, &mut [0; 8]) {
            Ok(_) | Err(rustix::io::Errno::AGAIN) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;
    use std::time::Duration;

    use super::{Load, PacePlan};

    /// Two hundred operations.
    const PLAN: PacePlan = PacePlan {
        per_second: 10_000.0,
        warm_up: Duration::ZERO,
        window: Duration::from_millis(20),
        nodes: Vec::new(),
    };

    /// Operations that end by turns, one after the other, as if the server stood still for each: a closed loop would show a
    /// millisecond for each, while the last one has waited for all.
    #[tokio::test]
    async fn an_operation_is_timed_from_when_it_should_have_begun() {
        let turn = Arc::new(tokio::sync::Mutex::new(()));
        let operation = move |_| {
            let turn = turn.clone();
            async move {
                let _turn = turn.lock().await;
                tokio::time::sleep(Duration::from_millis(1)).await;
                Ok(())
            }
        };
        let mut load = Load::new().unwrap();
        let latency_us = load.paced_round(&PLAN, &Arc::default(), operation).await.unwrap();
        assert_eq!(latency_us.len(), 200);
        assert!(latency_us.max() >= 180_000, "{} µs", latency_us.max());
    }

    /// No operation ends before all have begun; one that fails then fails the round.
    #[tokio::test]
    async fn no_operation_waits_for_a_caller() {
        let all = Arc::new(tokio::sync::Barrier::new(200));
        let operation = move |number| {
            let all = all.clone();
            async move {
                tokio::time::timeout(Duration::from_secs(60), all.wait()).await?;
                if number == 199 { Err("the last one".into()) } else { Ok(()) }
            }
        };
        let failed = Load::new().unwrap().paced_round(&PLAN, &Arc::default(), operation).await.unwrap_err();
        assert_eq!(failed.to_string(), "the last one");
    }
}
