//! `trefoil export`: writes a table to a file.

use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use futures_util::TryStreamExt;

use super::scan;
use crate::args::part::PartOf;
use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::formats::destination::Destination;
use crate::formats::rows::Format;
use crate::formats::sink::{Encoding, FormatOptions, Selection, Sink, TimeOptions};
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::progress::{Progress, Summary};

/// Arguments of `trefoil export`.
#[derive(Debug, Args)]
#[command(after_help = "\
The rows are written to FILE.part, which is renamed when complete, so a failed export leaves an
existing file intact. Symbolic links are followed; devices and pipes are written directly. `trefoil
import` reads the output.

Examples:
  trefoil export demo.flights flights.csv.gz --null NA
  trefoil export demo.flights flights.jsonl
  trefoil export demo.flights flights-1.parquet --part 1/4 --write-times")]
pub struct Export {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// Output file, compressed if its name ends in .gz [default: stdout]
    #[arg(value_name = "FILE[.gz]")]
    file: Option<PathBuf>,
    /// Output format [default: from the file extension, else csv]
    #[arg(long)]
    format: Option<Format>,
    /// Only these columns, in this order
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    columns: Option<Vec<String>>,
    #[command(flatten)]
    options: ExportOptions,
}

/// The options that `export` and `backup export` share.
#[derive(Debug, Args)]
pub struct ExportOptions {
    #[command(flatten)]
    pub style: FormatOptions,
    /// Export only part I of N of the token ring, to run N exports in parallel
    #[arg(long, value_name = "I/N", default_value = "1/1", hide_default_value = true)]
    pub part: PartOf,
    #[command(flatten)]
    pub times: TimeOptions,
}

impl Export {
    /// Runs the command.
    pub async fn run(mut self, global: &Global) -> Result<()> {
        self.options.style.follow_name(self.format, self.file.as_deref());
        let out = Destination::open(self.file.as_deref())?;
        let is_file = out.is_file();
        let summary = self.write(global, out).await?;

        let text = if global.json { summary.json().to_string() } else { summary.text() };
        if is_file {
            return output::line(&text);
        }
        output::note(&text);
        Ok(())
    }

    async fn write(&self, global: &Global, out: Destination) -> Result<Summary> {
        let started = Instant::now();
        let client = global.connect().await?;
        let name = self.table.to_string();
        let view = client.table(&name).await?;

        let file = self.file.as_deref();
        let encoding = Encoding::new(Format::for_output(self.format, file, Format::Csv), &self.options.style, file)?;
        let selection = Selection::new(&view.table, self.columns.as_deref(), self.options.times)?;
        let select = scan::select(&client, &name, &view.table, self.columns.as_deref())?;
        let mut rows = self.options.part.rows(if selection.needs_metadata() { select.with_elements() } else { select });
        let mut sink = Sink::new(&selection, encoding, out)?;

        let progress = Progress::rows();
        let mut count = 0;
        while let Some(row) = rows.try_next().await? {
            sink.write(&row)?;
            count += 1;
            progress.rows_done(1);
        }
        progress.clear();

        let bytes = sink.finish()?;
        Ok(Summary { rows: count, bytes, elapsed: started.elapsed() })
    }
}
