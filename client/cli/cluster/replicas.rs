//! `trefoil replicas`: names the nodes that hold a partition.

use clap::Args;
use serde_json::{Value as Json, json};
use trefoil_model::cold::ColdSort;
use trefoil_proto::convert::value::from_model;
use trefoil_proto::v1::{KeyReplica, KeyReplicasRequest};

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::output::Align::{Left, Right};
use crate::values::json::{object, read_key};

/// Arguments of `trefoil replicas`.
#[derive(Debug, Args)]
#[command(after_help = "\
The partition need not exist. While a plan moves it, both its old and its new replicas are listed.

Examples:
  trefoil replicas demo.flights '{\"origin\": \"JFK\", \"year\": 2013, \"month\": 1}'")]
pub struct Replicas {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// The full partition key
    #[arg(value_name = "JSON-KEY", value_parser = object)]
    key: String,
}

impl Replicas {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let view = client.table(&self.table.to_string()).await?;
        let key = read_key(&self.key, &view.table)?.partition.into_iter().map(from_model).collect();

        let TableName { keyspace, table } = self.table;
        let request = KeyReplicasRequest { keyspace, table, key, key_json: String::new() };
        let mut found = client.key_replicas(request).await?;
        found.replicas.cold_sort_by_key(|replica| replica.node.as_ref().map(|node| node.id));

        if global.json {
            let replicas: Json = found.replicas.into_iter().map(as_json).collect();
            return output::line(
                &json!({ "token": found.token, "vnode": found.vnode, "replicas": replicas }).to_string(),
            );
        }

        let columns = [("node", Right), ("zone", Left), ("address", Left), ("state", Left)];
        let table = output::table(&columns, found.replicas.into_iter().map(as_row).collect());
        output::line(&format!("token {}, vnode {}\n{table}", found.token, found.vnode))
    }
}

fn as_json(replica: KeyReplica) -> Json {
    let node = replica.node.unwrap_or_default();
    json!({
        "node": node.id, "region": node.region, "zone": node.zone, "address": node.client_address,
        "alive": node.alive, "gaining": replica.gaining, "losing": replica.losing,
    })
}

fn as_row(replica: KeyReplica) -> Vec<String> {
    let node = replica.node.unwrap_or_default();
    let moving = match (replica.gaining, replica.losing) {
        (true, _) => ", gaining the partition",
        (_, true) => ", losing the partition",
        _ => "",
    };
    let state = format!("{}{moving}", if node.alive { "up" } else { "down" });
    vec![node.id.to_string(), format!("{}/{}", node.region, node.zone), node.client_address, state]
}
