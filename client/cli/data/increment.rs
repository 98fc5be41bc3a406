//! `trefoil increment`: adds to counters.

use clap::Args;

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::report::Report;
use crate::values::json;

/// Arguments of `trefoil increment`.
#[derive(Debug, Args)]
#[command(after_help = "\
An increment is not idempotent, so it is never retried after an unknown outcome: it may or may not
have been applied.

Examples:
  echo 'CREATE TABLE IF NOT EXISTS demo.hits (page text PRIMARY KEY, views counter, bytes counter);' \\
    | trefoil schema apply -
  trefoil increment demo.hits '{\"page\": \"/\"}' views=1 bytes=1432")]
pub struct Increment {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// The full primary key, or only the partition key for static counters
    #[arg(value_name = "JSON-KEY", value_parser = json::object)]
    key: String,
    /// A counter column and the amount to add, which may be negative
    #[arg(value_name = "COLUMN=N", required = true, value_parser = add)]
    adds: Vec<(String, i64)>,
}

fn add(text: &str) -> std::result::Result<(String, i64), String> {
    let (column, number) = text.rsplit_once('=').ok_or("expected COLUMN=N, as in views=1")?;
    let number = number.parse().map_err(|error| format!("{number} is not a 64-bit integer: {error}"))?;
    Ok((column.to_owned(), number))
}

impl Increment {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let name = self.table.to_string();
        let view = client.table(&name).await?;
        let key = json::read_key(&self.key, &view.table)?;

        let mut increment = client.increment(&name);
        for (column, value) in view.table.partition_key().zip(key.partition) {
            increment = increment.key(&column.name, value);
        }
        for ((column, _), value) in view.table.clustering().zip(key.clustering) {
            increment = increment.key(&column.name, value);
        }
        for (column, number) in self.adds {
            increment = increment.add(column, number);
        }

        let result = increment.send().await?;
        Report::default().warn(&result.warnings);
        if global.json {
            output::line(&serde_json::json!({ "stamp": result.stamp }).to_string())?;
        }
        Ok(())
    }
}
