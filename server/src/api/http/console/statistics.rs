//! The history, the statistics of tables and the replicas of a key, as the console shows them.
//! `server/console/types.d.ts` describes the JSON.

use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::Status;
use trefoil_model::Type;
use trefoil_proto::convert::types::result_column_to_model;
use trefoil_proto::convert::value::to_bytes;
use trefoil_proto::v1;

use crate::admin::Admin;
use crate::auth::Call;

/// The query string. Each route uses some of it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Parameters {
    span_s: u32,
    keyspace: String,
    table: String,
    partitions: u32,
    /// A partition key as a JSON object, in the form that INSERT JSON takes.
    key: String,
}

pub(super) async fn history(admin: Arc<Admin>, _: Arc<Call>, parameters: Parameters) -> Result<Value, Status> {
    let request = v1::HistoryRequest { span_s: parameters.span_s, ..v1::HistoryRequest::default() };
    let history = admin.diagnosis.fetch_history(request).await?;
    let zones = history.zones.iter().map(|it| json!({ "zone": it.zone, "points": series(&it.points) }));
    let nodes = history.nodes.iter();
    let nodes =
        nodes.map(|it| json!({ "node": it.node, "zone": it.zone, "error": it.error, "points": series(&it.points) }));
    Ok(json!({ "step_s": history.step_s, "zones": zones.collect::<Value>(), "nodes": nodes.collect::<Value>() }))
}

/// One array per figure, which is far smaller than one object per point.
fn series(points: &[v1::HistoryPoint]) -> Value {
    let column = |figure: fn(&v1::HistoryPoint) -> Value| points.iter().map(figure).collect::<Value>();
    json!({
        "at_us": column(|it| json!(it.at_us)),
        "requests_per_s": column(|it| json!(it.reads_per_s + it.writes_per_s)),
        "errors_per_s": column(|it| json!(it.errors_per_s)),
        "cpu_cores": column(|it| json!(it.cpu_cores)),
        "resident_bytes": column(|it| json!(it.resident_bytes)),
        "p99_us": column(|it| json!(it.p99_us)),
        "log_sync_max_us": column(|it| json!(it.log_sync_max_us)),
        "disk_read_mean_us": column(|it| json!(it.disk_read_mean_us)),
    })
}

pub(super) async fn tables(admin: Arc<Admin>, call: Arc<Call>, parameters: Parameters) -> Result<Value, Status> {
    let Parameters { keyspace, table: name, partitions, .. } = parameters;
    let request = v1::TableStatisticsRequest { keyspace, table: name, partitions, nodes: Vec::new() };
    let found = admin.diagnosis.table_statistics(&call, request).await?;
    let nodes: Value = found.nodes.iter().map(|it| json!({ "node": it.node, "error": it.error })).collect();
    Ok(json!({ "tables": found.tables.iter().map(table).collect::<Value>(), "nodes": nodes }))
}

fn table(table: &v1::TableStatistics) -> Value {
    let traffic = |traffic: Option<v1::TableTraffic>| {
        let it = traffic.unwrap_or_default();
        json!({ "requests": it.requests, "per_s": it.per_s, "p50_us": it.p50_us, "p99_us": it.p99_us })
    };
    let largest = table.largest.iter().map(|it| {
        // JavaScript's numbers cannot hold a token.
        let token = it.partition.as_ref().map(|partition| partition.token.to_string());
        json!({
            "key": it.partition.as_ref().map(key), "key_json": it.partition.as_ref().and_then(key_json),
            "token": token, "bytes": it.bytes, "sstables": it.sstables,
        })
    });

    json!({
        "keyspace": table.keyspace, "table": table.table, "sstables": table.sstables, "disk_bytes": table.disk_bytes,
        "memtable_bytes": table.memtable_bytes, "rows": table.rows, "partitions": table.partitions,
        "reads": traffic(table.reads), "writes": traffic(table.writes), "errors": table.errors,
        "sstables_per_read": table.sstables_per_read, "tombstones_per_read": table.tombstones_per_read,
        "tombstones_max": table.tombstones_max, "largest": largest.collect::<Value>(),
        "largest_incomplete": table.largest_incomplete,
    })
}

/// A key for display: `name = value, ...`, or the start of a long one.
fn key(partition: &v1::HotPartition) -> String {
    if partition.key.is_empty() {
        return format!("{}... ({} bytes)", partition.key_prefix.escape_ascii(), partition.key_bytes);
    }
    let shown = key_columns(partition)
        .into_iter()
        .filter_map(|(name, ty, bytes)| Some(format!("{name} = {}", trefoil_cql::json::display(&ty, &bytes).ok()?)));
    shown.collect::<Vec<_>>().join(", ")
}

/// A key as [`replicas`] takes it, unless only its start is known.
fn key_json(partition: &v1::HotPartition) -> Option<String> {
    let columns = key_columns(partition);
    let members = columns.iter().map(|(name, ty, bytes)| (name.as_str(), ty, Some(bytes)));
    let document = trefoil_cql::json::row(members).ok()?;
    (!columns.is_empty()).then(|| String::from_utf8_lossy(&document).into_owned())
}

/// The name, type and value of each column of a key.
fn key_columns(partition: &v1::HotPartition) -> Vec<(String, Type, Bytes)> {
    let columns = partition.columns.iter().zip(&partition.key).filter_map(|(column, value)| {
        let (name, ty) = result_column_to_model(column.clone()).ok()?;
        let bytes = to_bytes(value.clone(), &ty).ok()??;
        Some((name, ty, bytes))
    });
    columns.collect()
}

pub(super) async fn replicas(admin: Arc<Admin>, call: Arc<Call>, parameters: Parameters) -> Result<Value, Status> {
    let Parameters { keyspace, table, key: key_json, .. } = parameters;
    let found =
        admin.topology.key_replicas(&call, v1::KeyReplicasRequest { keyspace, table, key: Vec::new(), key_json })?;
    let replicas = found.replicas.into_iter().map(|it| {
        let node = it.node.unwrap_or_default();
        json!({
            "node": node.id, "region": node.region, "zone": node.zone, "address": node.client_address,
            "alive": node.alive, "gaining": it.gaining, "losing": it.losing,
        })
    });
    Ok(json!({ "token": found.token.to_string(), "vnode": found.vnode, "replicas": replicas.collect::<Value>() }))
}
