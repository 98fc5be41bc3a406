//! Turns a comparison into a verdict. A difference counts against the backup only if nothing else explains it.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Phase;
use trefoil_model::cold::CollectMap;
use trefoil_model::{NodeId, PurgeBy, Stamp, Vnode};
use trefoil_storage::received::Slice;

use super::compare::Comparison;
use super::ledger::{Finding, Verdict};
use super::plan::Sample;
use crate::restore::{PointInTime, Source};

const DROPPED: &str = "the table was dropped, truncated or rewound during the drill";

/// Whether a node's archived log is complete up to `at`.
pub fn has_reached(source: &Source, at: Stamp) -> bool {
    source.chunks.last().is_some_and(|head| head.reported >= at && head.to >= source.part.position)
}

/// How many replicas of a vnode have a part and a complete log, and how many replicas there are.
fn archived_replicas(point: PointInTime<'_>, sample: &Sample, vnode: Vnode) -> (usize, usize) {
    let Some(keyspace) = point.state.schema().keyspace(sample.keyspace) else { return (0, 0) };
    let replicas = point.findings.coverage.replicas(point.state, keyspace, vnode);
    let copies = replicas.iter().filter(|(_, is_copy)| *is_copy).filter_map(|(node, _)| point.sources.get(node));
    (copies.filter(|source| has_reached(source, point.at)).count(), replicas.len())
}

/// Why a restore of the sample would be refused, if so.
pub fn refusal(point: PointInTime<'_>, sample: &Sample) -> Option<&'static str> {
    let Some(keyspace) = point.state.schema().keyspace(sample.keyspace) else { return Some(DROPPED) };
    let reached = point.sources.iter().filter(|(_, source)| has_reached(source, point.at));
    let closed: BTreeMap<NodeId, Stamp> = reached.map(|(node, _)| (*node, point.at)).collect_map();
    let has_quorums = |vnode: &Vnode| point.findings.coverage.has_quorums(point.state, (keyspace, *vnode), &closed);

    if !sample.vnodes.iter().all(has_quorums) {
        Some("the newest backup and its logs lack a quorum of replicas; run `trefoil backup create`")
    } else if point.state.schema().table(sample.table).is_none() {
        Some(DROPPED)
    } else if point.findings.loading.contains(&sample.table) {
        Some("the table was restored after the newest backup began; wait for the next one")
    } else {
        None
    }
}

/// The inputs of a drill's verdict, once it has loaded both sides.
pub struct Judge<'a> {
    /// The point in time that was restored.
    pub point: PointInTime<'a>,
    /// When the backup began.
    pub began_at: Stamp,
    /// The metadata at the backup's cut.
    pub at_backup: &'a ClusterState,
    /// The metadata now.
    pub now: &'a ClusterState,
    /// The vnodes of which the reference may lack mutations: they were not reconciled, or were filled.
    pub incomplete: &'a BTreeSet<Slice>,
}

impl Judge<'_> {
    /// The finding for a sample. Its reason names no key, since a right to monitor is no right to read.
    pub fn finding(&self, sample: &Sample, comparison: &Comparison) -> Finding {
        let &Comparison { rows, missing, extra, changed, first } = comparison;
        let verdict = match first.map(|token| (token, self.doubt(sample))) {
            None => Verdict::Equal,
            Some((_, Some(doubt))) => Verdict::NotProven { reason: format!("rows differ, but {doubt}") },
            Some((token, None)) => Verdict::Different {
                reason: format!(
                    "restored rows: {missing} missing, {extra} extra, {changed} changed; the first at token {token}"
                ),
            },
        };
        Finding { verdict, rows, first }
    }

    /// Why the two sides may differ although the backup is intact.
    fn doubt(&self, sample: &Sample) -> Option<&'static str> {
        let Judge { point, at_backup, now, .. } = *self;
        let Some(table) = now.schema().table(sample.table) else { return Some(DROPPED) };
        let is_unstable = |slice: Slice| {
            now.ring().placement(slice.1) != at_backup.ring().placement(slice.1)
                || matches!(now.ring().phase(slice.1), Phase::Learn | Phase::Joint)
                || !now.ids_imply_data(slice)
        };
        let mut counts = sample.vnodes.iter().map(|vnode| archived_replicas(point, sample, *vnode));

        if sample.slices().any(is_unstable) {
            Some("vnodes have moved or lost a replica since the backup")
        } else if sample.slices().any(|slice| self.incomplete.contains(&slice)) {
            Some("a replica was down or catching up")
        } else if counts.any(|(archived, all)| archived < all) {
            Some("the backup or the archived logs lack a replica, which may have had writes of its own")
        } else if now.purge_gate(sample.table) > self.began_at {
            Some("backdated writes or a change of the lateness have suspended purging since the backup")
        } else if table.options.purge_by != PurgeBy::Timestamp {
            Some("the table purges by deletion time, so a late write may have outlived its tombstone on one side")
        } else {
            None
        }
    }
}
