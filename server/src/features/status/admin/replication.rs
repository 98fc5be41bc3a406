//! The replication part of a node's report.

use tokio::sync::Semaphore;
use trefoil_meta::metadata::{ClusterState, SuspendedTable};
use trefoil_model::{NodeId, Stamp, Vnode};
use trefoil_proto::v1;
use trefoil_storage::received::exchange::SliceStatus;

use super::reports::NodeReports;
use crate::clock;
use crate::replication::{Other, Summary, age_s};
use crate::runtime::on_own_thread;

/// Limits the summaries that are computed at once. Each holds the status of every keyspace vnode.
static SUMMARIES: Semaphore = Semaphore::const_new(4);

impl NodeReports {
    /// Adds the replication status to a report. For the keyspace called `vnodes_of`, it lists every vnode.
    pub(super) async fn report_replication(&self, report: &mut v1::NodeReport, vnodes_of: &str) {
        let state = self.cluster.state();
        report.purge_suspended =
            state.suspensions().suspended_tables().filter_map(|table| suspended_table(&state, table)).collect();
        report.catching_up = self.cluster.shared.replication.catching_up();

        let whole = state.schema().keyspace_named(vnodes_of).map(|keyspace| keyspace.id);
        // This visits every keyspace vnode, which takes too long for a request thread.
        let replication = self.cluster.shared.replication.clone();
        let summaries = on_own_thread(&SUMMARIES, move || replication.summaries(whole)).await;
        // An empty list would look like a node that lacks nothing.
        let summaries = summaries.unwrap_or_else(|| self.cluster.shared.replication.summaries(whole));

        for (keyspace, summary) in summaries {
            if let Some(keyspace) = state.schema().keyspace(keyspace) {
                let loss_audited = summary.vnodes_from_less > 0 && self.accepted_losses.is_audited(&state, keyspace);
                report.replication.push(keyspace_replicas(keyspace.name.clone(), &summary, loss_audited));
            }
        }
    }
}

fn suspended_table(state: &ClusterState, suspended: SuspendedTable<'_>) -> Option<v1::SuspendedTable> {
    let table = state.schema().table(suspended.table)?;
    Some(v1::SuspendedTable {
        keyspace: state.schema().keyspace(table.keyspace)?.name.clone(),
        table: table.name.clone(),
        until_us: suspended.until.0,
        vnodes_merged: suspended.merged.len() as u32,
        vnodes: state.ring().vnode_bits().count(),
    })
}

fn keyspace_replicas(keyspace: String, summary: &Summary, loss_audited: bool) -> v1::KeyspaceReplicas {
    v1::KeyspaceReplicas {
        keyspace,
        vnodes: summary.vnodes,
        vnodes_behind: summary.vnodes_behind,
        holes: summary.holes,
        vnodes_withdrawn: summary.vnodes_withdrawn,
        vnodes_not_read: summary.vnodes_not_read,
        vnodes_from_less: summary.vnodes_from_less,
        loss_audited,
        lag_ms: (summary.unknown == 0).then(|| millis(summary.lag_s)),
        purge_lag_ms: (summary.unpurged == 0).then(|| millis(summary.purge_lag_s)),
        others: summary.others.iter().map(|(node, other)| replica_view(*node, other)).collect(),
        worst: summary.worst.iter().map(|(vnode, status)| vnode_replication(*vnode, status)).collect(),
    }
}

fn replica_view(node: NodeId, other: &Other) -> v1::ReplicaView {
    let report_age_ms = other.reported.map(|at| clock::now().since_us(at) / 1_000);
    v1::ReplicaView { node: node.0, vnodes: other.vnodes, silent: other.silent, lacks: other.lacks, report_age_ms }
}

fn vnode_replication(vnode: Vnode, status: &SliceStatus) -> v1::VnodeReplication {
    let age_ms = |stamp: Stamp| (stamp > Stamp(0)).then(|| millis(age_s(stamp, clock::stamp_us())));
    let is_waited_for = |(_, lacks): &&(NodeId, Option<u64>)| *lacks != Some(0);
    v1::VnodeReplication {
        vnode: vnode.0,
        lag_ms: age_ms(status.reconciled),
        purge_lag_ms: age_ms(status.purged),
        not_read: !status.may_answer,
        holes: status.holes,
        waits_for: status.lacking.iter().filter(is_waited_for).map(|(node, _)| node.0).collect(),
    }
}

fn millis(seconds: f64) -> u64 {
    (seconds * 1e3) as u64
}
