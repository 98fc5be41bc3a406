//! `trefoil put`: writes one row.

use clap::Args;
use trefoil_driver::{Client, Write};
use trefoil_model::Table;

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::report::Report;
use crate::values::json;
use crate::values::row::RowInput;

/// Arguments of `trefoil put`.
#[derive(Debug, Args)]
#[command(after_help = "\
Omitted columns keep their values; null deletes a value. With only the partition key, the command
writes static columns.

Examples:
  echo 'CREATE TABLE IF NOT EXISTS demo.kv (key int PRIMARY KEY, value text);' | trefoil schema apply -
  trefoil put demo.kv '{\"key\": 1, \"value\": \"one\"}' --ttl 3600
  trefoil put demo.kv '{\"key\": 1, \"value\": null}' --consistency QUORUM")]
pub struct Put {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// The row, as a JSON object with one member per column
    #[arg(value_name = "JSON", value_parser = json::object)]
    row: String,
    /// Time to live of the written values; 0 means no expiry
    #[arg(long, value_name = "SECONDS")]
    ttl: Option<u32>,
}

impl Put {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let view = client.table(&self.table.to_string()).await?;
        let row = json::read_row(&self.row, &view.table)?;

        let mut write = insert(&client, &self.table.to_string(), &view.table, &row);
        if let Some(seconds) = self.ttl {
            write = write.ttl_s(seconds);
        }

        let result = write.send().await?;
        Report::default().warn(&result.warnings);
        if global.json {
            output::line(&serde_json::json!({ "timestamp_us": result.timestamp_us }).to_string())?;
        }
        Ok(())
    }
}

/// Builds the insert of a row.
pub fn insert(client: &Client, name: &str, table: &Table, row: &RowInput) -> Write {
    let mut write = client.insert(name);
    for (column, value) in table.partition_key().zip(&row.partition) {
        write = write.key(&column.name, value.clone());
    }
    for ((column, _), value) in table.clustering().zip(&row.clustering) {
        write = write.key(&column.name, value.clone());
    }
    for (place, value) in &row.cells {
        write = write.value(&table.columns[*place].name, value.clone());
    }
    write
}
