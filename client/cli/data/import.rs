//! `trefoil import`: loads a file of rows into a table.
//!
//! ```text
//! file ─► source (a thread: unpack, split, parse, at most a few chunks ahead) ─► groups by partition ─► load (many in flight)
//! ```
//!
//! Each row gets its timestamp when its line is read, and timestamps increase with the line number. Writing a row is
//! therefore idempotent, and the later of two lines with the same key wins in whatever order they arrive. An import can
//! retry through node failures and resume at any line. Counters are the exception; see `counters`. The nodes check the
//! highest timestamp of each request against their clocks.

mod counters;
mod csv_file;
mod encoding;
#[cfg(any(test, feature = "fuzzing"))]
#[cfg_attr(not(test), allow(dead_code, reason = "only the library exports it"))]
pub mod fuzz;
mod input;
mod json_file;
pub(crate) mod keys;
mod layout;
pub(crate) mod load;
mod names;
#[cfg(feature = "parquet")]
mod parquet_directory;
#[cfg(feature = "parquet")]
mod parquet_file;
mod rejects;
mod source;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use serde_json::json;
use trefoil_model::{Table, Type};
use trefoil_proto::v1::ZoneOwners;

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::formats::rows::Format;
use crate::formats::write_times::MissingTimes;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;
use crate::terminal::progress::{Progress, Summary};
use counters::CounterLoad;
use csv_file::CsvOptions;
use load::{Load, Loaded, Target};
use rejects::RejectFile;
use source::{Rejects, Source};

/// The default number of requests in flight with one node per zone, and for counters.
const IN_FLIGHT: usize = 64;

/// The upper limit of the default number of requests in flight.
const IN_FLIGHT_MAX: usize = 8_192;

/// Arguments of `trefoil import`.
#[derive(Debug, Args)]
#[command(after_help = "\
A CSV file has a header that names the columns, in any order; the separator, the line ends and a
title above the header are detected. A JSON Lines file has one object per line. If two lines have
the same key, the later one wins. See docs/import-export.md.

A bad line stops the import, which prints the --skip-lines value to resume with. Importing a line
twice is harmless, except for counters: their values are added.

Examples:
  trefoil export demo.flights for-cqlsh.csv --dialect cqlsh
  trefoil import demo.flights for-cqlsh.csv --dialect cqlsh --missing-times now
  trefoil export demo.flights flights.csv.gz --null NA
  trefoil import demo.flights flights.csv.gz --null NA --consistency QUORUM
  trefoil import demo.flights flights.csv.gz --null NA --skip-lines 2500 --max-errors 100 --reject bad.csv")]
pub struct Import {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// Input file, decompressed if its name ends in .gz, or a directory of Parquet files; - reads stdin
    #[arg(value_name = "FILE[.gz]")]
    file: PathBuf,
    /// Input format [default: from the file extension]
    #[arg(long)]
    format: Option<Format>,
    #[command(flatten)]
    csv: CsvOptions,
    /// The write time and TTL of values that lack them, if others have them or cqlsh or DSBulk wrote the file
    /// [default: stop]
    #[arg(long, value_name = "TIMES")]
    missing_times: Option<MissingTimes>,
    /// Skip the first N lines; a CSV header counts as a line, but is still read
    #[arg(long, value_name = "N", default_value_t = 0)]
    skip_lines: u64,
    /// Skip up to N bad lines instead of stopping
    #[arg(long, value_name = "N", default_value_t = 0)]
    max_errors: u64,
    /// Copy bad lines to this file; with --skip-lines, append to it
    #[arg(long, value_name = "FILE", requires = "max_errors")]
    reject: Option<PathBuf>,
    /// Maximum number of concurrent requests [default: 64, and up to 8192 in a large cluster]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    in_flight: Option<u32>,
}

/// The default number of requests in flight. Nodes batch the rows that they have at one time, so each needs as many as
/// it would have in a small cluster. The rows that replace one batch are spread over all nodes, so larger zones need
/// more still.
fn default_in_flight(zones: &[ZoneOwners]) -> usize {
    let nodes = zones.iter().map(|zone| BTreeSet::from_iter(&zone.owners).len()).max().unwrap_or(1);
    (IN_FLIGHT * nodes * nodes.min(4)).clamp(IN_FLIGHT, IN_FLIGHT_MAX)
}

impl Import {
    /// Runs the command.
    pub async fn run(mut self, global: &Global) -> Result<()> {
        // mimalloc asks for huge pages, which add a third to the small heap of an import. A failure only costs memory.
        #[cfg(target_os = "linux")]
        let _ = rustix::thread::disable_transparent_huge_pages(true);

        let started = Instant::now();
        let format = self.format()?;
        self.csv.check(format == Format::Csv)?;
        if let Some(reject) = &self.reject {
            rejects::check_is_not_input(reject, &self.file)?;
            if format == Format::Parquet && Format::of_file(reject).is_some_and(|format| format != Format::Jsonl) {
                return Err(Error::Usage("bad Parquet rows are written as JSON Lines; name the --reject file *.jsonl"));
            }
        }

        let given = self.in_flight.map(|in_flight| in_flight as usize);
        let client = global.connect_with(load::TIMEOUT, given.unwrap_or(IN_FLIGHT_MAX)).await?;
        let name = self.table.to_string();
        let view = client.table(&name).await?;
        if self.reject.is_some() && counters::has_static_counters(&view.table) {
            return Err(Error::Usage(
                "importing a --reject file would add this table's static counters twice; fix bad lines in place",
            ));
        }

        if !counters::has_counters(&view.table) {
            self.csv.clock_offset_s = load::learn_cluster_time(&client, &name).await;
        }

        let mut source = Source::open(&self.file, format, view.table.clone().into(), &self.csv, self.skip_lines)?;
        source.missing_times = self.missing_times;
        // The reject file is opened after the input, so that an import that cannot start leaves it alone.
        let reject_file = self.reject.as_deref().map(|path| RejectFile::open(path, self.skip_lines > 0)).transpose()?;
        let rejects = Rejects::new(self.max_errors, reject_file.clone());
        let progress = Progress::of_file(source.file_bytes());

        if let Some(column) = rounded_key(&view.table).filter(|_| self.csv.conventions.round) {
            progress.note(&format!(
                "warning: --round rounds the key column {column}; rows whose keys become equal overwrite each other"
            ));
        }

        let position = source.position();
        let clock = client.clone();
        let (chunks, thread) = source.start(move || clock.next_timestamp_us(), rejects, progress.clone());
        let target = Target {
            client: &client,
            name,
            view,
            clock_offset_s: self.csv.clock_offset_s,
            has_warned: Cell::new(false),
        };
        let skip_lines = self.skip_lines;
        let loaded = if counters::has_counters(&target.view.table) {
            let in_flight = given.unwrap_or(IN_FLIGHT);
            let progress = progress.clone();
            let position = position.clone();
            CounterLoad { target, in_flight, skip_lines, progress, position }.run(chunks).await
        } else {
            let in_flight = match given {
                Some(given) => given,
                None => client.ring().await.map_or(IN_FLIGHT, |ring| default_in_flight(&ring.zones)),
            };
            Load::new(target, in_flight, skip_lines, progress.clone(), position.clone()).run(chunks).await
        };

        progress.clear();
        if let (Err(stopped), Some(file)) = (&loaded, &reject_file) {
            file.stop_after(stopped.done_through);
        }
        let (loaded, rejected) = source::ended(loaded, thread)?;
        let summary = Summary { rows: loaded.rows, bytes: position.unpacked(), elapsed: started.elapsed() };
        print_summary(global, &summary, &loaded, rejected)
    }

    fn format(&self) -> Result<Format> {
        if self.file != Path::new("-") && self.file.is_dir() {
            let only = Error::Usage("only Parquet is read from a directory; import its files one by one");
            return self.format.is_none_or(|format| format == Format::Parquet).then_some(Format::Parquet).ok_or(only);
        }
        let unknown = Error::Usage("cannot infer the format from the file name; add --format csv or --format jsonl");
        self.format.or_else(|| Format::of_file(&self.file)).ok_or(unknown)
    }
}

/// A column of the primary key that `--round` can change.
fn rounded_key(table: &Table) -> Option<&str> {
    let mut key = table.partition_key().chain(table.clustering().map(|(column, _)| column));
    let mut is_rounded = |ty: &Type| matches!(ty, Type::Timestamp | Type::Float | Type::Double);
    key.find(|column| column.ty.any(&mut is_rounded)).map(|column| column.name.as_str())
}

fn print_summary(global: &Global, summary: &Summary, loaded: &Loaded, rejected: u64) -> Result<()> {
    if !global.json {
        let mut text = summary.text();
        if rejected > 0 {
            text += &format!(", {} skipped", output::count(rejected, "bad line"));
        }
        if loaded.expired > 0 {
            text += &format!(", {} left out", output::count(loaded.expired, "expired row"));
        }
        if loaded.retries > 0 {
            text += &format!(", {} retried", output::count(loaded.retries, "request"));
        }
        return output::line(&text);
    }

    let mut summary = summary.json();
    if let Some(fields) = summary.as_object_mut() {
        fields.insert("rejected".to_owned(), json!(rejected));
        fields.insert("expired".to_owned(), json!(loaded.expired));
        fields.insert("requests".to_owned(), json!(loaded.requests));
        fields.insert("retries".to_owned(), json!(loaded.retries));
    }
    output::line(&summary.to_string())
}

#[cfg(test)]
mod tests;
