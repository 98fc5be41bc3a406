//! Builds this node's report, and fetches those of other nodes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use rustix::process::{Resource, getrlimit};
use tonic::Status;
use trefoil_cluster::liveness::View;
use trefoil_meta::metadata::Level;
use trefoil_model::{NodeId, Vnode};
use trefoil_proto::v1;
use trefoil_storage::store::{QuarantinedFile, StoreStatus};

use super::{alarms, change_streams, indexes, region_lag};
use crate::admin::fan_out::REPORT_TIMEOUT;
use crate::admin::names::expected_peers;
use crate::cluster::Cluster;
use crate::disk_space::DiskSpace;
use crate::features::backup::admin::BackupAdmin;
use crate::features::clock::timekeeping::stalled_below;
use crate::features::repair::admin::accepted_losses::AcceptedLosses;
use crate::features::status::metrics::{cpu_time, resident_bytes};
use crate::hints::TargetStatus;
use crate::peers::{Peers, epoch_to_proto};
use crate::version::COMMIT;
use crate::{clock, metrics};

/// Gets the reports of nodes, and holds the sources of this node's own.
pub(crate) struct NodeReports {
    pub(super) cluster: Arc<Cluster>,
    backups: Arc<BackupAdmin>,
    pub(super) accepted_losses: Arc<AcceptedLosses>,
}

impl NodeReports {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        backups: Arc<BackupAdmin>,
        accepted_losses: Arc<AcceptedLosses>,
    ) -> NodeReports {
        NodeReports { cluster, backups, accepted_losses }
    }

    /// Returns the report of each of these nodes, in order; `None` for a node that did not answer.
    pub(crate) async fn of_nodes(
        &self,
        nodes: &[NodeId],
        asked_for: &v1::StatusRequest,
    ) -> Vec<Option<v1::NodeReport>> {
        let body = Bytes::from(asked_for.encode_to_vec());
        let ask = |node: NodeId, body: Bytes| async move {
            if node == self.cluster.shared.identity.node {
                return Some(self.own(asked_for).await);
            }
            let answer = self.cluster.rpc.call(node, v1::CallKind::Report, body, REPORT_TIMEOUT).await;
            // A node that is starting reports only its clock.
            answer.ok().and_then(|body| v1::NodeReport::decode(body).ok()).filter(|report| !report.version.is_empty())
        };
        join_all(nodes.iter().map(|node| ask(*node, body.clone()))).await
    }

    /// Answers another node's [`v1::StatusRequest`] with a [`v1::NodeReport`].
    pub(crate) async fn answer_report(&self, body: Bytes) -> Result<Bytes, Status> {
        let request = v1::StatusRequest::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(self.own(&request).await.encode_to_vec().into())
    }

    /// Builds this node's report.
    pub(super) async fn own(&self, asked_for: &v1::StatusRequest) -> v1::NodeReport {
        let state = self.cluster.state();
        let store = self.cluster.shared.replica.store().recent_status();
        let mut report = v1::NodeReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: COMMIT.get().copied().unwrap_or_default().to_owned(),
            unoptimized: cfg!(debug_assertions),
            epoch: Some(epoch_to_proto(state.epoch())),
            uptime_s: clock::now().0 / 1_000_000,
            voter: state.voters().contains(&self.cluster.shared.identity.node),
            region_lag_ms: region_lag::own(&self.cluster.shared.replication, &state),
            log_bytes: store.log_bytes,
            memtable_bytes: store.memtable_bytes,
            memtables_frozen: store.memtables_frozen,
            sstables: store.sstables,
            sstable_bytes: store.sstable_bytes,
            cache_bytes: store.cache_bytes,
            requests_in_flight: self.cluster.shared.admission.requests(),
            snapshots: store.snapshots,
            snapshot_only_bytes: store.snapshot_only_bytes,
            tables_leaving: store.tables_leaving,
            quarantined: self
                .cluster
                .shared
                .replica
                .store()
                .quarantines()
                .quarantined()
                .iter()
                .map(quarantined)
                .collect(),
            log_failure: self.cluster.shared.replica.store().recent_log_failure().unwrap_or_default(),
            storage_failure: self.cluster.shared.storage_failure().unwrap_or_default(),
            peers: expected_peers(&self.cluster.shared)
                .iter()
                .map(|view| peer_view(view, &self.cluster.shared.peers))
                .collect(),
            clock_off_us: self.cluster.shared.peers.system_clock_off(),
            clock_step_us: clock::held_step_us(),
            stalled_below_us: stalled_below(&self.cluster.shared).map(|bound| bound.0),
            catch_up_end_us: Some(clock::catch_up().end_us),
            clock_us: clock::wall_us(),
            certificate_expires_s: self.cluster.shared.peers.transport().tls().map(|tls| tls.expires_s()),
            level_max: Level::NEWEST.0,
            level_pinned: self.cluster.log.pinned_level().0,
            seeded_bytes: self.cluster.shared.archive.as_ref().map_or(0, |archive| archive.seeded_bytes()),
            copied_to_regions: crate::peers::call_bytes(),
            alarms: alarms::active(&self.cluster.shared),
            activity: Some(self.activity(&store)),
            ..v1::NodeReport::default()
        };

        report_host(&mut report, self.cluster.shared.replica.store().directory());
        indexes::report(&mut report, &state, self.cluster.shared.replica.store());
        change_streams::report(&mut report, &self.cluster.shared);
        self.report_hints(&mut report);
        self.report_replication(&mut report, &asked_for.vnodes_of).await;
        self.backups.report_backup(&mut report);
        report
    }

    /// This node's counters since its start.
    pub(crate) fn current_activity(&self) -> v1::NodeActivity {
        self.activity(&self.cluster.shared.replica.store().recent_status())
    }

    fn activity(&self, store: &StoreStatus) -> v1::NodeActivity {
        let replica = &self.cluster.shared.replica;
        let now_s = replica.trusted_clock().now_s();
        v1::NodeActivity {
            uptime_us: clock::now().0,
            cpu_us: cpu_time().as_micros() as u64,
            resident_bytes: resident_bytes().unwrap_or(0),
            cache_hits: store.cache_hits,
            cache_misses: store.cache_misses,
            compactions_running: replica.store().compactions_running(now_s) as u32,
            compaction_backlog_bytes: replica.store().compaction_monitor().compaction_backlog_bytes(now_s),
            ..metrics::request_activity()
        }
    }

    /// Adds the status of the hints to a report.
    fn report_hints(&self, report: &mut v1::NodeReport) {
        let hints = &self.cluster.shared.hints;
        let reported: BTreeMap<NodeId, TargetStatus> = hints.status();
        report.hint_bytes = reported.values().map(|status| status.pending_bytes).sum();
        report.hint_oldest_s = reported.values().map(TargetStatus::oldest_s).max().unwrap_or(0);
        report.hints_paused = reported.values().any(|status| status.is_paused);

        // A node that has left the cluster lacks nothing.
        let state = self.cluster.state();
        let of_members = reported.iter().filter(|(node, _)| state.ring().is_member(**node));
        report.hints_refused = hints.refused_queue() + of_members.map(|(_, status)| status.refused()).sum::<u64>();
    }
}

/// Adds the limit on open files, and the size of the file system of `directory`.
fn report_host(report: &mut v1::NodeReport, directory: &Path) {
    report.open_files_max = Some(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX));
    if let Some(space) = DiskSpace::of(directory) {
        (report.disk_total_bytes, report.disk_free_bytes) = (Some(space.total_bytes), Some(space.free_bytes));
    }
}

fn peer_view(view: &View, peers: &Peers) -> v1::PeerView {
    v1::PeerView {
        node: view.node.0,
        state: view.state.name().to_owned(),
        reason: view.reason.clone().unwrap_or_default(),
        for_ms: view.for_us / 1_000,
        phi: view.phi,
        round_trip_us: view.round_trip_us,
        clock_ahead_us: view.ahead_us,
        reconnects: peers.health.probation().reconnects(view.node),
        probation: peers.health.causes().get(&view.node).cloned().unwrap_or_default(),
    }
}

fn quarantined(file: &QuarantinedFile) -> v1::QuarantinedFile {
    let run = |(first, last): &(Vnode, Vnode)| v1::VnodeRun { first: first.0, last: last.0 };
    v1::QuarantinedFile {
        path: file.path.display().to_string(),
        keyspace: file.label.keyspace.clone(),
        table: file.label.table.clone(),
        vnodes: file.vnodes.iter().map(run).collect(),
        reason: file.reason.clone(),
    }
}
