//! Creates a table, then writes, reads and deletes a row.
//!
//! Start `trefoild dev`, then run `cargo run -p trefoil-client --example quick_start [HOST:PORT]`.

#![allow(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;

use trefoil_client::{Client, parse_cql};

const SCHEMA: &str = "
    CREATE KEYSPACE IF NOT EXISTS examples;
    CREATE TABLE IF NOT EXISTS examples.users (id int PRIMARY KEY, name text, email text);";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    run(&std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9440".to_owned())).await
}

/// Runs the example against the cluster that has a node at `endpoint`.
pub async fn run(endpoint: &str) -> Result<(), Box<dyn Error>> {
    // Requests use LOCAL_QUORUM by default, so a read sees every write that was acknowledged before it.
    let client = Client::connect(endpoint).await?;
    for statement in parse_cql(SCHEMA)? {
        client.apply(&statement).await?;
    }

    client.insert("examples.users").key("id", 1).value("name", "Ada").send().await?;

    let row = client.select("examples.users").key("id", 1).one().await?.ok_or("user 1 is missing")?;
    let name: String = row.get("name")?;
    // A column that may be null is read as an Option.
    let email: Option<String> = row.get("email")?;
    println!("user 1: name {name}, email {email:?}");
    assert_eq!((name.as_str(), email), ("Ada", None));

    client.delete("examples.users").key("id", 1).send().await?;
    assert!(client.select("examples.users").key("id", 1).one().await?.is_none());
    Ok(())
}
