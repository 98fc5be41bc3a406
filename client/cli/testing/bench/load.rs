//! Runs the operations of all tenants, and records their outcomes.

use std::cell::RefCell;
use std::future::pending;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::sleep;
use trefoil_driver::{Error as ClientError, with_coordinator};

use super::pace::{Clock, Pace};
use super::process::cpu_time;
use super::tally::{Outcome, Tally};
use super::timeline::Recorder;
use super::workload::{Operation, Workload};

/// How long operations that are still in flight at the end of a run are waited for.
const GRACE: Duration = Duration::from_secs(2);

/// The load of one tenant.
pub struct Load<'a> {
    pub workload: &'a Workload,
    pub pace: Pace,
    /// The number of its workers, each of which runs one operation at a time.
    pub in_flight: u32,
}

/// The results of a run.
#[derive(Debug, Default)]
pub struct Measured {
    /// The tally of each tenant, in the order of the loads.
    pub tenants: Vec<Tally>,
    /// The tally of each stage, by when operations were due; empty unless the rate has several stages. Here `shed`
    /// includes `unfinished`.
    pub stages: Vec<Tally>,
    /// Why the last operation failed.
    pub last_error: Option<String>,
    /// The number of retries.
    pub retries: u64,
    /// The time from the start of the first operation to the end of the last.
    pub elapsed: Duration,
    /// User and system time of this process.
    pub cpu: Duration,
}

/// Explains why operations did not succeed.
pub fn failure(last_error: Option<&str>) -> String {
    last_error.unwrap_or("the cluster did not answer in time; see `trefoil status`").to_owned()
}

/// The state that the workers of a run share. They all run in one task.
struct Run<'a, F> {
    choose: F,
    measured: RefCell<Measured>,
    recorder: Option<&'a RefCell<Recorder>>,
}

/// Runs the loads to their end, or until `stop` is done. `choose` turns the number of an operation into the operation.
pub async fn run(
    loads: &[Load<'_>],
    choose: impl Fn(u64) -> Operation,
    recorder: Option<&RefCell<Recorder>>,
    stop: impl Future<Output = ()>,
) -> Measured {
    let retries = || loads.iter().map(|load| load.workload.client.retries()).sum::<u64>();
    let schedules: Vec<_> = loads.iter().filter_map(|load| load.pace.schedule()).collect();
    let stages = schedules.first().map(|schedule| schedule.stages()).filter(|stages| *stages > 1).unwrap_or(0);
    let tallies = |count| vec![Tally::default(); count];
    let measured = Measured { tenants: tallies(loads.len()), stages: tallies(stages), ..Measured::default() };
    let run = Run { choose, measured: RefCell::new(measured), recorder };

    let retries_before = retries();
    let cpu = cpu_time();
    let started = Instant::now();
    let clocks: Vec<Clock> = loads.iter().map(|load| load.pace.clone().start(started)).collect();
    let workers = loads.iter().enumerate().flat_map(|(tenant, load)| (0..load.in_flight).map(move |_| tenant));
    let workers = join_all(workers.map(|tenant| run.work(tenant, loads[tenant].workload, &clocks[tenant])));

    let end = async {
        let Some(duration) = loads.iter().find_map(|load| load.pace.duration()) else { return pending().await };
        tokio::select! {
            () = sleep(duration) => {}
            () = stop => clocks.iter().for_each(Clock::stop),
        }
        sleep(GRACE).await;
    };

    // Workers that are cut off have counted their operations as unfinished.
    tokio::select! {
        biased;
        _ = workers => {}
        () = end => {}
    }

    let mut measured = run.measured.into_inner();
    measured.elapsed = started.elapsed();
    for (tally, clock) in measured.tenants.iter_mut().zip(&clocks) {
        if let Some(due) = clock.operations_due() {
            tally.shed_the_rest_of(due);
        }
    }
    for (stage, tally) in measured.stages.iter_mut().enumerate() {
        tally.shed_the_rest_of(schedules.iter().map(|schedule| schedule.operations_in(stage)).sum());
    }

    measured.retries = retries() - retries_before;
    measured.cpu = cpu_time().saturating_sub(cpu);
    measured
}

impl<F: Fn(u64) -> Operation> Run<'_, F> {
    /// Runs one worker, which performs one operation at a time.
    async fn work(&self, tenant: usize, workload: &Workload, clock: &Clock) {
        while let Some((number, begin)) = clock.next().await {
            self.measured.borrow_mut().tenants[tenant].unfinished += 1;
            let operation = (self.choose)(number);
            let (result, node) = match self.recorder {
                None => (workload.operate(operation).await, None),
                Some(recorder) => {
                    recorder.borrow_mut().record_skipped(clock.started.elapsed(), tenant, clock.take_skipped());
                    // Boxed, so that runs without a report do not pay for the size of this future.
                    Box::pin(with_coordinator(workload.operate(operation))).await
                }
            };

            let now = Instant::now();
            let mut measured = self.measured.borrow_mut();
            let outcome = match result {
                Ok(()) => Outcome::Done(now.saturating_duration_since(begin).as_micros() as u64),
                Err(ClientError::NoAnswer { attempts: 0, .. } | ClientError::Overloaded { .. }) => Outcome::Shed,
                Err(error) => {
                    measured.last_error = Some(error.to_string());
                    Outcome::Failed
                }
            };

            measured.tenants[tenant].unfinished -= 1;
            measured.tenants[tenant].record(outcome);
            if let Some(schedule) = clock.pace.schedule().filter(|_| !measured.stages.is_empty()) {
                measured.stages[schedule.stage_of(number)].record(outcome);
            }
            if let Some(recorder) = self.recorder {
                recorder.borrow_mut().record(now - clock.started, tenant, node, outcome);
            }
        }
    }
}
