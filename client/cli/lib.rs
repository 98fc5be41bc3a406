//! The `trefoil` command-line tool. Each command has its own file; `docs/commands.md` is made from its help.
//!
//! ```text
//! commands    testing, backups, security, inspect, cluster, data
//! formats     CSV, JSON Lines and Parquet files
//! values      values and rows as text and JSON
//! connection  the global options, and the `Client` that they describe
//! args        parsers of shared arguments
//! terminal    errors; results go to stdout, everything else to stderr
//! ```
//!
//! A module imports only from those below it; `tests/layering/layers.rs` has the full order.
//!
//! `tests/cluster/examples.rs` runs every line under `Examples:` in a help text against `trefoild dev --demo`.

mod args;
mod backups;
mod carried;
mod cluster;
mod completions;
mod connection;
mod data;
mod formats;
mod help;
mod ignored;
mod inspect;
mod security;
mod terminal;
mod testing;
mod values;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use futures_util::FutureExt;
use trefoil_meta::metadata::Level;

use backups::{backup, restore, revert, rewind, snapshot, undo};
use cluster::{
    clients, clock, compaction, doctor, events, flush, hints, limits, node, rebuild, region, repair, ring, status, top,
    traces, upgrade, verify,
};
use connection::global::Global;
#[cfg(feature = "fuzzing")]
pub use data::import::fuzz;
use data::{cql, delete, element, export, get, import, increment, object, put, scan, schema};
use inspect::{check, sstable};
use security::{certs, role, token};
use terminal::error::{Error, Result};
use terminal::output;
use testing::{bench, chaos, demo};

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
#[command(name = "trefoil", version = version(), after_help = AFTER_HELP, arg_required_else_help = true)]
struct CommandLine {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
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
    /// Follow the changes of a table, or feed them to Kafka or another command
    Changes(data::changes::Changes),
    /// Move from a live Cassandra cluster: check, copy and compare
    #[cfg(feature = "migrate")]
    #[command(subcommand)]
    Migrate(Box<data::migrate::MigrateCommand>),
    /// Store files of any size as chunked objects
    #[command(subcommand, after_help = object::EXAMPLES)]
    Object(object::ObjectCommand),
    /// Show the state of each node, and any problems
    Status(status::Status),
    /// Check whether one node is healthy, for probes and scripts
    Health(cluster::health::Health),
    /// Show what happened to the cluster, and who or what caused it
    Events(events::Events),
    /// Show each node's load, latency and disk times in the last hours
    History(cluster::history::History),
    /// Show each table's size, rows, latency, tombstones and largest partitions
    Tables(cluster::tables::Tables),
    /// Show the nodes that hold a partition
    Replicas(cluster::replicas::Replicas),
    /// List the recent traces of statements, or show the steps of one
    Traces(traces::Traces),
    /// Show the costliest statements, and the partitions, tables and tenants with the most requests
    Top(top::Top),
    /// List the open connections with their address, role, driver and requests
    Clients(clients::Clients),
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
    /// Revert a wrong DELETE or other writes of some period, and keep all later writes
    Revert(Box<revert::Revert>),
    /// Put live data back as it was at an earlier time
    #[command(subcommand)]
    Rewind(rewind::RewindCommand),
    /// Undo a TRUNCATE or DROP, and keep the writes made since
    Undo(undo::Undo),
    /// Create, list and drop roles, and grant and revoke their rights
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// Show or change the adaptive limit, and the quotas of roles, client addresses and tables
    Limits(limits::Limits),
    /// Show the settings of all nodes, or change rates, guardrails and logging live
    Settings(cluster::settings::Settings),
    /// Create, list and revoke the tokens with which nodes join
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Prove that all replicas are equal and heal differences, now or every night
    #[command(subcommand)]
    Repair(repair::RepairCommand),
    /// Compare all replicas of a table
    Verify(verify::Verify),
    /// Create a private CA and TLS certificates for nodes and clients, and revoke them
    #[command(subcommand, after_help = certs::EXAMPLES)]
    Certs(certs::CertsCommand),
    /// Measure read and write throughput and latency
    Bench(bench::Bench),
    /// Kill, stop, pause, delay or cut off nodes and zones of a `trefoild dev` cluster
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
    let (CommandLine { global, command }, ignored) = match parse(std::env::args_os()) {
        Ok(line) => line,
        // The message may quote an argument.
        Err(error) if error.use_stderr() && std::env::args_os().any(has_controls) => {
            output::note(error.to_string().trim_end());
            return ExitCode::from(2);
        }
        Err(error) => error.exit(),
    };

    if let Some(refusal) = ignored {
        return global.report(&Error::Arguments(refusal));
    }

    // Use one thread: the transport costs a third more on two, and every command spends most of its time waiting for
    // the cluster. The shell has a second thread, because its line editor blocks the main one.
    let mut runtime = match command {
        Command::Shell(_) => tokio::runtime::Builder::new_multi_thread(),
        _ => tokio::runtime::Builder::new_current_thread(),
    };
    let runtime = match runtime.worker_threads(1).enable_all().build() {
        Ok(runtime) => runtime,
        Err(source) => return global.report(&Error::io("start", "the runtime", source)),
    };

    match runtime.block_on(command.run(&global)) {
        Ok(()) => ExitCode::SUCCESS,
        // The reader closed the pipe, as `head` does.
        Err(error) if error.is_broken_pipe() => ExitCode::SUCCESS,
        Err(error) => global.report(&error),
    }
}

fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<(CommandLine, Option<String>), clap::Error> {
    let mut definition = help::grouped(ignored::hide(CommandLine::command()));
    let mut matches = definition.try_get_matches_from_mut(arguments).map_err(help::point_to_server)?;
    let ignored = ignored::find(&definition, &matches);
    let advice = carried::advice(&definition, &matches);
    let line = CommandLine::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut definition))?;
    // Scripts parse JSON, and paste nothing.
    if let Some(advice) = advice.filter(|_| !line.global.json && !cfg!(test)) {
        terminal::advice::set(advice);
    }
    Ok((line, ignored))
}

fn version() -> &'static str {
    let commit = trefoil_commit::when_compiled!();
    format!("{} (commit {commit}, level {})", env!("CARGO_PKG_VERSION"), Level::NEWEST).leak()
}

fn has_controls(argument: OsString) -> bool {
    argument.to_string_lossy().contains(output::is_control)
}

impl Command {
    async fn run(self, global: &Global) -> Result<()> {
        // Awaiting in each arm would inline all commands into one huge function, which is slow to compile.
        let running = match self {
            Command::Cql(command) => command.run(global).boxed_local(),
            Command::Shell(command) => command.run(global).boxed_local(),
            Command::Schema(command) => command.run(global).boxed_local(),
            Command::Put(command) => command.run(global).boxed_local(),
            Command::Get(command) => command.run(global).boxed_local(),
            Command::Delete(command) => command.run(global).boxed_local(),
            Command::Element(command) => command.run(global).boxed_local(),
            Command::Increment(command) => command.run(global).boxed_local(),
            Command::Scan(command) => command.run(global).boxed_local(),
            Command::Changes(command) => command.run(global).boxed_local(),
            Command::Import(command) => command.run(global).boxed_local(),
            Command::Export(command) => command.run(global).boxed_local(),
            #[cfg(feature = "migrate")]
            Command::Migrate(ref command) => command.run(global).boxed_local(),
            Command::Object(command) => command.run(global).boxed_local(),
            Command::Status(status) => status.run(global).boxed_local(),
            Command::Health(command) => command.run(global).boxed_local(),
            Command::History(command) => command.run(global).boxed_local(),
            Command::Tables(command) => command.run(global).boxed_local(),
            Command::Replicas(command) => command.run(global).boxed_local(),
            Command::Doctor(command) => command.run(global).boxed_local(),
            Command::Ring(command) => command.run(global).boxed_local(),
            Command::Region(command) => command.run(global).boxed_local(),
            Command::Node(command) => command.run(global).boxed_local(),
            Command::Flush(command) => command.run(global).boxed_local(),
            Command::Compaction(command) => command.run(global).boxed_local(),
            Command::Hints(command) => command.run(global).boxed_local(),
            Command::Rebuild(command) => command.run(global).boxed_local(),
            Command::Events(command) => command.run(global).boxed_local(),
            Command::Traces(command) => command.run(global).boxed_local(),
            Command::Top(command) => command.run(global).boxed_local(),
            Command::Clients(command) => command.run(global).boxed_local(),
            Command::Clock(command) => command.run(global).boxed_local(),
            Command::Upgrade(command) => command.run(global).boxed_local(),
            Command::Snapshot(command) => command.run(global).boxed_local(),
            Command::Backup(command) => command.run(global).boxed_local(),
            Command::Restore(command) => command.run(global).boxed_local(),
            Command::Revert(command) => async move { command.run(global).await }.boxed_local(),
            Command::Rewind(command) => command.run(global).boxed_local(),
            Command::Undo(command) => command.run(global).boxed_local(),
            Command::Role(command) => command.run(global).boxed_local(),
            Command::Limits(command) => command.run(global).boxed_local(),
            Command::Settings(command) => command.run(global).boxed_local(),
            Command::Token(command) => command.run(global).boxed_local(),
            Command::Repair(command) => command.run(global).boxed_local(),
            Command::Verify(command) => command.run(global).boxed_local(),
            Command::Bench(command) => command.run(global).boxed_local(),
            Command::Chaos(command) => command.run(global).boxed_local(),
            Command::Demo(command) => command.run(global).boxed_local(),
            Command::Certs(command) => command.run(global).boxed_local(),
            Command::Check(command) => return command.run(global),
            Command::Sstable(command) => return command.run(global),
            Command::Completions(command) => return command.run(CommandLine::command()),
        };
        running.await
    }
}

#[cfg(test)]
mod tests;
