//! Ranks the statements and lists the connections of the cluster: every node reports its own, and this one merges.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;
use trefoil_model::NodeId;
use trefoil_model::cold::ColdSort;
use trefoil_proto::v1;

use super::DiagnosisAdmin;
use crate::admin::names::named_nodes;
use crate::clients::OpenConnection;
use crate::clock;
use crate::cluster::Cluster;
use crate::coordinate::workload::{KEPT_S, Ledgers, MERGED_MAX, Measure, Ranking, Shape, Totals};
use crate::net::connections::{CLIENT, CQL};
use crate::runtime::erased::spawn_blocking;

/// How far back a ranking goes unless the request says otherwise, in seconds.
const SINCE_DEFAULT_S: u32 = 900;
/// The default and the maximum number of statements in each list of a response.
const STATEMENTS_DEFAULT: u32 = 10;
const STATEMENTS_MAX: u32 = 100;
/// The most statements that a node reports, which is enough for all four lists.
const REPORTED_MAX: usize = 4 * STATEMENTS_MAX as usize;
/// The default and the maximum number of connections in a response.
const CONNECTIONS_DEFAULT: u32 = 100;
const CONNECTIONS_MAX: u32 = 1_000;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

impl DiagnosisAdmin {
    /// The top statements of the named nodes, or of all.
    pub(crate) async fn rank_statements(
        &self,
        mut request: v1::RankStatementsRequest,
    ) -> Result<v1::RankStatementsResponse, Status> {
        let since_s = since_of(&request)?;
        let limit = bounded("limit", request.limit, STATEMENTS_DEFAULT, STATEMENTS_MAX)?;
        let nodes = named_nodes(&self.cluster, std::mem::take(&mut request.nodes))?;
        let mut merged = Ranking::default();
        let question = v1::NodeQuestion { statements: Some(request), ..v1::NodeQuestion::default() };
        let take = |_: NodeId, answer: v1::NodeWorkload| merge_statements(&mut merged, answer);
        let nodes = self.questions.ask_all(nodes, &question, ANSWER_TIMEOUT, take).await;

        let list =
            |measure: Measure| -> Vec<_> { merged.by(measure).take(limit as usize).map(statement_to_wire).collect() };
        Ok(v1::RankStatementsResponse {
            by_time: list(Measure::Time),
            by_calls: list(Measure::Calls),
            by_read_per_returned: list(Measure::ReadPerReturned),
            by_tombstones: list(Measure::Tombstones),
            since_s,
            dropped_calls: merged.dropped_calls,
            nodes,
        })
    }

    /// The connections with the most requests on the named nodes, or on all.
    pub(crate) async fn list_clients(
        &self,
        mut request: v1::ListClientsRequest,
    ) -> Result<v1::ListClientsResponse, Status> {
        let (_, limit) = selection_of(&request)?;
        let nodes = named_nodes(&self.cluster, std::mem::take(&mut request.nodes))?;
        let mut response = v1::ListClientsResponse::default();
        let question = v1::NodeQuestion { clients: Some(request), ..v1::NodeQuestion::default() };
        let take = |NodeId(node): NodeId, answer: v1::NodeWorkload| {
            response.total = response.total.saturating_add(answer.connections_total);
            response.connections.extend(answer.connections.into_iter().map(|it| v1::ClientConnection { node, ..it }));
            response.connections.cold_sort_by_key(|connection| (Reverse(connection.requests), connection.node));
            response.connections.truncate(limit);
        };
        let nodes = self.questions.ask_all(nodes, &question, ANSWER_TIMEOUT, take).await;
        Ok(v1::ListClientsResponse { nodes, ..response })
    }
}

/// This node's statements, which are collected outside the lanes.
pub(super) async fn answer_statements(
    cluster: &Cluster,
    request: v1::RankStatementsRequest,
) -> Result<v1::NodeWorkload, Status> {
    let since_s = since_of(&request)?;
    let admission = cluster.shared.admission.clone();
    let collected = spawn_blocking(move || own_statements(admission.ledgers(), since_s));
    collected.await.map_err(|error| Status::internal(error.to_string()))
}

/// This node's connections, which are collected outside the lanes.
pub(super) async fn answer_clients(request: v1::ListClientsRequest) -> Result<v1::NodeWorkload, Status> {
    let collected = spawn_blocking(move || own_connections(&request));
    collected.await.map_err(|error| Status::internal(error.to_string()))?
}

fn own_statements(ledgers: &Ledgers, since_s: u32) -> v1::NodeWorkload {
    let mut ranking = ledgers.recent(since_s.into());
    ranking.keep(REPORTED_MAX);
    let statements = ranking.entries().map(statement_to_wire).collect();
    v1::NodeWorkload { statements, dropped_calls: ranking.dropped_calls, ..v1::NodeWorkload::default() }
}

fn merge_statements(merged: &mut Ranking, answer: v1::NodeWorkload) {
    for statement in answer.statements.into_iter().take(REPORTED_MAX) {
        let v1::RankedStatement { calls, errors, time_us, time_max_us, rows_returned, rows_read, tombstones, .. } =
            statement;
        let totals = Totals { calls, errors, time_us, time_max_us, rows_returned, rows_read, tombstones };
        merged.add(&Shape::new(statement.table, statement.statement), totals);
    }
    merged.dropped_calls = merged.dropped_calls.saturating_add(answer.dropped_calls);
    merged.keep(MERGED_MAX);
}

fn statement_to_wire((shape, totals): &(Arc<Shape>, Totals)) -> v1::RankedStatement {
    let Totals { calls, errors, time_us, time_max_us, rows_returned, rows_read, tombstones } = *totals;
    v1::RankedStatement {
        statement: shape.text.clone(),
        table: shape.table.clone(),
        calls,
        errors,
        time_us,
        time_max_us,
        rows_returned,
        rows_read,
        read_per_returned: totals.read_per_returned(),
        tombstones,
    }
}

fn own_connections(request: &v1::ListClientsRequest) -> Result<v1::NodeWorkload, Status> {
    let (ip, limit) = selection_of(request)?;
    let mut found = Vec::new();
    for (protocol, port) in [("cql", &CQL), ("grpc", &CLIENT)] {
        for connected in port.clients.list() {
            let has_address = ip.is_none() || connected.address.map(|address| address.ip().to_canonical()) == ip;
            let has_role = request.role.is_empty() || connected.client.role().as_deref() == Some(request.role.as_str());
            if has_address && has_role {
                // The count is read once, because it must not change during the sort.
                found.push((connected.client.requests(), protocol, connected));
            }
        }
    }

    let connections_total = found.len() as u64;
    found.cold_sort_by_key(|(requests, ..)| Reverse(*requests));
    let connections = found.into_iter().take(limit).map(connection_to_wire).collect();
    Ok(v1::NodeWorkload { connections, connections_total, ..v1::NodeWorkload::default() })
}

fn connection_to_wire((requests, protocol, connected): (u64, &str, OpenConnection)) -> v1::ClientConnection {
    let (driver, protocol_version) = connected.client.greeting().cloned().unwrap_or_default();
    v1::ClientConnection {
        node: 0,
        address: connected.address.map(|address| address.to_string()).unwrap_or_default(),
        role: connected.client.role().as_deref().unwrap_or_default().to_owned(),
        driver,
        protocol: protocol.to_owned(),
        protocol_version,
        tls: connected.is_encrypted,
        connected_s: clock::now().since_us(connected.since) / 1_000_000,
        requests,
    }
}

fn since_of(request: &v1::RankStatementsRequest) -> Result<u32, Status> {
    bounded("since_s", request.since_s, SINCE_DEFAULT_S, KEPT_S as u32)
}

/// The address that connections must have, and how many to list.
fn selection_of(request: &v1::ListClientsRequest) -> Result<(Option<IpAddr>, usize), Status> {
    let ip = (!request.address.is_empty()).then(|| request.address.parse::<IpAddr>()).transpose();
    let ip = ip.map_err(|_| invalid("address must be an IP address without a port".to_owned()))?;
    let limit = bounded("limit", request.limit, CONNECTIONS_DEFAULT, CONNECTIONS_MAX)?;
    Ok((ip.map(|ip| ip.to_canonical()), limit as usize))
}

fn bounded(field: &str, value: u32, default: u32, max: u32) -> Result<u32, Status> {
    match value {
        0 => Ok(default),
        _ if value <= max => Ok(value),
        _ => Err(invalid(format!("{field} must be at most {max}, not {value}"))),
    }
}

fn invalid(reason: String) -> Status {
    v1::Error::invalid(v1::InvalidDetail::new(reason)).into_status()
}

#[cfg(test)]
mod tests {
    use trefoil_cql::syntax::NORMALIZED_BYTES_MAX;

    use super::*;

    #[test]
    fn huge_answers_from_peers_stay_bounded() {
        let mut merged = Ranking::default();
        for node in 0..8 {
            let statement = |number: usize| v1::RankedStatement {
                statement: if number == 0 { "é".repeat(5_000) } else { format!("{node} {number}") },
                calls: if number == 0 { u64::MAX } else { 1 },
                rows_read: u64::MAX,
                ..v1::RankedStatement::default()
            };
            let statements = (0..1_000).map(statement).collect();
            merge_statements(&mut merged, v1::NodeWorkload { statements, ..v1::NodeWorkload::default() });
        }
        let (shape, totals) = merged.by(Measure::Calls).next().expect("a leader");
        assert_eq!((shape.text.len(), totals.calls), (NORMALIZED_BYTES_MAX, u64::MAX));
        assert_eq!(merged.entries().count(), MERGED_MAX);
    }
}
