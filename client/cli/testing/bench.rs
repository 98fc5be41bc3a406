//! `trefoil bench`: times reads and writes of single rows with random keys.
//!
//! With `--rate` the loop is open: each operation has a scheduled time and its latency counts from then, which avoids
//! coordinated omission. Operations more than a second late are shed. With `--in-flight` the loop is closed: each
//! worker runs one operation at a time.

mod builds;
mod load;
mod pace;
mod page;
mod process;
mod rate;
mod report;
mod session;
mod summary;
mod tally;
mod tenant;
mod timeline;
mod verify;
mod workload;

use std::future::Pending;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::args::time_span::duration;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;
pub use builds::build_warning;
pub use rate::Rate;
pub use report::ReportFile;
pub use session::Session;
pub use summary::Summary;
use tenant::{TENANTS_MAX, Tenant};
use verify::Findings;

/// How long one operation may take, including retries.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The default number of operations in flight in a closed loop.
const IN_FLIGHT: u32 = 256;
/// The maximum number of operations in flight to one node, as in a client with default settings. Further ones wait in
/// the client.
const NODE_IN_FLIGHT_MAX: usize = 1_024;
/// The maximum total size of the values of one row, in bytes.
const ROW_BYTES_MAX: u32 = 1_000_000;

/// The kind of workload.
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
Reads or writes single rows with random keys in a table of the keyspace bench, which it creates and
leaves in place. Before reading it writes every key. With --rate, latency counts from each
operation's scheduled start, so stalls are not hidden. At most 1,024 operations of a tenant are sent
to one node at once; the rest wait in the client. docs/load-testing.md has more.

Latencies cover successful operations only, so also read the counts `shed` (never sent: over 1 s
late, in a large backlog at the end, or timed out in the client's queue) and `unfinished` (abandoned
2 s after the end).

Examples:
  trefoil bench write --in-flight 64 --duration 1s
  trefoil bench mixed --rate 500 --keys 1000 --duration 1s --consistency QUORUM --json
  trefoil bench mixed --rate 20,20..80 --columns 100 --keys 20 --duration 1s --verify --html run.html")]
pub struct Bench {
    #[command(flatten)]
    options: Options,
    /// Log each tenant in as the role of its name: DIR/NAME is its TLS directory or its password file
    #[arg(long, value_name = "DIR", requires = "tenants")]
    tenant_logins: Option<PathBuf>,
    /// Write a self-contained report with charts to this file
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Compare the run in that report with this earlier report
    #[arg(long, value_name = "FILE", requires = "html")]
    compare: Option<PathBuf>,
}

/// The options that define the load.
#[derive(Debug, Args)]
pub struct Options {
    /// The workload
    pub kind: Kind,
    /// Start this many operations per second (open loop). FROM..TO is a ramp; commas separate equally long stages
    #[arg(long, value_name = "R", conflicts_with = "in_flight")]
    pub rate: Option<Rate>,
    /// Keep this many operations in flight (closed loop) [default: 256]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub in_flight: Option<u32>,
    /// How long to run, like 20s, 500ms or 2m
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = duration)]
    pub duration: Duration,
    /// Number of distinct keys of each tenant
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    pub keys: u64,
    /// Number of values in each row
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub columns: u32,
    /// Size of each value, in random bytes
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    pub value_bytes: u32,
    /// Durability of the table
    #[arg(long, default_value = "commit")]
    pub durability: Durable,
    /// Do not write the keys before reading them
    #[arg(long)]
    pub no_fill: bool,
    /// Check every read, and read all written rows back at the end; exit with 1 if one is wrong
    #[arg(long, conflicts_with = "no_fill")]
    pub verify: bool,
    /// Divide the load among tenants by weight, each with its own table and connections; separated by commas
    #[arg(long = "tenant", value_name = "NAME[=WEIGHT]", value_delimiter = ',')]
    pub tenants: Vec<Tenant>,
}

impl Bench {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        self.options.check().map_err(Error::Arguments)?;
        let report = self.html.as_deref().map(|path| ReportFile::prepare(path, self.compare.as_deref())).transpose()?;

        let admin = global.connect_with(TIMEOUT, NODE_IN_FLIGHT_MAX).await?;
        let mut clients = Vec::new();
        for Tenant { name, .. } in &self.options.tenants {
            let login = self.tenant_logins.as_ref().map(|logins| global.credentials.of_role(name, logins));
            let login = login.transpose()?;
            let credentials = login.as_ref().unwrap_or(&global.credentials);
            clients.push(global.connect_as(credentials, TIMEOUT, NODE_IN_FLIGHT_MAX).await?);
        }

        let session = Session::prepare(&self.options, global.consistency, admin, clients).await?;
        let summary = session.measure(report.is_some(), None::<Pending<()>>).await?;
        publish(&summary, global.json, report)
    }
}

/// Writes the report and prints the results. Then fails if no operation succeeded or a read was wrong.
pub fn publish(summary: &Summary, as_json: bool, report: Option<ReportFile>) -> Result<()> {
    // A failure of one output must not lose the other.
    let written = report.map(|report| report.write(summary)).transpose();

    let errors = summary.total.unsuccessful();
    if summary.total.ops == 0 && errors > 0 {
        return Err(Error::Bench { errors, last: load::failure(summary.last_error.as_deref()) });
    }

    let printed = output::line(&if as_json { summary.json().to_string() } else { summary.text() });
    if let Some(Findings { violations, first_violation: Some(first), .. }) = &summary.verified {
        return Err(Error::Verification { violations: *violations, first: first.clone() });
    }
    written.and(printed)
}

impl Options {
    /// Checks the limits that involve several options.
    fn check(&self) -> Result<(), String> {
        let tenants = &self.tenants;
        if self.columns * self.value_bytes > ROW_BYTES_MAX {
            return Err(format!("a row has at most {ROW_BYTES_MAX} bytes; lower --columns or --value-bytes"));
        }
        if tenants.len() > TENANTS_MAX {
            return Err(format!("--tenant names {} tenants; the limit is {TENANTS_MAX}", tenants.len()));
        }
        if let Some(at) = (1..tenants.len()).find(|at| tenants[..*at].iter().any(|it| it.name == tenants[*at].name)) {
            return Err(format!("--tenant names {} twice", tenants[at].name));
        }
        if self.verify && self.value_bytes < verify::VALUE_BYTES_MIN {
            return Err(format!("--verify needs --value-bytes of at least {}", verify::VALUE_BYTES_MIN));
        }
        if self.verify && self.keys * tenants.len().max(1) as u64 > verify::KEYS_MAX {
            return Err(format!("--verify tracks at most {} keys over all tenants; lower --keys", verify::KEYS_MAX));
        }
        Ok(())
    }
}

/// The word for an option's value on the command line.
fn word(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}
