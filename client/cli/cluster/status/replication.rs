//! The replication state in the output of `trefoil status`.

use serde_json::{Value as Json, json};
use trefoil_proto::v1::{KeyspaceReplicas, NodeReport, NodeStatus, VnodeReplication};

use crate::terminal::error::Result;
use crate::terminal::output::{self, Align, count};

/// The reconciled watermark usually lags by a minute; `status` warns beyond this lag.
const LAG_WARN_MS: u64 = 600_000;

/// Shows every keyspace on every node that answered.
pub fn show(nodes: &[NodeStatus]) -> Result<()> {
    let columns = [
        ("node", Align::Right),
        ("keyspace", Align::Left),
        ("vnodes", Align::Right),
        ("lagging", Align::Right),
        ("missing", Align::Right),
        ("unreadable", Align::Right),
        ("reconciled", Align::Right),
        ("purgeable", Align::Right),
        ("waiting for", Align::Left),
        ("worst vnodes", Align::Left),
    ];
    let of_node = |status: &NodeStatus| {
        let id = status.node.as_ref().map_or(0, |node| node.id);
        let keyspaces = status.report.iter().flat_map(|report| &report.replication);
        keyspaces.map(move |keyspace| cells(id, keyspace)).collect::<Vec<_>>()
    };
    output::line(&output::table(&columns, nodes.iter().flat_map(of_node).collect()))
}

/// Shows every vnode of a keyspace on every node that answered, the worst first on each.
pub fn show_vnodes(nodes: &[NodeStatus], keyspace: &str) -> Result<()> {
    let columns = [
        ("node", Align::Right),
        ("vnode", Align::Right),
        ("missing", Align::Right),
        ("reconciled", Align::Right),
        ("purgeable", Align::Right),
        ("waiting for", Align::Left),
        ("readable", Align::Left),
    ];
    output::line(&output::table(&columns, vnode_cells(nodes, keyspace)))
}

fn vnode_cells(nodes: &[NodeStatus], keyspace: &str) -> Vec<Vec<String>> {
    let of_node = |status: &NodeStatus| {
        let id = status.node.as_ref().map_or(0, |node| node.id);
        let reported = status
            .report
            .iter()
            .flat_map(|report| &report.replication)
            .filter(|reported| reported.keyspace == keyspace);
        let cells = |vnode: &VnodeReplication| {
            vec![
                id.to_string(),
                vnode.vnode.to_string(),
                vnode.holes.to_string(),
                age(vnode.lag_ms),
                age(vnode.purge_lag_ms),
                listed(&vnode.waits_for),
                if vnode.not_read { "no" } else { "yes" }.to_owned(),
            ]
        };
        reported.flat_map(|reported| &reported.worst).map(cells).collect::<Vec<_>>()
    };
    nodes.iter().flat_map(of_node).collect()
}

fn cells(node: u32, keyspace: &KeyspaceReplicas) -> Vec<String> {
    let worst = keyspace.worst.iter().filter(|vnode| vnode.holes > 0 || !vnode.waits_for.is_empty());
    let worst: Vec<String> = worst.map(|vnode| vnode.vnode.to_string()).collect();
    vec![
        node.to_string(),
        keyspace.keyspace.clone(),
        keyspace.vnodes.to_string(),
        keyspace.vnodes_behind.to_string(),
        keyspace.holes.to_string(),
        keyspace.vnodes_not_read.to_string(),
        age(keyspace.lag_ms),
        age(keyspace.purge_lag_ms),
        listed(&waits_for(keyspace)),
        if worst.is_empty() { "-".to_owned() } else { worst.join(" ") },
    ]
}

fn age(ms: Option<u64>) -> String {
    ms.map_or_else(|| "-".to_owned(), |ms| format!("{} s ago", ms / 1_000))
}

fn listed(nodes: &[u32]) -> String {
    let all: Vec<String> = nodes.iter().map(u32::to_string).collect();
    if all.is_empty() { "-".to_owned() } else { all.join(" ") }
}

/// The replicas that have not reported, or that lack mutations.
fn waits_for(keyspace: &KeyspaceReplicas) -> Vec<u32> {
    keyspace.others.iter().filter(|other| other.silent > 0 || other.lacks > 0).map(|other| other.node).collect()
}

/// A node's replication problems. No tombstone is purged while a replica is silent, however long that lasts.
pub fn troubles(node: u32, report: &NodeReport) -> impl Iterator<Item = String> {
    let lost = report.replication.iter().filter(|keyspace| keyspace.vnodes_withdrawn > 0).map(move |keyspace| {
        format!(
            "node {node}: {}: lost data in {}, unreadable on this node until rebuilt; see `trefoil rebuild`",
            keyspace.keyspace,
            count(keyspace.vnodes_withdrawn, "vnode")
        )
    });

    let is_unproven = |keyspace: &&KeyspaceReplicas| keyspace.vnodes_from_less > 0 && !keyspace.loss_audited;
    let less = report.replication.iter().filter(is_unproven).map(move |keyspace| {
        format!(
            "node {node}: {0}: rebuilt {1} with accepted data loss; run `trefoil repair start --keyspace {0}`",
            keyspace.keyspace,
            count(keyspace.vnodes_from_less, "vnode")
        )
    });

    let is_late = |keyspace: &&KeyspaceReplicas| keyspace.lag_ms.is_some_and(|lag| lag > LAG_WARN_MS);
    let late = report.replication.iter().filter(is_late).map(move |keyspace| {
        let silent = keyspace.others.iter().filter(|other| {
            other.silent > 0 || other.lacks > 0 || other.report_age_ms.is_none_or(|age| age > LAG_WARN_MS)
        });
        let silent: Vec<u32> = silent.map(|other| other.node).collect();
        let minutes = keyspace.lag_ms.unwrap_or(0) / 60_000;
        let who = if silent.is_empty() { String::new() } else { format!("; waiting for {}", output::nodes(&silent)) };
        format!(
            "node {node}: {}: the reconciled watermark is {minutes} minutes old, \
             so newer tombstones are not purged{who}",
            keyspace.keyspace
        )
    });

    let catching_up = report.catching_up.map(|progress| {
        format!("node {node}: catching up, {} of {} vnodes done", progress.vnodes_done, progress.vnodes)
    });
    catching_up.into_iter().chain(lost).chain(less).chain(late)
}

/// A node's catch-up progress as JSON; null unless it is catching up.
pub fn catching_up_json(report: &NodeReport) -> Json {
    let progress = report.catching_up;
    progress.map_or(Json::Null, |progress| json!({ "vnodes_done": progress.vnodes_done, "vnodes": progress.vnodes }))
}

/// The replication state as JSON.
pub fn as_json(report: &NodeReport) -> Json {
    let keyspace = |keyspace: &KeyspaceReplicas| {
        let others = keyspace.others.iter().map(|other| {
            json!({
                "node": other.node,
                "vnodes": other.vnodes,
                "silent": other.silent,
                "lacks": other.lacks,
                "report_age_ms": other.report_age_ms,
            })
        });
        json!({
            "keyspace": keyspace.keyspace,
            "vnodes": keyspace.vnodes,
            "vnodes_behind": keyspace.vnodes_behind,
            "holes": keyspace.holes,
            "vnodes_withdrawn": keyspace.vnodes_withdrawn,
            "vnodes_not_read": keyspace.vnodes_not_read,
            "vnodes_from_less": keyspace.vnodes_from_less,
            "loss_audited": keyspace.loss_audited,
            "lag_ms": keyspace.lag_ms,
            "purge_lag_ms": keyspace.purge_lag_ms,
            "others": others.collect::<Vec<_>>(),
            "worst": keyspace.worst.iter().map(vnode_json).collect::<Vec<_>>(),
        })
    };
    report.replication.iter().map(keyspace).collect()
}

fn vnode_json(vnode: &VnodeReplication) -> Json {
    json!({
        "vnode": vnode.vnode,
        "lag_ms": vnode.lag_ms,
        "purge_lag_ms": vnode.purge_lag_ms,
        "holes": vnode.holes,
        "waits_for": vnode.waits_for,
        "not_read": vnode.not_read,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use trefoil_proto::v1::ReplicaView;

    use super::*;

    fn report(lag_ms: u64, silent: u64) -> NodeReport {
        let others = vec![
            ReplicaView { node: 2, vnodes: 4, report_age_ms: Some(900), ..ReplicaView::default() },
            ReplicaView { node: 3, vnodes: 4, silent, report_age_ms: Some(900), ..ReplicaView::default() },
        ];
        let keyspace = KeyspaceReplicas {
            keyspace: "app".to_owned(),
            lag_ms: Some(lag_ms),
            others,
            ..KeyspaceReplicas::default()
        };
        NodeReport { replication: vec![keyspace], ..NodeReport::default() }
    }

    #[test]
    fn a_silent_replica_is_named_once_it_holds_others_up_for_long() {
        assert_eq!(troubles(1, &report(70_000, 4)).count(), 0);
        let said: Vec<String> = troubles(1, &report(1_200_000, 4)).collect();
        assert_eq!(said.len(), 1);
        assert!(
            said[0].contains("app") && said[0].contains("20 minutes") && said[0].ends_with("waiting for node 3"),
            "{said:?}"
        );
        let all: Vec<String> = troubles(1, &report(1_200_000, 0)).collect();
        assert!(all[0].ends_with("are not purged"), "{all:?}");
    }

    #[test]
    fn each_vnode_of_the_keyspace_has_a_line() {
        let vnode = |vnode, purge_lag_ms| VnodeReplication {
            vnode,
            lag_ms: Some(61_000),
            purge_lag_ms,
            waits_for: vec![3],
            ..VnodeReplication::default()
        };
        let mut report = report(61_000, 0);
        report.replication[0].worst = vec![vnode(7, None), vnode(2, Some(700_000))];
        let nodes = [NodeStatus { report: Some(report), ..NodeStatus::default() }];
        assert_eq!(vnode_cells(&nodes, "other"), Vec::<Vec<String>>::new());
        let cells = vnode_cells(&nodes, "app");
        assert_eq!(cells[0], ["0", "7", "0", "61 s ago", "-", "3", "yes"]);
        assert_eq!(cells[1][4], "700 s ago");
    }
}
