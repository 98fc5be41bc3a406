//! The size and the build progress of secondary indexes, in `trefoil status`.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use trefoil_proto::v1::{IndexReport, NodeReport, StatusResponse};

use crate::terminal::output::{self, bytes};

/// One index on all nodes that report it.
#[derive(Default)]
struct Total {
    bytes: u64,
    indexed_bytes: u64,
    unindexed_bytes: u64,
    building: Vec<u32>,
}

/// One line for each index that any node reports.
pub(super) fn lines(status: &StatusResponse) -> Vec<String> {
    let mut totals = BTreeMap::<(&str, &str, &str), Total>::new();
    for node in &status.nodes {
        for index in node.report.iter().flat_map(|report| &report.indexes) {
            let total = totals.entry((index.keyspace.as_str(), index.name.as_str(), index.table.as_str())).or_default();
            total.bytes += index.bytes;
            total.indexed_bytes += index.indexed_bytes;
            total.unindexed_bytes += index.unindexed_bytes;
            total.building.extend(node.node.as_ref().map(|node| node.id).filter(|_| index.unindexed_bytes > 0));
        }
    }

    let line = |((keyspace, name, table), total): ((&str, &str, &str), Total)| {
        format!("index {keyspace}.{name} on {table}: {}", total.describe())
    };
    totals.into_iter().map(line).collect()
}

impl Total {
    fn describe(&self) -> String {
        let size = bytes(self.bytes);
        if self.unindexed_bytes == 0 {
            return format!("built, {size}");
        }
        let percent = self.indexed_bytes * 100 / (self.indexed_bytes + self.unindexed_bytes);
        format!("{percent}% built, {size}; {} left on {}", bytes(self.unindexed_bytes), output::nodes(&self.building))
    }
}

/// Adds a node's indexes to the JSON of its report.
pub(super) fn add_json(json: &mut Json, report: &NodeReport) {
    let one = |index: &IndexReport| {
        json!({
            "keyspace": index.keyspace,
            "table": index.table,
            "name": index.name,
            "bytes": index.bytes,
            "indexed_bytes": index.indexed_bytes,
            "unindexed_bytes": index.unindexed_bytes,
        })
    };
    json["index_bytes"] = json!(report.index_bytes);
    json["unindexed_bytes"] = json!(report.unindexed_bytes);
    json["indexes"] = Json::Array(report.indexes.iter().map(one).collect());
}

#[cfg(test)]
mod tests {
    use trefoil_proto::v1::{Node, NodeStatus};

    use super::*;

    fn status(unindexed: [u64; 2]) -> StatusResponse {
        let node = |(id, unindexed_bytes): (u32, u64)| {
            let (keyspace, table, name) = ("shop".to_owned(), "orders".to_owned(), "by_total".to_owned());
            let index = IndexReport { keyspace, table, name, bytes: 10, indexed_bytes: 150, unindexed_bytes };
            let report = NodeReport { indexes: vec![index], ..NodeReport::default() };
            NodeStatus { node: Some(Node { id, ..Node::default() }), report: Some(report), vnodes: 1 }
        };
        StatusResponse { nodes: (1..).zip(unindexed).map(node).collect(), ..StatusResponse::default() }
    }

    #[test]
    fn an_index_has_one_line_for_all_nodes() {
        let (start, size) = ("index shop.by_total on orders:", bytes(20));
        assert_eq!(lines(&status([0, 0])), [format!("{start} built, {size}")]);
        let left = format!("{} left on {}", bytes(100), output::nodes(&[2]));
        assert_eq!(lines(&status([0, 100])), [format!("{start} 75% built, {size}; {left}")]);
    }
}
