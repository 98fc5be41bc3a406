//! The CQL part of the training: prepared statements through the `scylla` driver.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::TryStreamExt;
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::value::{CqlValue, Row};
use trefoil_client::Client;

use super::{USUAL_IN_FLIGHT, flush, plan};
use crate::cluster::Cluster;
use crate::cluster::load::Load;
use crate::{Result, data};

/// Reads take the paths of lone requests, and those of batches.
const READS_IN_FLIGHT: [usize; 2] = [4, 64];

/// The rows of a partition of `series`.
const PARTITION_ROWS: u64 = 200;

const SCHEMA: [&str; 5] = [
    "CREATE TABLE bench.plain (k bigint PRIMARY KEY, v blob) WITH durability = 'periodic'",
    "CREATE TABLE bench.large (k bigint PRIMARY KEY, v blob) WITH durability = 'periodic'",
    "CREATE TABLE bench.series (k bigint, t bigint, n int, note text, PRIMARY KEY (k, t)) \
     WITH CLUSTERING ORDER BY (t DESC)",
    "CREATE TABLE bench.tagged (k bigint PRIMARY KEY, tag bigint, v blob) WITH durability = 'periodic'",
    "CREATE INDEX ON bench.tagged (tag) USING 'sai'",
];

/// A statement, and its values for the row with a given number.
type Operation = (&'static str, fn(u64) -> Vec<CqlValue>);

/// For each table: the write that fills it, and the operations on its rows.
const WORKLOADS: [(Operation, &[Operation]); 4] = [
    (
        ("INSERT INTO bench.plain (k, v) VALUES (?, ?)", |row| vec![bigint(row), blob(row, 1)]),
        &[
            ("SELECT v FROM bench.plain WHERE k = ?", |row| vec![bigint(row)]),
            ("UPDATE bench.plain SET v = ? WHERE k = ?", |row| vec![blob(row, 1), bigint(row)]),
            ("UPDATE bench.plain SET v = ? WHERE k = ? IF EXISTS", |row| vec![blob(row, 1), bigint(row)]),
        ],
    ),
    (
        ("INSERT INTO bench.large (k, v) VALUES (?, ?)", |row| vec![bigint(row), blob(row, 10)]),
        &[
            ("SELECT * FROM bench.large WHERE k = ?", |row| vec![bigint(row)]),
            ("DELETE FROM bench.large WHERE k = ?", |row| vec![bigint(row - row % 16)]),
        ],
    ),
    (
        ("INSERT INTO bench.series (k, t, n, note) VALUES (?, ?, 1, 'usual')", |row| {
            vec![bigint(row / PARTITION_ROWS), bigint(row)]
        }),
        &[
            ("SELECT * FROM bench.series WHERE k = ? LIMIT 100", |row| vec![bigint(row / PARTITION_ROWS)]),
            ("SELECT * FROM bench.series WHERE token(k) > token(?) LIMIT 10000", |row| vec![bigint(row)]),
        ],
    ),
    (
        ("INSERT INTO bench.tagged (k, tag, v) VALUES (?, ?, ?)", |row| vec![bigint(row), bigint(row), blob(row, 1)]),
        &[
            ("SELECT v FROM bench.tagged WHERE tag = ?", |row| vec![bigint(row)]),
            ("SELECT v FROM bench.tagged WHERE tag >= ? AND tag < ?", |row| vec![bigint(row), bigint(row + 100)]),
        ],
    ),
];

fn bigint(number: u64) -> CqlValue {
    CqlValue::BigInt(number.cast_signed())
}

/// As long as `values` ordinary values.
fn blob(row: u64, values: u64) -> CqlValue {
    CqlValue::Blob((0..values).flat_map(|part| data::value(row * values + part)).collect())
}

/// Fills each table, and uses its rows before and after a flush. The keyspace must exist.
pub(super) async fn run(cluster: &Cluster, client: &Client) -> Result<()> {
    let builder = SessionBuilder::new().known_nodes_addr(cluster.cql_addresses());
    let session = Arc::new(Box::pin(builder.build()).await?);
    for statement in SCHEMA {
        session.query_unpaged(statement, ()).await?;
    }
    for (fill, operations) in WORKLOADS {
        let written = Arc::<AtomicU64>::default();
        repeat(&session, fill, USUAL_IN_FLIGHT, &written, |number| number).await?;
        let rows = written.load(Ordering::Relaxed).max(1);
        for in_flight in READS_IN_FLIGHT {
            for operation in operations {
                let choose = move |number| data::mixed(number) % rows;
                repeat(&session, *operation, in_flight, &Arc::default(), choose).await?;
            }
            flush(client).await?;
        }
    }
    Ok(())
}

/// Runs an operation for one round. `choose` turns the number of each call into that of its row.
async fn repeat(
    session: &Arc<Session>,
    (text, values): Operation,
    in_flight: usize,
    numbers: &Arc<AtomicU64>,
    choose: impl Fn(u64) -> u64 + Clone + Send + 'static,
) -> Result<()> {
    let (statement, session) = (session.prepare(text).await?, session.clone());
    let call = move |number| {
        let (session, statement, values) = (session.clone(), statement.clone(), values(choose(number)));
        async move {
            if text.starts_with("SELECT") {
                let mut rows = session.execute_iter(statement, values).await?.rows_stream::<Row>()?;
                while rows.try_next().await?.is_some() {}
            } else {
                session.execute_unpaged(&statement, values).await?;
            }
            Ok(())
        }
    };
    Load::new()?.round(&plan(in_flight), numbers, call).await.map_err(|error| format!("{text}: {error}").into())
}
