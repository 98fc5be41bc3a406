//! `trefoil get`: one row, or all rows with a key prefix.

use clap::Args;
use futures_util::TryStreamExt;

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::formats::rows::{Form, Printer};
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::report::Report;
use crate::values::json;

/// Arguments of `trefoil get`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints one JSON object per row. If no row matches, it prints nothing and exits with 0.

Examples:
  trefoil get demo.flights '{\"origin\": \"JFK\", \"year\": 2013, \"month\": 1}' --limit 10
  trefoil get demo.flights '{\"origin\": \"JFK\", \"year\": 2013, \"month\": 1, \"day\": 1}' --trace")]
pub struct Get {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// The full partition key, followed by any prefix of the clustering columns
    #[arg(value_name = "JSON-KEY", value_parser = json::object)]
    key: String,
    /// Maximum number of rows
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print the cost of the read (SSTables, blocks, tombstones) to stderr
    #[arg(long)]
    trace: bool,
}

impl Get {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let name = self.table.to_string();
        let view = client.table(&name).await?;
        let key = json::read_key(&self.key, &view.table)?;

        let mut select = client.select(&name).limit(self.limit.unwrap_or(0));
        for (column, value) in view.table.partition_key().zip(key.partition) {
            select = select.key(&column.name, value);
        }
        for ((column, _), value) in view.table.clustering().zip(key.clustering) {
            select = select.key(&column.name, value);
        }

        let mut printer = Printer::new(&view.table, None, Form::JsonLines, output::stdout())?;
        if self.trace {
            select = select.trace();
        }

        let mut pages = select.pages();
        let mut report = Report::default();
        while let Some(page) = pages.try_next().await? {
            report.page(&page);
            page.rows.iter().try_for_each(|row| printer.print(row))?;
        }

        printer.finish().map(drop)?;
        report.finish(global.json);
        Ok(())
    }
}
