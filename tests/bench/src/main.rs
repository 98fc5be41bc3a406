//! `trefoil-bench`: measures the storage engine and backups against baselines on the same machine.
//!
//! ```text
//!   cargo run --release -p trefoil-bench -- report            the log, the memtable and the store
//!   cargo run --release -p trefoil-bench --features fjall,rocksdb -- engine   the store beside other engines
//!   cargo run --release -p trefoil-bench -- backup            the cost and speed of backups and restores
//!   valgrind --tool=callgrind target/release/trefoil-bench fixed write     instructions, which repeat exactly
//! ```
//!
//! Ratios compare alternating rounds of one run, and complete runs rewrite `tests/bench/results.md`. To measure a
//! cluster's requests, use `trefoil bench` or `.ci/run benchmark`.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command for people")]

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use report::Marks;

mod backup;
mod cluster;
mod cpu;
mod data;
mod engine;
mod engines;
mod fixed;
mod machine;
mod measure;
mod report;
mod sample;
mod train;
mod yardstick;

/// As in the binaries that are measured.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measurements end at the first thing that is not as expected; there is nothing to tell apart.
type Error = Box<dyn std::error::Error + Send + Sync>;

/// See [`Error`].
type Result<T, E = Error> = std::result::Result<T, E>;

/// Measures Trefoil against yardsticks of the same machine and run.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measures the log, the memtable and the store, and rewrites their part of tests/bench/results.md.
    Report {
        /// A short run that only checks the benchmark; writes no file unless asked to.
        #[arg(long)]
        short: bool,
        /// Also write everything as JSON into this file.
        #[arg(long)]
        json: Option<PathBuf>,
        /// Rewrite the marked part of this file instead of tests/bench/results.md.
        #[arg(long)]
        docs: Option<PathBuf>,
    },
    /// Runs the training workload of server/packaging/build-pgo, which takes a few minutes.
    #[command(hide = true)]
    Train,
    /// Measures the store beside other storage engines, and rewrites their part of tests/bench/results.md.
    Engine {
        /// How many rows.
        #[arg(long, default_value_t = 1_000_000)]
        rows: u64,
        /// Each engine is measured so many times, in turn; fewer if a round takes longer than its share of ten minutes for
        /// each million of rows.
        #[arg(long, default_value_t = 3)]
        rounds: usize,
        /// Only these, the first named first; all that are built in unless given.
        #[arg(long, value_enum, value_delimiter = ',')]
        engines: Vec<engines::Kind>,
        /// Also write everything as JSON into this file.
        #[arg(long)]
        json: Option<PathBuf>,
        /// Rewrite the marked part of this file. By default, three rounds of 1,000,000 or 10,000,000 rows with all
        /// engines rewrite tests/bench/results.md.
        #[arg(long)]
        docs: Option<PathBuf>,
    },
    /// Measures what backups cost and how fast they and restores are, prints tables, and rewrites their part of
    /// tests/bench/results.md.
    Backup {
        /// Half a minute instead of five, for a look whether it runs; writes no file unless told to.
        #[arg(long)]
        short: bool,
        /// Also write everything as JSON into this file.
        #[arg(long)]
        json: Option<PathBuf>,
        /// Rewrite the marked part of this file instead of tests/bench/results.md.
        #[arg(long)]
        docs: Option<PathBuf>,
        /// Only the parts named.
        #[arg(long, value_enum, value_delimiter = ',')]
        only: Vec<backup::Part>,
    },
    /// What `backup` starts: an S3 that serves a directory until its input ends.
    #[command(hide = true)]
    Bucket {
        /// Each directory in it is a bucket.
        directory: PathBuf,
    },
    /// What `engine` starts: one measurement in a process of its own, which prints JSON.
    #[command(hide = true)]
    Alone {
        /// An empty directory.
        #[arg(long)]
        directory: PathBuf,
        /// Which measurement.
        #[command(subcommand)]
        what: engines::Alone,
    },
    /// A fixed amount of work on one thread without sockets, to count instructions.
    Fixed {
        /// Which.
        #[arg(value_enum)]
        work: fixed::Work,
    },
}

fn main() -> ExitCode {
    let outcome = match Arguments::parse().command {
        Command::Report { short, json, docs } => report(short, json, docs),
        Command::Train => train::run(),
        Command::Engine { rows, rounds, engines, json, docs } => {
            let options = engines::Options { rows, rounds, engines };
            engine(&options, json, docs)
        }
        Command::Backup { short, json, docs, only } => backup(short, json, docs, only),
        Command::Bucket { directory } => backup::bucket::serve(&directory),
        Command::Alone { directory, what } => engines::run_alone(&what, &directory),
        Command::Fixed { work } => fixed::run(work),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn report(short: bool, json: Option<PathBuf>, docs: Option<PathBuf>) -> Result<()> {
    let plan = if short { measure::Plan::SHORT } else { measure::Plan::FULL };
    let report = measure::run(&plan)?;
    println!("{}", report.markdown());
    if let Some(file) = json {
        std::fs::write(file, format!("{:#}\n", report.json()))?;
    }
    match docs {
        Some(file) => report.rewrite(&file, &Marks::of_report()),
        None if !short => report.publish(&Marks::of_report()),
        None => Ok(()),
    }
}

fn engine(options: &engines::Options, json: Option<PathBuf>, docs: Option<PathBuf>) -> Result<()> {
    let report = engines::run(options)?;
    println!("{}", report.markdown());
    if let Some(file) = json {
        std::fs::write(file, format!("{:#}\n", report.json()))?;
    }
    match docs {
        Some(file) => report.rewrite(&file, &Marks::of_engines(options.rows)),
        None if options.is_for_the_page() => report.publish(&Marks::of_engines(options.rows)),
        None => Ok(()),
    }
}

fn backup(short: bool, json: Option<PathBuf>, docs: Option<PathBuf>, only: Vec<backup::Part>) -> Result<()> {
    let whole_run = !short && only.is_empty();
    let options = if short { backup::Options::short() } else { backup::Options::full() };
    let options = backup::Options { only, ..options };
    let report = backup::run(&options)?;
    println!("{}", report.markdown());
    if let Some(file) = json {
        std::fs::write(file, format!("{:#}\n", report.json()))?;
    }
    match docs {
        Some(file) => report.rewrite(&file, &Marks::of_backup()),
        None if whole_run => report.publish(&Marks::of_backup()),
        None => Ok(()),
    }
}
