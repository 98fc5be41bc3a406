//! Writes several rows in a batch, and increments a counter.
//!
//! Start `trefoild dev`, then run `cargo run -p trefoil-client --example counters_and_batches [HOST:PORT]`.

#![allow(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;

use trefoil_client::{Client, parse_cql};

const SCHEMA: &str = "
    CREATE KEYSPACE IF NOT EXISTS examples;
    CREATE TABLE IF NOT EXISTS examples.carts (cart int, item text, quantity int, PRIMARY KEY (cart, item));
    CREATE TABLE IF NOT EXISTS examples.visits (page text PRIMARY KEY, hits counter);";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    run(&std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9440".to_owned())).await
}

/// Runs the example against the cluster that has a node at `endpoint`.
pub async fn run(endpoint: &str) -> Result<(), Box<dyn Error>> {
    let client = Client::connect(endpoint).await?;
    for statement in parse_cql(SCHEMA)? {
        client.apply(&statement).await?;
    }

    // The two writes to cart 1 are atomic, because they share a partition. Cart 2 succeeds or fails independently.
    let add = |cart: i32, item: &str| {
        client.insert("examples.carts").key("cart", cart).key("item", item).value("quantity", 1)
    };
    let results = client.batch().with(add(1, "tea")).with(add(1, "milk")).with(add(2, "tea")).send().await?;
    // A batch returns one result per write: check them all.
    for result in results {
        result?;
    }
    let items = client.select("examples.carts").key("cart", 1).all().await?;
    println!("cart 1 has {} items", items.len());
    assert_eq!(items.len(), 2);

    // An increment is not idempotent, so the client never retries it after an unknown outcome.
    let before = hits(&client).await?;
    client.increment("examples.visits").key("page", "/").add("hits", 3).send().await?;
    let after = hits(&client).await?;
    println!("hits rose from {before} to {after}");
    assert_eq!(after, before + 3);
    Ok(())
}

async fn hits(client: &Client) -> trefoil_client::Result<i64> {
    let row = client.select("examples.visits").key("page", "/").one().await?;
    row.map_or(Ok(0), |row| row.get("hits"))
}
