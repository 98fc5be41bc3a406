//! `trefoil clients`: lists the open connections of all nodes.

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use jiff::SignedDuration;
use serde_json::{Value as Json, json};
use trefoil_proto::v1::{ClientConnection, ListClientsRequest, ListClientsResponse};

use super::asked;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::output::Align::{Left, Right};

/// Arguments of `trefoil clients`.
#[derive(Debug, Args)]
#[command(after_help = "\
Lists the connections of the CQL and gRPC ports, those with the most requests first. Requests count
from the start of a connection. The driver is what the client says it is.

Examples:
  trefoil clients
  trefoil clients --address 127.0.0.1 --node 1 --limit 3 --json")]
pub struct Clients {
    /// Show N connections, at most 1000
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Only the connections to these nodes, separated by commas
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    node: Vec<u32>,
    /// Only the connections of this role
    #[arg(long, value_name = "NAME")]
    role: Option<String>,
    /// Only the connections from this address; a port, as in the slow log, is ignored
    #[arg(long, value_name = "IP", value_parser = ip_address)]
    address: Option<IpAddr>,
}

fn ip_address(text: &str) -> Result<IpAddr, &'static str> {
    let with_port = text.parse::<SocketAddr>().map(|address| address.ip());
    with_port.or_else(|_| text.parse::<IpAddr>()).map_err(|_| "expected an IP address, like 10.0.0.7")
}

impl Clients {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let role = self.role.unwrap_or_default();
        let address = self.address.map(|ip| ip.to_string()).unwrap_or_default();
        let request = ListClientsRequest { limit: self.limit, nodes: self.node, role, address };
        let listed = global.connect_for_status().await?.list_clients(request).await?;
        let answered = asked::require_any(&listed.nodes);

        if global.json {
            output::line(&as_json(&listed).to_string())?;
        } else {
            if answered.is_ok() {
                output::line(&as_text(&listed))?;
            }
            asked::warn(&listed.nodes, "connections");
        }
        answered
    }
}

fn as_json(listed: &ListClientsResponse) -> Json {
    let connection = |it: &ClientConnection| {
        json!({
            "node": it.node, "address": it.address, "role": given(&it.role), "driver": given(&it.driver),
            "protocol": it.protocol, "protocol_version": it.protocol_version, "tls": it.tls,
            "connected_s": it.connected_s, "requests": it.requests,
        })
    };
    let connections: Json = listed.connections.iter().map(connection).collect();
    json!({ "connections": connections, "total": listed.total, "nodes": asked::as_json(&listed.nodes) })
}

fn as_text(listed: &ListClientsResponse) -> String {
    let total = output::count(listed.total, "connection");
    if listed.connections.is_empty() {
        return total;
    }

    let columns = [
        ("node", Right),
        ("address", Left),
        ("role", Left),
        ("protocol", Left),
        ("tls", Left),
        ("age", Right),
        ("requests", Right),
        ("driver", Left),
    ];

    let table = output::table(&columns, listed.connections.iter().map(row).collect());
    match listed.connections.len() {
        shown if shown as u64 == listed.total => format!("{table}\n{total}"),
        shown => format!("{table}\n{shown} of {total}; see --limit, --node, --role and --address"),
    }
}

fn row(it: &ClientConnection) -> Vec<String> {
    // Text is escaped even in a pipe, because that often ends in a pager or in `watch`.
    let text = |text: &str| output::escaped(given(text).unwrap_or("-")).into_owned();
    let protocol = match it.protocol_version {
        0 => text(&it.protocol),
        version => format!("{} v{version}", text(&it.protocol)),
    };
    vec![
        it.node.to_string(),
        text(&it.address),
        text(&it.role),
        protocol,
        if it.tls { "yes" } else { "no" }.to_owned(),
        format!("{:#}", SignedDuration::from_secs(i64::try_from(it.connected_s).unwrap_or(i64::MAX))),
        it.requests.to_string(),
        text(&it.driver),
    ]
}

fn given(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}
