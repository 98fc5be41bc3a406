//! A cluster that is measured, and a client of it in this thread.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use hdrhistogram::Histogram;
use tokio::runtime::Runtime;
use trefoil::cql;
use trefoil_client::{Client, Consistency};

use super::grpc::USUAL_IN_FLIGHT;
use crate::cluster::load::{Load, LoopPlan};
use crate::cluster::pace::PacePlan;
use crate::cluster::{Cluster, Settings};
use crate::plan::Plan;
use crate::{Result, data};

/// More in flight than usual.
pub const MANY_IN_FLIGHT: usize = 1024;

/// Memtables that hold everything written here.
pub const ALL_MIB: u64 = 4096;

/// Rows that are read. In a file they lie among all that were written, so that nearly every block has some.
const READ_ROWS: u64 = 100_000;

const SCHEMA: &str = "
    CREATE KEYSPACE bench WITH replication = {'local': 3};
    CREATE TABLE bench.synced (k bigint PRIMARY KEY, v blob) WITH durability = 'commit';
    CREATE TABLE bench.written (k bigint PRIMARY KEY, v blob) WITH durability = 'periodic';
";
pub const SYNCED: &str = "bench.synced";
pub const WRITTEN: &str = "bench.written";

/// See the module.
pub struct Subject<'a> {
    pub plan: Plan,
    pub cluster: Cluster,
    pub runtime: &'a Runtime,
    pub client: Client,
    /// Numbers of the rows written to each table.
    synced: Arc<AtomicU64>,
    written: Arc<AtomicU64>,
}

impl<'a> Subject<'a> {
    /// Starts nodes, so many in each zone.
    pub fn start(
        plan: &Plan,
        binary: &Path,
        runtime: &'a Runtime,
        (nodes_per_zone, memtable_mib): (usize, u64),
    ) -> Result<Subject<'a>> {
        Subject::start_with(plan, binary, runtime, &Settings { nodes_per_zone, memtable_mib, ..Settings::default() })
    }

    /// The same with any settings.
    pub fn start_with(plan: &Plan, binary: &Path, runtime: &'a Runtime, settings: &Settings) -> Result<Subject<'a>> {
        let mut cluster = Cluster::start(binary, settings)?;
        let client = runtime.block_on(async {
            let client = cluster.connect(MANY_IN_FLIGHT).await?;
            for statement in cql::parse(SCHEMA)? {
                client.apply(&statement).await?;
            }
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(client)
        })?;
        let (synced, written) = Default::default();
        Ok(Subject { plan: *plan, cluster, runtime, client, synced, written })
    }

    fn loop_plan(&self, in_flight: usize) -> LoopPlan {
        let Plan { cluster_warm_up: warm_up, cluster_window: window, .. } = self.plan;
        LoopPlan { in_flight, warm_up, window, pause: Duration::ZERO, nodes: self.cluster.pids() }
    }

    fn pace_plan(&self, per_second: f64) -> PacePlan {
        let Plan { cluster_warm_up: warm_up, cluster_window: window, .. } = self.plan;
        PacePlan { per_second, warm_up, window, nodes: self.cluster.pids() }
    }

    /// A round of writes of new rows.
    pub fn write(&mut self, table: &'static str, in_flight: usize, load: &mut Load) -> Result<()> {
        let numbers = if table == SYNCED { &self.synced } else { &self.written };
        let (plan, client) = (self.loop_plan(in_flight), self.client.clone());
        let write = move |number| put(client.clone(), table, number);
        let done = self.runtime.block_on(load.round(&plan, numbers, write));
        self.checked(done)
    }

    /// A round of writes of new rows of [`WRITTEN`] that are spread over several clusters, as if they were one. All count their rows by the first.
    pub fn write_to_all(subjects: &mut [Subject<'_>], in_flight: usize, load: &mut Load) -> Result<()> {
        let first = subjects.first().ok_or("no cluster to write to")?;
        let nodes = subjects.iter().flat_map(|subject| subject.cluster.pids()).collect();
        let plan = LoopPlan { nodes, ..first.loop_plan(in_flight) };
        let clients: Arc<[Client]> = subjects.iter().map(|subject| subject.client.clone()).collect();
        let write = move |number| put(clients[data::mixed(number) as usize % clients.len()].clone(), WRITTEN, number);
        let done = first.runtime.block_on(load.round(&plan, &first.written, write));
        subjects.iter_mut().try_for_each(|subject| subject.cluster.check())?;
        done
    }

    /// A round of reads of rows of [`WRITTEN`] in random order.
    pub fn read(&mut self, in_flight: usize, load: &mut Load) -> Result<()> {
        let (plan, client, rows) = (self.loop_plan(in_flight), self.client.clone(), self.rows());
        let read = move |number| get(client.clone(), data::mixed(number) % rows);
        let done = self.runtime.block_on(load.round(&plan, &Arc::default(), read));
        self.checked(done)
    }

    /// A round of writes of new rows of [`WRITTEN`] that begin at a rate; p99 ÷ p50.
    pub fn write_at(&mut self, per_second: f64, load: &mut Load) -> Result<f64> {
        let client = self.client.clone();
        let write = move |number| put(client.clone(), WRITTEN, number);
        let done = self.runtime.block_on(load.paced_round(&self.pace_plan(per_second), &self.written, write));
        self.checked(done).map(|latency_us| tail(&latency_us))
    }

    /// A round of reads that begin at a rate; p99 ÷ p50.
    pub fn read_at(&mut self, per_second: f64, load: &mut Load) -> Result<f64> {
        let (client, rows) = (self.client.clone(), self.rows());
        let read = move |number| get(client.clone(), data::mixed(number) % rows);
        let done = self.runtime.block_on(load.paced_round(&self.pace_plan(per_second), &Arc::default(), read));
        self.checked(done).map(|latency_us| tail(&latency_us))
    }

    /// How many of [`WRITTEN`] there are.
    pub fn rows_written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// How many there are to be read.
    fn rows(&self) -> u64 {
        self.rows_written().min(READ_ROWS)
    }

    /// Writes everything to files.
    pub fn flush(&self) -> Result<()> {
        let flushed = self.runtime.block_on(self.client.flush(None))?;
        match flushed.nodes.iter().find(|node| !node.error.is_empty()) {
            Some(failed) => Err(format!("node {} did not flush: {}", failed.node, failed.error).into()),
            None => Ok(()),
        }
    }

    /// Writes everything to files and reads every row, at ALL so that each node has its blocks in memory.
    pub fn flush_and_warm(&mut self) -> Result<()> {
        self.flush()?;
        let rows = self.rows();
        self.runtime.block_on(async {
            let mut reads = stream::iter((0..rows).map(|row| {
                let read = self.client.select(WRITTEN).key("k", row as i64).consistency(Consistency::All);
                async move { read.one().await }
            }))
            .buffer_unordered(USUAL_IN_FLIGHT);
            while let Some(row) = reads.next().await {
                row?;
            }
            Ok(())
        })
    }

    /// What was measured, or why not, with what the nodes say of it.
    fn checked<T>(&mut self, measured: Result<T>) -> Result<T> {
        let measured = measured.map_err(|error| format!("{error}\n{}", self.cluster.logs()))?;
        self.cluster.check()?;
        Ok(measured)
    }
}

/// Writes a row.
pub async fn put(client: Client, table: &'static str, number: u64) -> Result<()> {
    client.insert(table).key("k", number as i64).value("v", data::value(number)).send().await?;
    Ok(())
}

/// Reads a row that is there.
async fn get(client: Client, row: u64) -> Result<()> {
    match client.select(WRITTEN).key("k", row as i64).one().await? {
        Some(_) => Ok(()),
        None => Err(format!("row {row} was written and is not read").into()),
    }
}

/// How much longer the slowest of a hundred takes than half of them.
fn tail(latency_us: &Histogram<u64>) -> f64 {
    latency_us.value_at_quantile(0.99) as f64 / latency_us.value_at_quantile(0.5).max(1) as f64
}
