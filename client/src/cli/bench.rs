//! `trefoil bench`: reads and writes of single rows at random, timed.
//!
//! With `--rate` the loop is open: operation i is scheduled at i / rate and its latency counts from then, which avoids
//! coordinated omission. Operations more than a second late are shed. With `--in-flight` the loop is closed: each
//! worker runs one operation at a time.

mod load;
mod pace;
mod process;

use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::{Value as Json, json};
use trefoil::cql;
use trefoil_client::Client;

use super::error::{Error, Result};
use super::output::count;
use super::{Global, output};
use load::{Measured, Workload};
use pace::Pace;

/// How long one operation may take, with all attempts.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Operations in flight of a closed loop, unless said otherwise.
const IN_FLIGHT: u32 = 256;
/// Operations in flight of an open loop, at most; those that come later wait, and their time runs.
const OPEN_IN_FLIGHT_MAX: u32 = 8_192;
/// Operations sent to one node at once, as in a client with default settings; more wait in the client.
const NODE_IN_FLIGHT_MAX: usize = 1_024;

/// What is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Write whole rows
    Write,
    /// Read whole rows
    Read,
    /// Half reads, half writes
    Mixed,
}

/// When a replica acknowledges a write: each has a table of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Durable {
    /// Acknowledge after fsync
    Commit,
    /// Acknowledge immediately and fsync periodically
    Periodic,
}

/// Arguments of `trefoil bench`.
#[derive(Debug, Args)]
#[command(after_help = "\
Reads or writes single rows with random keys in bench.kv (or bench.kv_periodic), which it creates
and leaves in place. Before reading it writes every key. With --rate, latency counts from each
operation's scheduled start, so stalls are not hidden. At most 1,024 operations are sent to one node
at once; the rest wait in the client.

Latencies cover successful operations only, so also read the counts `shed` (never sent: over 1 s
late, in a large backlog at the end, or timed out in the client's queue) and `unfinished` (abandoned
2 s after the end).

Examples:
  trefoil bench write --in-flight 64 --duration 1s
  trefoil bench mixed --rate 500 --keys 1000 --duration 1s --consistency QUORUM --json")]
pub struct Bench {
    /// The workload
    kind: Kind,
    /// Start this many operations per second (open loop)
    #[arg(long, value_name = "R", conflicts_with = "in_flight", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,
    /// Keep this many operations in flight (closed loop) [default: 256]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    in_flight: Option<u32>,
    /// How long to run, like 20s, 500ms or 2m
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = duration)]
    duration: Duration,
    /// Number of distinct keys
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    keys: u64,
    /// Size of each value, in random bytes
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    value_bytes: u32,
    /// Durability of the table
    #[arg(long, default_value = "commit")]
    durability: Durable,
    /// Do not write the keys before reading them
    #[arg(long)]
    no_fill: bool,
}

/// A length of time such as 20s, 500ms or 2m.
pub fn duration(text: &str) -> Result<Duration, String> {
    let parsed: jiff::SignedDuration =
        text.parse().map_err(|_| "expected a duration like 20s, 500ms or 2m".to_owned())?;
    match Duration::try_from(parsed) {
        Ok(duration) if !duration.is_zero() && duration <= Duration::from_secs(86_400) => Ok(duration),
        _ => Err("must be greater than 0 and at most 24h".to_owned()),
    }
}

impl Bench {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let in_flight = self.in_flight.unwrap_or(if self.rate.is_some() { OPEN_IN_FLIGHT_MAX } else { IN_FLIGHT });
        let client = global.connect_with(TIMEOUT, NODE_IN_FLIGHT_MAX).await?;
        let table = self.make_table(&client).await?;
        let workload = Workload::new(&client, table, self.keys, self.value_bytes as usize);
        if self.kind != Kind::Write && !self.no_fill {
            output::note(&format!("writing {}", count(self.keys, "key")));
            let filled = workload.fill(in_flight.min(IN_FLIGHT)).await;
            if filled.ops < self.keys {
                // Reads of what is not there would be measured as if they had found something.
                return Err(Error::Fill { errors: self.keys - filled.ops, keys: self.keys, last: filled.failure() });
            }
        }
        let how = match self.rate {
            Some(rate) => format!("{} per second", count(rate, "operation")),
            None => format!("{} in flight", count(in_flight, "operation")),
        };
        output::note(&format!("{how} for {:?}", self.duration));
        let pace = Pace::new(self.rate, self.duration);
        let measured = workload.measure(self.kind, pace, in_flight).await;
        let errors = measured.errors + measured.shed + measured.unfinished;
        if measured.ops == 0 && errors > 0 {
            return Err(Error::Bench { errors, last: measured.failure() });
        }
        output::line(&if global.json { self.as_json(&measured).to_string() } else { text(&measured) })
    }

    /// The name of the table, which there is now.
    async fn make_table(&self, client: &Client) -> Result<&'static str> {
        let (name, durability) = match self.durability {
            Durable::Commit => ("bench.kv", "commit"),
            Durable::Periodic => ("bench.kv_periodic", "periodic"),
        };
        let text = format!(
            "CREATE KEYSPACE IF NOT EXISTS bench;
             CREATE TABLE IF NOT EXISTS {name} (key bigint PRIMARY KEY, value blob) WITH durability = '{durability}';"
        );
        let statements = cql::parse(&text).map_err(|error| Error::Statements { file: "bench".to_owned(), error })?;
        for statement in &statements {
            client.apply(statement).await?;
        }
        Ok(name)
    }

    fn as_json(&self, measured: &Measured) -> Json {
        let at = |quantile: f64| measured.latency_us.value_at_quantile(quantile);
        json!({
            "kind": self.kind.to_possible_value().map(|kind| kind.get_name().to_owned()),
            "rate": self.rate,
            "in_flight": self.rate.is_none().then(|| self.in_flight.unwrap_or(IN_FLIGHT)),
            "keys": self.keys,
            "value_bytes": self.value_bytes,
            "elapsed_ms": measured.elapsed.as_millis() as u64,
            "ops": measured.ops,
            "errors": measured.errors,
            "shed": measured.shed,
            "unfinished": measured.unfinished,
            "last_error": measured.last_error,
            "retries": measured.retries,
            "ops_per_s": round(measured.ops_per_s()),
            "p50_us": at(0.5),
            "p90_us": at(0.9),
            "p99_us": at(0.99),
            "p999_us": at(0.999),
            "max_us": measured.latency_us.max(),
            "cpu_us_per_op": round(measured.cpu_us_per_op()),
        })
    }
}

fn round(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

fn text(measured: &Measured) -> String {
    let at = |quantile: f64| measured.latency_us.value_at_quantile(quantile);
    let mut text = format!(
        "{} in {:.1} s: {:.0}/s, {}, {} retried, {} shed, {} unfinished\n\
         latency  p50 {} us, p90 {} us, p99 {} us, p99.9 {} us, max {} us\n\
         CPU of this process  {:.1} us per operation",
        count(measured.ops, "operation"),
        measured.elapsed.as_secs_f64(),
        measured.ops_per_s(),
        count(measured.errors, "error"),
        measured.retries,
        measured.shed,
        measured.unfinished,
        at(0.5),
        at(0.9),
        at(0.99),
        at(0.999),
        measured.latency_us.max(),
        measured.cpu_us_per_op(),
    );
    if let Some(error) = &measured.last_error {
        text += &format!("\nlast error  {error}");
    }
    text
}
