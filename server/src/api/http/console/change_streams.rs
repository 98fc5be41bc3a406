//! Change streams and their consumers, as the console shows them. `server/console/types.d.ts` describes the JSON.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trefoil_proto::v1;

/// One stream on all nodes that report it.
#[derive(Default)]
struct Total {
    kept_s: u32,
    is_pending: bool,
    disk_bytes: u64,
    consumers: Vec<Value>,
}

/// The streams in the nodes' reports, ordered by table.
pub(super) fn describe(status: &v1::StatusResponse) -> Value {
    let mut totals = BTreeMap::<&str, Total>::new();
    for member in &status.nodes {
        let node = member.node.as_ref().map_or(0, |node| node.id);
        for stream in member.report.iter().flat_map(|report| &report.change_streams) {
            let total = totals.entry(&stream.table).or_default();
            if total.kept_s == 0 || node == status.answered_by {
                total.kept_s = stream.kept_s;
            }
            total.is_pending |= stream.pending;
            total.disk_bytes += stream.disk_bytes;
            total.consumers.extend(stream.consumers.iter().map(|it| consumer(node, it)));
        }
    }

    let stream = |(table, total): (&str, Total)| {
        json!({
            "table": table, "kept_s": total.kept_s, "pending": total.is_pending, "disk_bytes": total.disk_bytes,
            "consumers": total.consumers,
        })
    };
    totals.into_iter().map(stream).collect()
}

fn consumer(node: u32, report: &v1::ChangeConsumerReport) -> Value {
    json!({
        "name": report.name, "part": report.part, "parts": report.parts, "node": node, "lag_ms": report.lag_ms,
        "snapshots_left": report.snapshots_left,
    })
}
