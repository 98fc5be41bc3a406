//! The application: random reads and writes that go on through all faults and commands. The ledger checks each answer.

mod application;
mod availability;
mod call;
mod driver;
mod grpc;
mod inspection;
mod route;
mod rows;
mod statements;
mod workload;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::sync::{RwLock, RwLockWriteGuard};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;
use trefoil_proto::v1::Consistency;

use self::application::Application;
pub use self::inspection::{check_all, check_once, check_paging, scan};
use self::route::Route;
use self::workload::Request;
use crate::cluster::{Cluster, Node};
use crate::ledger::{Key, Ledger, SECOND_US, Tolerance};
use crate::swarm::Switch;
use crate::tables::{HOT_PARTITIONS, ROWS, SKEW_MAX_US, Table};
use crate::trace::trace;

/// The longest pause between two requests, in milliseconds.
const PAUSE_MAX_MS: u64 = 1_500;

/// The same during a burst.
const BURST_PAUSE_MAX_MS: u64 = 80;

/// The pauses double after each such number of requests, which bounds the cost of a long history.
const SLOWDOWN_REQUESTS: usize = 400;
const DOUBLINGS_MAX: usize = 3;

/// The last resize of a month must still meet many requests.
const DOUBLINGS_MAX_WITH_DAYS: usize = 1;

/// A race has so many writers, each with so many writes. That outlasts the round trips of a schema change.
const RACERS: usize = 3;
const RACE_WRITES: usize = 8;

const WRITES_PER_FAULT: usize = 12;
const IN_FLIGHT_MAX: usize = 32;

/// A ledger that allows for the faults that are switched on, and no others.
pub fn new_ledger(cluster: &Cluster) -> Ledger {
    let swarm = &cluster.setup.swarm;
    let any = |switches: &[Switch]| switches.iter().any(|switch| swarm.is_on(*switch));
    let node_error_us = if any(&[Switch::ClockStep]) { SECOND_US } else { SECOND_US / 10 };
    Ledger::new(Tolerance {
        clock_error_us: node_error_us + if any(&[Switch::SkewedClients]) { SKEW_MAX_US } else { 0 },
        delay_us: 60 * SECOND_US,
        loses_replicas: cluster.shape.has_spare_copy
            && any(&[Switch::DamagedFile, Switch::RevertedDisk, Switch::Replacement, Switch::Target])
            || (swarm.can_use(Switch::LastCopy) && *cluster.shape.factors.start() == 1)
            || swarm.can_use(Switch::RegionLoss)
            || swarm.can_use(Switch::SiteLoss),
    })
}

/// Writes one row of each hot partition through `node`, at LOCAL_QUORUM. It does not wait for a [`Clients::pause`].
pub async fn write_hot_rows(cluster: &Arc<Cluster>, ledger: &Ledger, table: &Table, node: &Arc<Node>) {
    let application = Application::new(cluster, ledger);
    for partition in HOT_PARTITIONS {
        let route = Route::over_grpc(node.clone(), Consistency::LocalQuorum);
        Request::new(&application, table).write_row(Key { partition, row: ROWS.start }, route).await;
    }
}

pub struct Clients {
    pace: Arc<Pace>,
    task: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Default)]
struct Pace {
    mode: Mutex<Mode>,
    /// The table of a race that has not begun.
    race: Mutex<Option<String>>,
    changed: tokio::sync::Notify,
    /// Shared by the requests in flight.
    requests: RwLock<()>,
}

impl Pace {
    /// Sends a request as soon as the clients are not paused.
    async fn admit<T>(self: Arc<Self>, request: impl Future<Output = T>) -> T {
        let _in_flight = self.requests.read().await;
        request.await
    }
}

#[derive(Clone, Default)]
enum Mode {
    #[default]
    Steady,
    Burst {
        table: String,
        until: Instant,
    },
    Stopped,
}

impl Clients {
    pub fn start(cluster: &Arc<Cluster>, ledger: &Ledger) -> Clients {
        let pace = Arc::new(Pace::default());
        let task = tokio::spawn(run(Arc::new(Application::new(cluster, ledger)), pace.clone()));
        Clients { task: Mutex::new(Some(task)), pace }
    }

    /// Scans one table and sends it many requests, so that some are in flight at each step of a command.
    pub fn burst(&self, table: &str, duration: Duration) {
        self.switch_to(Mode::Burst { table: table.to_owned(), until: Instant::now() + duration });
    }

    /// Writes to a table without any pause, so that writes are in flight when a command that starts now removes it.
    pub fn race(&self, table: &str) {
        *self.pace.race.lock() = Some(table.to_owned());
        self.pace.changed.notify_one();
    }

    /// Waits for the requests in flight, and holds back new ones until the result is dropped.
    pub async fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.pace.requests.write().await
    }

    /// Returns when every request has ended.
    pub async fn stop(&self) {
        self.switch_to(Mode::Stopped);
        let task = self.task.lock().take();
        task.unwrap().await.unwrap();
    }

    fn switch_to(&self, mode: Mode) {
        *self.pace.mode.lock() = mode;
        self.pace.changed.notify_one();
    }
}

/// Starts requests without waiting for answers, so that one hung node does not stop the load on the others.
async fn run(mut application: Arc<Application>, pace: Arc<Pace>) {
    let cluster = application.cluster.clone();
    let mut random = cluster.setup.swarm.random("clients");
    let mut requests = JoinSet::new();
    let mut results = Vec::new();
    let mut starts_burst = false;
    let doublings_max = if cluster.setup.swarm.days > 0 { DOUBLINGS_MAX_WITH_DAYS } else { DOUBLINGS_MAX };

    loop {
        if cluster.nodes().is_empty() {
            // The old connections would go on dialling.
            application = Arc::new(Application::new(&cluster, &application.ledger));
            cluster.until_it_has_nodes().await;
        }

        let mut tables = application.ledger.tables();
        if let Some(name) = pace.race.lock().take()
            && let Some(table) = tables.iter().find(|table| table.name == name)
        {
            starts_burst = false;
            for _ in 0..RACERS {
                requests.spawn(pace.clone().admit(race(application.clone(), table.clone())));
            }
        }

        let pause_max_ms = match &*pace.mode.lock() {
            Mode::Stopped => break,
            Mode::Burst { table, until } if Instant::now() < *until => {
                tables.retain(|other| other.name == *table);
                BURST_PAUSE_MAX_MS
            }
            Mode::Burst { .. } | Mode::Steady => PAUSE_MAX_MS,
        };

        // Requests come in clumps, so that they overlap even at a low rate.
        let pause_max_ms = pause_max_ms << (results.len() / SLOWDOWN_REQUESTS).min(doublings_max);
        let pause =
            Duration::from_millis(if random.random_ratio(1, 3) { random.random_range(1..=pause_max_ms) } else { 0 });

        results.extend(std::iter::from_fn(|| requests.try_join_next()).map(Result::unwrap));
        if let Some(table) = tables.choose(&mut random).filter(|_| requests.len() < IN_FLIGHT_MAX).cloned() {
            let application = application.clone();
            requests.spawn(pace.clone().admit(async move {
                // A scan checks all that a command has done, before the next command covers it up.
                let request = Request::new(&application, &table);
                if starts_burst { request.scan().await } else { request.run().await }
            }));
        }

        starts_burst = false;
        tokio::select! {
            biased;
            () = pace.changed.notified() => starts_burst = true,
            () = cluster.before_fault.notified() => {
                for table in tables.into_iter().cycle().take(WRITES_PER_FAULT) {
                    let application = application.clone();
                    let request = async move { Request::new(&application, &table).write_in_steps().await };
                    requests.spawn(pace.clone().admit(request));
                }
            }
            () = tokio::time::sleep(pause) => {}
        }
    }

    results.extend(requests.join_all().await);
    trace!("clients: {} of {} requests succeeded", results.iter().flatten().count(), results.len());
}

async fn race(application: Arc<Application>, table: Table) -> Option<()> {
    let mut result = None;
    for _ in 0..RACE_WRITES {
        result = Request::new(&application, &table).write_cold_row().await.or(result);
    }
    result
}
