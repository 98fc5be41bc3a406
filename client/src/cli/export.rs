//! `trefoil export`: a table as a file.

use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use futures_util::TryStreamExt;

use super::destination::Destination;
use super::error::Result;
use super::progress::{Progress, Summary};
use super::rows::{Format, Printer};
use super::table_name::TableName;
use super::{Global, csv, output, scan};

/// Arguments of `trefoil export`.
#[derive(Debug, Args)]
#[command(after_help = "\
The rows are written to FILE.part, which is renamed when complete, so a failed export leaves an
existing file intact. Symbolic links are followed; devices and pipes are written directly. `trefoil
import` reads the output.

Examples:
  trefoil export demo.flights flights.csv.gz --null NA
  trefoil export demo.flights flights.jsonl")]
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
    csv: csv::Style,
}

impl Export {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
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
        let form = scan::form(Format::for_output(self.format, self.file.as_deref(), Format::Csv), &self.csv)?;
        let columns = self.columns.as_deref();
        let mut rows = scan::rows(&client, &name, &view.table, columns)?;
        let mut printer = Printer::new(&view.table, columns, form, out)?;
        let progress = Progress::rows();
        let mut count = 0;
        while let Some(row) = rows.try_next().await? {
            printer.print(&row)?;
            count += 1;
            progress.rows_done(1);
        }
        progress.clear();
        let bytes = printer.bytes;
        printer.finish()?.finish()?;
        Ok(Summary { rows: count, bytes, elapsed: started.elapsed() })
    }
}
