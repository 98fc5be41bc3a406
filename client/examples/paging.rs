//! Reads a range of one partition page by page, and scans a table in parallel.
//!
//! Start `trefoild dev`, then run `cargo run -p trefoil-client --example paging [HOST:PORT]`.

#![allow(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;

use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use trefoil_client::{Client, Token, TokenRange, parse_cql};

const SCHEMA: &str = "
    CREATE KEYSPACE IF NOT EXISTS examples;
    CREATE TABLE IF NOT EXISTS examples.readings
        (sensor int, minute int, celsius double, PRIMARY KEY (sensor, minute));";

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

    // Throughput comes from concurrent requests: load 10 sensors of 100 readings, 64 writes at a time.
    let writes = (0..1_000).map(|n| {
        client.insert("examples.readings").key("sensor", n / 100).key("minute", n % 100).value("celsius", 21.5).send()
    });
    stream::iter(writes).buffer_unordered(64).try_for_each(async |_| Ok(())).await?;

    // The stream fetches the next page when the previous one has been consumed.
    let last_hour = client.select("examples.readings").key("sensor", 3).at_least("minute", 40);
    let mut rows = last_hour.page_rows(25).stream();
    let mut minutes = Vec::new();
    while let Some(row) = rows.try_next().await? {
        minutes.push(row.get::<i32>("minute")?);
    }
    println!("sensor 3 has {} readings from minute 40 on", minutes.len());
    assert_eq!(minutes, Vec::from_iter(40..100));

    // A read without a key scans the table. Disjoint token ranges divide the scan.
    let middle = Some(Token(0));
    let halves = [TokenRange { after: None, up_to: middle }, TokenRange { after: middle, up_to: None }];
    let scans = halves.map(|tokens| {
        let pages = client.select("examples.readings").tokens(tokens).pages();
        pages.try_fold(0, async |count, page| Ok(count + page.rows.len()))
    });
    let counts = try_join_all(scans).await?;
    println!("rows in each half of the token ring: {counts:?}");
    assert_eq!(counts.iter().sum::<usize>(), 1_000);
    Ok(())
}
