//! `trefoil scan`: prints or counts the rows of a table.

use clap::Args;
use futures_util::TryStreamExt;
use trefoil_driver::{Client, Select};
use trefoil_model::{ColumnKind, Table};

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::formats::csv;
use crate::formats::rows::{Format, Printer, columns_of, form};
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::progress::Progress;
use crate::terminal::report::Report;

/// Arguments of `trefoil scan`.
#[derive(Debug, Args)]
#[command(after_help = "\
Rows are ordered by token, then by clustering key. A partition that has only static columns is
printed with a null clustering key, and counts as one row.

Examples:
  trefoil scan demo.flights --count
  trefoil scan demo.flights --format csv --columns origin,dest,dep_delay --null NA")]
pub struct Scan {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// Print only the number of rows
    #[arg(long, conflicts_with_all = ["format", "columns", "null", "dialect", "delimiter"])]
    count: bool,
    /// Output format
    #[arg(long, default_value = "jsonl")]
    format: Format,
    /// Only these columns, in this order
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    columns: Option<Vec<String>>,
    #[command(flatten)]
    csv: csv::Style,
    /// Print the cost of the read (SSTables, blocks, tombstones) to stderr
    #[arg(long)]
    trace: bool,
}

impl Scan {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let name = self.table.to_string();

        if self.count {
            let rows = count(client.select(&name), self.trace, global.json).await?;
            let text = if global.json { serde_json::json!({ "rows": rows }).to_string() } else { rows.to_string() };
            return output::line(&text);
        }

        let view = client.table(&name).await?;
        let form = form(self.format, &self.csv)?;
        let select = select(&client, &name, &view.table, self.columns.as_deref())?;
        let mut pages = traced(select, self.trace).pages();
        let mut report = Report::default();
        let mut printer = Printer::new(&view.table, self.columns.as_deref(), form, output::stdout())?;

        while let Some(page) = pages.try_next().await? {
            report.page(&page);
            page.rows.iter().try_for_each(|row| printer.print(row))?;
        }

        printer.finish().map(drop)?;
        report.finish(global.json);
        Ok(())
    }
}

/// Builds a scan of all rows of a table, with these columns and the primary key.
pub fn select(client: &Client, name: &str, table: &Table, columns: Option<&[String]>) -> Result<Select> {
    let select = client.select(name);
    let Some(names) = columns else { return Ok(select) };
    let columns = columns_of(table, Some(names))?.into_iter();
    let others = columns.filter(|column| matches!(column.kind, ColumnKind::Static | ColumnKind::Regular));
    let mut others: Vec<&str> = others.map(|column| column.name.as_str()).collect();
    others.sort_unstable();
    others.dedup();
    Ok(select.columns(others))
}

fn traced(select: Select, is_traced: bool) -> Select {
    if is_traced { select.trace() } else { select }
}

async fn count(select: Select, is_traced: bool, json: bool) -> Result<u64> {
    let progress = Progress::rows();
    let mut pages = traced(select.columns(None::<String>), is_traced).pages();
    let mut count = 0;
    let mut report = Report::default();

    while let Some(page) = pages.try_next().await? {
        report.page(&page);
        let rows = page.rows.len() as u64;
        count += rows;
        progress.rows_done(rows);
    }

    progress.clear();
    report.finish(json);
    Ok(count)
}
