//! `trefoil sstable`: inspects the SSTables of a stopped node, a snapshot or a copy.

mod dump;
mod stats;
mod verify;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use super::offline::{self, Sstables};
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// Subcommands of `trefoil sstable`.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
These commands only read. They refuse the files of a running node, except those in a snapshot. A
damaged file is reported, the remaining files are still read, and the exit code is 1.

Examples:
  # Stop the cluster first.
  trefoil sstable verify trefoil-dev/node-1/data/store/data
  trefoil sstable stats trefoil-dev/node-1/data/store/data
  trefoil sstable dump trefoil-dev/node-1/data/store/data > dump.jsonl")]
pub enum SstableCommand {
    /// Print partitions, rows and range tombstones as JSON Lines
    #[command(after_help = "\
The first line describes the file and its column types. Each further line is a `partition` (with
`token`, `deletion`, `static`), a `row` (with `marker`, `deletion`, `cells`), or a `change`: the
range tombstone in force from that bound on, or null. Non-frozen collections appear under `complex`,
with `elements` that each have a `path`; counters have `shards`.

If a store or snapshot manifest next to the file describes the table, columns have names and keys
are JSON objects. Otherwise keys are printed in hex, as range bounds always are. The first line's
`keys` says which.")]
    Dump(Target),
    /// Show row counts, key and timestamp ranges, sizes and vnodes
    Stats(Target),
    /// Verify all checksums, the index, filter and statistics, and the file hash if a manifest lists the file
    Verify(Target),
}

/// The SSTables to inspect.
#[derive(Debug, Args)]
pub struct Target {
    /// An SSTable, or a directory of .sst files
    #[arg(value_name = "FILE|DIR")]
    path: PathBuf,
}

impl SstableCommand {
    /// Runs the command.
    pub fn run(self, global: &Global) -> Result<()> {
        match self {
            SstableCommand::Dump(target) => target.each(global, |path, sstables| dump::dump(path, &sstables.tables())),
            SstableCommand::Stats(target) => target.each(global, |path, _| stats::show(path, global)),
            SstableCommand::Verify(target) => verify::run(&Sstables::at(&target.path)?, global),
        }
    }
}

impl Target {
    /// Calls `show` for each file. A damaged file is reported, and the remaining files are still processed.
    fn each(&self, global: &Global, mut show: impl FnMut(&Path, &Sstables) -> Result<()>) -> Result<()> {
        let sstables = Sstables::at(&self.path)?;
        let mut faults = 0;
        for path in &sstables.paths {
            match show(path, &sstables) {
                Err(Error::Store(error)) => {
                    faults += 1;
                    output::note(&if global.json { offline::fault(&error).to_string() } else { error.to_string() });
                }
                other => other?,
            }
        }
        if faults == 0 { Ok(()) } else { Err(Error::Faults(faults)) }
    }
}
