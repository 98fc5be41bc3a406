//! Change streams, through the Rust client. `consumer.rs` keeps a copy of a table; the other files are tests.

mod consumer;
mod cursors;
mod failures;
mod healed;
mod kinds;
mod losses;
mod replacement;
mod secured;
mod slow_sink;
mod stalled;
mod warnings;

use std::ops::Range;

use trefoil_client::Client;

use crate::cluster::Cluster;
use crate::process::Settings;
use crate::wait::{PATIENCE, until};

const CREATE_LEDGER: &str = "CREATE TABLE shop.ledger (account bigint, entry bigint, amount bigint, \
    PRIMARY KEY (account, entry)) WITH changes_kept_s = 3600";

const INSERT: &str = "INSERT INTO shop.ledger (account, entry, amount) VALUES (?, ?, ?)";

/// As in a `Site`.
const VNODES: u32 = 16;

/// A node in each zone, and the keyspace `shop` with this schema. Only a failure makes the client repeat a write.
async fn start(zones: &[&str], schema: &[&str]) -> (Cluster, Client) {
    let settings = Settings { vnodes: VNODES, replication: "report_ms = 200\n".to_owned(), ..Settings::default() };
    let mut cluster = Cluster::prepare_in(zones, settings);
    cluster.start_all().await;
    cluster.door(1).apply("CREATE KEYSPACE shop").await.unwrap();
    for statement in schema {
        cluster.door(1).apply(statement).await.unwrap();
    }

    let builder = Client::builder(cluster.endpoints()).zone("a").timeout(PATIENCE).attempt_timeout(PATIENCE);
    let client = builder.connect().await.unwrap();
    (cluster, client)
}

async fn run(client: &Client, statement: &str) {
    client.query(statement).send().await.unwrap_or_else(|error| panic!("{statement}: {error}"));
}

/// Writes each amount to the ledger. Those that are 60 apart share a row.
async fn fill(client: &Client, amounts: Range<i64>) {
    for amount in amounts {
        let write = async || client.query(INSERT).bind(amount % 20).bind(amount % 3).bind(amount).send().await;
        until("the row is written", write).await;
    }
}
