//! Handles failed writes: one that was certainly not applied, and one whose outcome is unknown.
//!
//! Start `trefoild dev`, then run `cargo run -p trefoil-client --example errors [HOST:PORT]`.

#![allow(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;
use std::time::Duration;

use trefoil_client::{Client, Outcome, Write, parse_cql};

const SCHEMA: &str = "
    CREATE KEYSPACE IF NOT EXISTS examples;
    CREATE TABLE IF NOT EXISTS examples.orders (id int PRIMARY KEY, events list<text>);";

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
    client.delete("examples.orders").key("id", 1).send().await?;

    // NOT_APPLIED: no replica has the write, and none ever will.
    let invalid = client.update("examples.orders").key("id", "one").append("events", vec!["paid"]);
    let error = invalid.send().await.err().ok_or("text was accepted as an int")?;
    println!("{:?}, {:?}: {error}", error.code(), error.outcome());
    assert_eq!(error.outcome(), Outcome::NotApplied);

    // UNKNOWN: the write may or may not be applied. The client retries until its timeout. To keep trying after that,
    // fix the timestamp and a unique request ID first, so that every send is the same write.
    let paid = client.update("examples.orders").key("id", 1).append("events", vec!["paid"]);
    let paid = paid.clock_timestamp_us(client.next_timestamp_us()).request_id(rand::random());
    send_persistently(&paid).await?;

    // Sending it again, as after a lost response, does not append a second element.
    send_persistently(&paid).await?;
    let row = client.select("examples.orders").key("id", 1).one().await?.ok_or("order 1 is missing")?;
    let events: Vec<String> = row.get("events")?;
    println!("events of order 1: {events:?}");
    assert_eq!(events, ["paid"]);
    Ok(())
}

/// Sends an idempotent write, and resends it up to three times if its outcome is unknown.
async fn send_persistently(write: &Write) -> trefoil_client::Result<()> {
    let unknown = match write.clone().send().await {
        Err(error) if error.outcome() == Outcome::Unknown => error,
        result => return result.map(drop),
    };
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if write.clone().send().await.is_ok() {
            return Ok(());
        }
    }
    // Only a success resolves the doubt: a later NOT_APPLIED says nothing about the first send.
    Err(unknown)
}
