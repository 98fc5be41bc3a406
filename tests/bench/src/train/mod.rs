//! The training workload of `server/packaging/build-pgo`: the requests that most clusters spend their time on.
//!
//! The compiler optimizes for size whatever does not run here.

mod statements;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use trefoil_client::{Client, Consistency};
use trefoil_meta::cql;

use crate::backup::bucket::Bucket;
use crate::cluster::load::{Load, LoopPlan};
use crate::cluster::{self, Cluster, Settings};
use crate::measure::{self, Plan};
use crate::{Result, data};

const USUAL_IN_FLIGHT: usize = 256;
const MANY_IN_FLIGHT: usize = 1024;

/// The sizes of memtables and block cache: large enough for all rows, and much smaller.
const MEMORY_MIB: [(u64, u64); 2] = [(4096, 256), (32, 16)];

/// How long each load runs.
const WINDOW: Duration = Duration::from_millis(2_500);

/// Rows that are read, at most. They are spread over nearly all blocks of a file.
const READ_ROWS: u64 = 100_000;

const SCHEMA: &str = "
    CREATE KEYSPACE bench WITH replication = {'local': 3};
    CREATE TABLE bench.synced (k bigint PRIMARY KEY, v blob) WITH durability = 'commit';
    CREATE TABLE bench.written (k bigint PRIMARY KEY, v blob) WITH durability = 'periodic';
";
const SYNCED: &str = "bench.synced";
const WRITTEN: &str = "bench.written";

/// Runs the workload. It includes the baselines of `report`, so that both sides of a ratio are trained.
pub fn run() -> Result<()> {
    measure::run(&Plan::SHORT)?;
    let binary = cluster::binary()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for (memtable_mib, cache_mib) in MEMORY_MIB {
        let bucket = Bucket::start()?;
        let mut settings = Settings { serves_cql: true, ..bucket.settings(memtable_mib) };
        settings.variables.push(("TREFOIL_STORAGE_CACHE_MIB", cache_mib.to_string()));
        let mut cluster = Cluster::start(&binary, &settings)?;
        runtime.block_on(requests(&mut cluster)).map_err(|error| format!("{error}\n{}", cluster.logs()))?;
        cluster.end()?;
    }
    Ok(())
}

/// Writes to both tables and reads, then flushes and reads from cached blocks. Statements follow.
async fn requests(cluster: &mut Cluster) -> Result<()> {
    let client = cluster.connect(MANY_IN_FLIGHT).await?;
    for statement in cql::parse(SCHEMA)? {
        client.apply(&statement).await?;
    }
    let (written, synced): (Arc<AtomicU64>, Arc<AtomicU64>) = Default::default();
    let rows = || written.load(Ordering::Relaxed).min(READ_ROWS);
    for in_flight in [USUAL_IN_FLIGHT, MANY_IN_FLIGHT] {
        for (table, numbers) in [(WRITTEN, &written), (SYNCED, &synced)] {
            let client = client.clone();
            Load::new()?.round(&plan(in_flight), numbers, move |number| put(client.clone(), table, number)).await?;
        }
        read(&client, in_flight, rows()).await?;
    }
    flush(&client).await?;
    // Reads at ALL fill the cache of every node.
    let warming = stream::iter(0..rows()).map(|row| get(client.clone(), row, Consistency::All));
    warming.buffer_unordered(USUAL_IN_FLIGHT).try_collect::<()>().await?;
    read(&client, USUAL_IN_FLIGHT, rows()).await?;
    statements::run(cluster, &client).await?;
    cluster.check()
}

async fn flush(client: &Client) -> Result<()> {
    match client.flush(None).await?.nodes.iter().find(|node| !node.error.is_empty()) {
        Some(failed) => Err(format!("node {} did not flush: {}", failed.node, failed.error).into()),
        None => Ok(()),
    }
}

fn plan(in_flight: usize) -> LoopPlan {
    LoopPlan { in_flight, warm_up: Duration::ZERO, window: WINDOW, pause: Duration::ZERO, nodes: Vec::new() }
}

/// Reads the first `rows` rows in random order.
async fn read(client: &Client, in_flight: usize, rows: u64) -> Result<()> {
    let client = client.clone();
    let read = move |number| get(client.clone(), data::mixed(number) % rows, Consistency::Quorum);
    Load::new()?.round(&plan(in_flight), &Arc::default(), read).await
}

async fn put(client: Client, table: &'static str, number: u64) -> Result<()> {
    client.insert(table).key("k", number as i64).value("v", data::value(number)).send().await?;
    Ok(())
}

async fn get(client: Client, row: u64, level: Consistency) -> Result<()> {
    match client.select(WRITTEN).key("k", row as i64).consistency(level).one().await? {
        Some(_) => Ok(()),
        None => Err(format!("row {row} was written, but a read did not find it").into()),
    }
}
