//! The core's [`Probation`] and [`Backlogs`] on this node's clock and heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use parking_lot::{Mutex, MutexGuard};
use trefoil_cluster::liveness::backlog::Backlogs;
use trefoil_cluster::liveness::probation::{Probation, Report};
use trefoil_model::{Instant, NodeId};
use trefoil_proto::v1;

use crate::clock;

/// The maximum number of characters kept of a node's trouble description. A heartbeat should fit in one small packet.
const TROUBLE_CHARS_MAX: usize = 300;

/// The open links to a peer are probed at most once in this many microseconds.
const PROBE_EVERY_US: u64 = 5_000_000;

/// Which nodes are on probation, and which links are full.
pub(crate) struct Health {
    probation: Mutex<Probation>,
    pub(crate) backlogs: Mutex<Backlogs>,
    causes: ArcSwap<BTreeMap<NodeId, String>>,
    /// When the open links to each peer were last asked to carry a large message.
    probes: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Health {
    pub(super) fn new(own: NodeId) -> Health {
        Health {
            probation: Mutex::new(Probation::new(own)),
            backlogs: Mutex::default(),
            causes: ArcSwap::default(),
            probes: Mutex::default(),
        }
    }

    /// Locks the probation state. Take no other lock while holding it.
    pub(crate) fn probation(&self) -> MutexGuard<'_, Probation> {
        self.probation.lock()
    }

    /// The nodes on probation, each with the cause.
    pub(crate) fn causes(&self) -> Guard<Arc<BTreeMap<NodeId, String>>> {
        self.causes.load()
    }

    /// Judges the nodes again. Returns whether a probation has started or ended.
    pub(super) fn refresh(&self, alive: &BTreeSet<NodeId>) -> bool {
        let after = Arc::new(self.probation().refresh(alive, clock::now()));
        let before = self.causes.swap(after.clone());

        for (node, cause) in after.iter().filter(|(node, _)| !before.contains_key(node)) {
            tracing::warn!(node = node.0, cause, "a node is on probation");
        }
        for node in before.keys().filter(|node| !after.contains_key(node) && alive.contains(node)) {
            tracing::info!(node = node.0, "a node's probation has ended");
        }
        !before.keys().eq(after.keys())
    }

    /// Tests the open links to a node with a large message, because another connection to it has failed.
    pub(crate) fn probe(&self, node: NodeId) {
        let now = clock::now();
        let is_due = self.last_probe(node).is_none_or(|at| now.since_us(at) >= PROBE_EVERY_US);
        if is_due && self.probation().may_test(node) {
            self.probes.lock().insert(node, now);
        }
    }

    pub(super) fn last_probe(&self, node: NodeId) -> Option<Instant> {
        self.probes.lock().get(&node).copied()
    }

    /// See [`Backlogs::delays`].
    pub(crate) fn is_congested(&self, node: NodeId) -> bool {
        self.backlogs.lock().delays(node, clock::now())
    }

    /// This node's report, for a heartbeat to `peer`.
    pub(crate) fn report_for(&self, peer: NodeId, is_alive: bool) -> v1::HealthReport {
        let report = self.probation().report_for(peer, is_alive);
        v1::HealthReport {
            faults: report.faults,
            unreached: report.is_unreached,
            cut_off: report.is_cut_off,
            trouble: report.trouble.as_deref().map(shorten),
            yields: report.yields,
            backlog: self.is_congested(peer),
        }
    }

    /// Records the report in a peer's heartbeat.
    pub(crate) fn reported(&self, peer: NodeId, report: &v1::HealthReport) {
        if report.backlog {
            self.backlogs.lock().announced(clock::now());
        }

        let report = Report {
            faults: report.faults,
            is_unreached: report.unreached,
            is_cut_off: report.cut_off,
            trouble: report.trouble.as_deref().map(shorten),
            yields: report.yields,
        };
        self.probation().reported(peer, report);
    }
}

fn shorten(trouble: &str) -> String {
    trouble.chars().take(TROUBLE_CHARS_MAX).collect()
}
