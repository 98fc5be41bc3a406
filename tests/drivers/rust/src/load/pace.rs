//! Decides when operations begin: in a closed loop or at a fixed rate. Each runs as a task of a `LocalSet`.

use std::cell::RefCell;
use std::iter;
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::tally::Tally;
use crate::Result;

/// Operations in flight in an open loop, at most. Further ones are shed.
const OPEN_IN_FLIGHT_MAX: usize = 8_192;

/// What a loop runs: one operation for each key from 0 to `keys() - 1`.
pub(super) trait Operations: 'static {
    fn keys(&self) -> i64;

    /// The key of the next timed operation.
    fn next_key(&self) -> i64;

    async fn operate(&self, key: i64) -> Result<()>;
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Pace {
    /// A closed loop with this many operations in flight.
    InFlight(usize),
    /// An open loop with this many operations per second.
    Rate(u32),
}

impl Pace {
    pub(super) async fn measure(self, workload: Rc<impl Operations>, duration: Duration) -> Result<Tally> {
        match self {
            Pace::Rate(rate) => open_loop(workload, rate, duration, || false).await,
            Pace::InFlight(in_flight) => {
                let (end, source) = (Instant::now() + duration, workload.clone());
                let keys = iter::from_fn(move || (Instant::now() < end).then(|| source.next_key()));
                closed_loop(workload, keys, in_flight).await
            }
        }
    }
}

/// Operates once on every key.
pub(super) async fn fill(workload: Rc<impl Operations>, in_flight: usize) -> Result<Tally> {
    let keys = 0..workload.keys();
    closed_loop(workload, keys, in_flight).await
}

async fn closed_loop(
    workload: Rc<impl Operations>,
    keys: impl Iterator<Item = i64> + 'static,
    in_flight: usize,
) -> Result<Tally> {
    let (tally, keys) = (Rc::new(RefCell::new(Tally::new())), Rc::new(RefCell::new(keys)));
    let mut workers = JoinSet::new();
    for _ in 0..in_flight {
        let (workload, tally, keys) = (workload.clone(), tally.clone(), keys.clone());
        workers.spawn_local(async move {
            for key in iter::from_fn(|| keys.borrow_mut().next()) {
                operate(&*workload, key, Instant::now(), &tally).await;
            }
        });
    }
    finish(workers, &tally).await
}

/// Latency counts from an operation's scheduled start, so that a stall is charged to every operation that it delays.
pub(super) async fn open_loop(
    workload: Rc<impl Operations>,
    rate: u32,
    duration: Duration,
    is_stopped: impl Fn() -> bool,
) -> Result<Tally> {
    let tally = Rc::new(RefCell::new(Tally::new()));
    let mut schedule = schedule(rate, duration);
    let mut operations = JoinSet::new();
    while let Some(due) = schedule.recv().await.filter(|_| !is_stopped()) {
        while let Some(finished) = operations.try_join_next() {
            finished?;
        }
        if operations.len() >= OPEN_IN_FLIGHT_MAX {
            tally.borrow_mut().shed += 1;
            continue;
        }
        let (workload, tally) = (workload.clone(), tally.clone());
        operations.spawn_local(async move { operate(&*workload, workload.next_key(), due, &tally).await });
    }
    finish(operations, &tally).await
}

/// Delivers each start time when it comes. A thread keeps the time, because tokio's timers tick in milliseconds.
fn schedule(rate: u32, duration: Duration) -> mpsc::Receiver<Instant> {
    let (sender, receiver) = mpsc::channel(OPEN_IN_FLIGHT_MAX);
    let started = Instant::now();
    thread::spawn(move || {
        let offsets = (0..).map(|number| Duration::from_secs(number) / rate);
        for offset in offsets.take_while(|offset| *offset < duration) {
            thread::sleep(offset.saturating_sub(started.elapsed()));
            if sender.blocking_send(started + offset).is_err() {
                return;
            }
        }
    });
    receiver
}

async fn operate(workload: &impl Operations, key: i64, begun: Instant, tally: &RefCell<Tally>) {
    let result = workload.operate(key).await;
    tally.borrow_mut().record(begun, result);
}

async fn finish(mut tasks: JoinSet<()>, tally: &RefCell<Tally>) -> Result<Tally> {
    while let Some(finished) = tasks.join_next().await {
        finished?;
    }
    Ok(tally.replace(Tally::new()))
}
