//! The `trefoil` command-line tool. Each command has its own file; `docs/cli.md` is the user's reference.
//!
//! ```text
//! arguments ─► command ─► connect ─► Client (the library) ─► cluster
//!                 ├─► text, json, csv    convert values
//!                 ├─► offline            reads the files of a stopped node
//!                 └─► output             results to stdout, everything else to stderr
//! ```
//!
//! `tests/cluster/examples.rs` runs every line under `Examples:` in a help text against `trefoild dev --demo`.

mod backup;
mod bench;
mod certs;
mod chaos;
mod check;
mod clock;
mod compaction;
mod completions;
mod connect;
mod consistency;
mod cql;
mod cql_file;
mod credentials;
mod csv;
mod delete;
mod demo;
mod destination;
mod doctor;
mod duration;
mod element;
mod error;
mod events;
mod export;
mod flush;
mod get;
mod hints;
mod import;
mod increment;
mod interrupt;
mod json;
mod limits;
mod lines;
mod merged;
mod node;
mod object;
mod offline;
mod output;
#[cfg(feature = "parquet")]
mod parquet;
mod part;
mod point_in_time;
mod progress;
mod put;
mod rebuild;
mod recovery_point;
mod region;
mod regions;
mod repair;
mod replication;
mod report;
mod restore;
mod ring;
mod role;
mod row;
mod rows;
mod scan;
mod schema;
mod sink;
mod snapshot;
mod spelling;
mod sstable;
mod status;
mod table_name;
mod text;
mod token;
mod top;
mod upgrade;
mod verify;
mod write_times;

use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use trefoil_client::Consistency;

use error::{Error, Result};
#[cfg(feature = "fuzzing")]
#[allow(unused_imports, reason = "only the library exports it")]
pub use import::fuzz;

/// The first node of `trefoild dev`.
const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:9440";

const AFTER_HELP: &str = "\
Exit codes: 0 success, 1 failure, 2 usage error. docs/data-model.md describes how values are written
as JSON. The examples in all help texts work on the cluster that `trefoild dev --demo` starts.

Examples:
  trefoil status
  trefoil schema show
  trefoil cql 'SELECT origin, dest, dep_delay FROM demo.flights LIMIT 3'
  trefoil get demo.flights '{\"origin\": \"JFK\", \"year\": 2013, \"month\": 1}' --limit 3
  trefoil scan demo.flights --count --consistency QUORUM
  trefoil export demo.flights flights.csv";

/// Read, write and administer a Trefoil cluster
#[derive(Debug, Parser)]
#[command(name = "trefoil", version, after_help = AFTER_HELP, arg_required_else_help = true)]
struct CommandLine {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

/// Options that every command accepts.
#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
struct Global {
    /// Nodes to contact first, separated by commas; the others are discovered from them
    #[arg(
        long,
        global = true,
        env = "TREFOIL_ENDPOINT",
        default_value = DEFAULT_ENDPOINT,
        value_delimiter = ',',
        value_name = "URL"
    )]
    endpoint: Vec<String>,
    /// Send every request to this node, to see the cluster as it does
    #[arg(long, global = true, value_name = "ID")]
    coordinator: Option<u32>,
    /// How long to wait for a node to start listening [default: 0 for commands that only show status, else 15]
    #[arg(long, global = true, env = "TREFOIL_CONNECT_WAIT", value_name = "SECONDS")]
    connect_wait: Option<u32>,
    /// Print results and errors as JSON
    #[arg(long, global = true)]
    json: bool,
    /// Consistency level: ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE, LOCAL_QUORUM or EACH_QUORUM
    #[arg(
        long,
        global = true,
        default_value = "LOCAL_QUORUM",
        value_parser = consistency::parse,
        value_name = "LEVEL"
    )]
    consistency: Consistency,
    #[command(flatten)]
    locality: regions::Locality,
    #[command(flatten)]
    credentials: credentials::Credentials,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run CQL statements from an argument or a file
    Cql(cql::Cql),
    /// Run CQL statements interactively
    Shell(cql::Shell),
    /// Create, alter, drop and show keyspaces, tables and types
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// Write one row
    Put(put::Put),
    /// Read a row, or all rows with a key prefix
    Get(get::Get),
    /// Delete a row, all rows with a key prefix, or a partition
    Delete(delete::Delete),
    /// Read, write or delete individual elements of a collection or user-defined type
    #[command(subcommand)]
    Element(element::ElementCommand),
    /// Increment or decrement the counters of a row
    Increment(increment::Increment),
    /// Print or count the rows of a table
    Scan(scan::Scan),
    /// Load a CSV, JSON Lines or Parquet file into a table
    Import(import::Import),
    /// Write a table to a CSV, JSON Lines or Parquet file
    Export(export::Export),
    /// Store files of any size as chunked objects
    #[command(subcommand, after_help = object::EXAMPLES)]
    Object(object::ObjectCommand),
    /// Show the state of each node, and any problems
    Status(status::Status),
    /// Show what happened to the cluster, and who or what caused it
    Events(events::Events),
    /// Show the partitions, tables and tenants with the most requests
    Top(top::Top),
    /// Check this host and the cluster: clocks, limits, disks, certificates, versions and the bucket
    Doctor(doctor::Doctor),
    /// Show each node's share of the token ring, or grow and shrink the cluster
    Ring(ring::Ring),
    /// List, replace, remove and decommission nodes
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Add a region from a backup, or remove one
    #[command(subcommand)]
    Region(region::RegionCommand),
    /// Flush memtables to SSTables on every live node, and wait for completion
    Flush(flush::Flush),
    /// Show compaction progress and SSTable statistics, or start a major compaction
    Compaction(compaction::Compaction),
    /// Show, pause, resume or drop hinted handoff
    Hints(hints::Hints),
    /// Show vnodes that await a rebuild, or accept data loss to unblock them
    Rebuild(rebuild::Rebuild),
    /// Show the cluster's clock, or resume writes after the clocks were far ahead
    Clock(clock::Clock),
    /// Show or finish a rolling upgrade
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Create, list, remove and export local snapshots
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Create, inspect and maintain backups in object storage
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Restore tables from a backup, optionally to a point in time
    #[command(subcommand)]
    Restore(restore::RestoreCommand),
    /// Create, list and drop roles, and grant and revoke their rights
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// Show or change the adaptive limit, and the quotas of roles, client addresses and tables
    Limits(limits::Limits),
    /// Create, list and revoke the tokens with which nodes join
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Prove that all replicas are equal and heal differences, now or every night
    #[command(subcommand)]
    Repair(repair::RepairCommand),
    /// Compare all replicas of a table
    Verify(verify::Verify),
    /// Create a private CA and TLS certificates for nodes and clients
    #[command(subcommand, after_help = certs::EXAMPLES)]
    Certs(certs::CertsCommand),
    /// Measure read and write throughput and latency
    Bench(bench::Bench),
    /// Kill, pause, delay or cut off nodes and zones of a `trefoild dev` cluster
    Chaos(chaos::Chaos),
    /// Double a new local cluster and kill a zone under a steady load, and write a report
    Demo(demo::Demo),
    /// Check a stopped node's data directory for corruption
    Check(check::Check),
    /// Inspect the SSTables of a stopped node or a snapshot
    #[command(subcommand)]
    Sstable(sstable::SstableCommand),
    /// Print a shell completion script
    Completions(completions::Completions),
}

/// Runs the command of this process's arguments.
pub fn run() -> ExitCode {
    let CommandLine { global, command } = match CommandLine::try_parse() {
        Ok(line) => line,
        // The message may quote an argument.
        Err(error) if error.use_stderr() && std::env::args_os().any(has_controls) => {
            output::note(error.to_string().trim_end());
            return ExitCode::from(2);
        }
        Err(error) => error.exit(),
    };
    // One thread: the transport costs a third more on two, and every command waits for the cluster most of its time.
    // The shell has a second, because its line editor blocks the main thread.
    let mut runtime = match command {
        Command::Shell(_) => tokio::runtime::Builder::new_multi_thread(),
        _ => tokio::runtime::Builder::new_current_thread(),
    };
    let runtime = match runtime.worker_threads(1).enable_all().build() {
        Ok(runtime) => runtime,
        Err(source) => return report(&global, &Error::io("start", "the runtime", source)),
    };
    match runtime.block_on(command.run(&global)) {
        Ok(()) => ExitCode::SUCCESS,
        // The reader closed the pipe, as `head` does.
        Err(error) if error.is_broken_pipe() => ExitCode::SUCCESS,
        Err(error) => report(&global, &error),
    }
}

fn has_controls(argument: std::ffi::OsString) -> bool {
    argument.to_string_lossy().contains(output::is_control)
}

fn report(global: &Global, error: &Error) -> ExitCode {
    let text = if global.json {
        serde_json::json!({ "error": error.to_string(), "exit_code": error.exit_code() }).to_string()
    } else {
        format!("error: {error}")
    };
    output::note(&text);
    ExitCode::from(error.exit_code())
}

impl Command {
    async fn run(self, global: &Global) -> Result<()> {
        match self {
            Command::Cql(command) => command.run(global).await,
            Command::Shell(command) => command.run(global).await,
            Command::Schema(command) => command.run(global).await,
            Command::Put(command) => command.run(global).await,
            Command::Get(command) => command.run(global).await,
            Command::Delete(command) => command.run(global).await,
            Command::Element(command) => command.run(global).await,
            Command::Increment(command) => command.run(global).await,
            Command::Scan(command) => command.run(global).await,
            Command::Import(command) => command.run(global).await,
            Command::Export(command) => command.run(global).await,
            Command::Object(command) => command.run(global).await,
            Command::Status(status) => status.run(global).await,
            Command::Doctor(command) => command.run(global).await,
            Command::Ring(command) => command.run(global).await,
            Command::Region(command) => command.run(global).await,
            Command::Node(command) => command.run(global).await,
            Command::Flush(command) => command.run(global).await,
            Command::Compaction(command) => command.run(global).await,
            Command::Hints(command) => command.run(global).await,
            Command::Rebuild(command) => command.run(global).await,
            Command::Events(command) => command.run(global).await,
            Command::Top(command) => command.run(global).await,
            Command::Clock(command) => command.run(global).await,
            Command::Upgrade(command) => command.run(global).await,
            Command::Snapshot(command) => command.run(global).await,
            Command::Backup(command) => command.run(global).await,
            Command::Restore(command) => command.run(global).await,
            Command::Role(command) => command.run(global).await,
            Command::Limits(command) => command.run(global).await,
            Command::Token(command) => command.run(global).await,
            Command::Repair(command) => command.run(global).await,
            Command::Verify(command) => command.run(global).await,
            Command::Bench(command) => command.run(global).await,
            Command::Chaos(command) => command.run(global).await,
            Command::Demo(command) => command.run(global).await,
            Command::Certs(command) => command.run(global),
            Command::Check(command) => command.run(global),
            Command::Sstable(command) => command.run(global),
            Command::Completions(command) => command.run(),
        }
    }
}

#[cfg(test)]
mod tests;
