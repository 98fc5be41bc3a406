//! `trefoil delete`: a row, a range of rows, or a partition.

use clap::Args;

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::values::json;

/// Arguments of `trefoil delete`.
#[derive(Debug, Args)]
#[command(after_help = "\
A full primary key deletes one row. A shorter key deletes all rows with that prefix. The partition
key alone deletes the partition, including its static columns.

Examples:
  trefoil delete demo.flights '{\"origin\": \"JFK\", \"year\": 2013, \"month\": 1, \"day\": 31}'
  trefoil delete demo.flights '{\"origin\": \"LGA\", \"year\": 2013, \"month\": 12}'")]
pub struct Delete {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// The full partition key, followed by any prefix of the clustering columns
    #[arg(value_name = "JSON-KEY", value_parser = json::object)]
    key: String,
}

impl Delete {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let name = self.table.to_string();
        let view = client.table(&name).await?;
        let key = json::read_key(&self.key, &view.table)?;

        let mut write = client.delete(&name);
        for (column, value) in view.table.partition_key().zip(key.partition) {
            write = write.key(&column.name, value);
        }
        for ((column, _), value) in view.table.clustering().zip(key.clustering) {
            write = write.key(&column.name, value);
        }

        let result = write.send().await?;
        if global.json {
            output::line(&serde_json::json!({ "timestamp_us": result.timestamp_us }).to_string())?;
        }
        Ok(())
    }
}
