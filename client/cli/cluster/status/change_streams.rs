//! Change streams and their consumers, in `trefoil status`.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use trefoil_proto::v1::{ChangeConsumerReport, StatusResponse};

use crate::terminal::output::{bytes, count};

/// One stream on all nodes that report it.
#[derive(Default)]
struct Total<'a> {
    kept_s: u32,
    is_pending: bool,
    disk_bytes: u64,
    /// The consumers, each with the node that serves it.
    consumers: Vec<(u32, &'a ChangeConsumerReport)>,
}

fn totals(status: &StatusResponse) -> BTreeMap<&str, Total<'_>> {
    let mut totals = BTreeMap::<&str, Total<'_>>::new();
    for node in &status.nodes {
        let id = node.node.as_ref().map_or(0, |node| node.id);
        for stream in node.report.iter().flat_map(|report| &report.change_streams) {
            let total = totals.entry(stream.table.as_str()).or_default();
            if total.kept_s == 0 || id == status.answered_by {
                total.kept_s = stream.kept_s;
            }
            total.is_pending |= stream.pending;
            total.disk_bytes += stream.disk_bytes;
            total.consumers.extend(stream.consumers.iter().map(|consumer| (id, consumer)));
        }
    }
    totals
}

/// One line for each stream, followed by one for each of its consumers.
pub(super) fn lines(status: &StatusResponse) -> Vec<String> {
    let mut lines = Vec::new();
    for (table, total) in totals(status) {
        let pending = if total.is_pending { "; pending until all replicas record them" } else { "" };
        lines.push(format!("changes of {table}: kept for {} s, {}{pending}", total.kept_s, bytes(total.disk_bytes)));

        for (node, consumer) in total.consumers {
            let ChangeConsumerReport { name, part, parts, snapshots_left, .. } = consumer;
            // Counted from 1, as in `trefoil changes --part`.
            let part = u64::from(*part) + 1;
            let snapshot = match snapshots_left {
                0 => String::new(),
                left => format!("; its snapshot lacks {}", count(u64::from(*left), "vnode")),
            };
            let lag = lag_s(consumer);
            lines.push(format!("  consumer {name:?}, part {part}/{parts}, on node {node}: lag {lag:.1} s{snapshot}"));
        }
    }
    lines
}

pub(super) fn as_json(status: &StatusResponse) -> Json {
    let mut streams = Vec::new();
    for (table, total) in totals(status) {
        let consumers: Vec<Json> = total.consumers.iter().map(|(node, it)| consumer_json(*node, it)).collect();
        streams.push(json!({
            "table": table,
            "kept_s": total.kept_s,
            "pending": total.is_pending,
            "disk_bytes": total.disk_bytes,
            "consumers": consumers,
        }));
    }
    Json::Array(streams)
}

fn consumer_json(node: u32, consumer: &ChangeConsumerReport) -> Json {
    json!({
        "name": consumer.name,
        "part": consumer.part,
        "parts": consumer.parts,
        "node": node,
        "lag_s": lag_s(consumer),
        "snapshots_left": consumer.snapshots_left,
    })
}

fn lag_s(consumer: &ChangeConsumerReport) -> f64 {
    consumer.lag_ms as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use trefoil_proto::v1::{ChangeStreamReport, Node, NodeReport, NodeStatus};

    use super::*;

    #[test]
    fn a_change_stream_is_summed_over_all_nodes() {
        let node = |id, consumers| {
            let table = "shop.orders".to_owned();
            let stream = ChangeStreamReport { table, kept_s: 60, pending: false, disk_bytes: 10, consumers };
            let report = NodeReport { change_streams: vec![stream], ..NodeReport::default() };
            NodeStatus { node: Some(Node { id, ..Node::default() }), report: Some(report), vnodes: 1 }
        };
        let name = "search".to_owned();
        let consumer =
            ChangeConsumerReport { name, part: 0, parts: 2, lag_ms: 1_500, snapshots_left: 3, position_us: 0 };
        let nodes = vec![node(1, Vec::new()), node(2, vec![consumer])];
        let status = StatusResponse { nodes, ..StatusResponse::default() };

        let first = format!("changes of shop.orders: kept for 60 s, {}", bytes(20));
        let second = "  consumer \"search\", part 1/2, on node 2: lag 1.5 s; its snapshot lacks 3 vnodes";
        assert_eq!(lines(&status), [first.as_str(), second]);

        let open = json!([{ "name": "search", "part": 0, "parts": 2, "node": 2, "lag_s": 1.5, "snapshots_left": 3 }]);
        let all =
            json!([{ "table": "shop.orders", "kept_s": 60, "pending": false, "disk_bytes": 20, "consumers": open }]);
        assert_eq!(as_json(&status), all);
    }
}
