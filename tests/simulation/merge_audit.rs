//! Checks the conditions under which a merge of replicas starts and counts (docs/replication.md, steps 4 to 6).
//!
//! No replica purges during a suspension, so a merge that is early or counts too soon still leaves the replicas equal.
//! It does harm only together with repair data that is minutes late, or a rollback by a clock bound of the greatest
//! lead. Runs almost never produce those, so the conditions are checked directly.

use std::collections::BTreeMap;

use trefoil_cluster::repair::{Found, MergeTask};
use trefoil_meta::metadata::ReplicasMerged;
use trefoil_model::{NodeId, Stamp, TableId, Vnode};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Exchange;

use super::audit::{Held, lacks};
use super::cluster::Cluster;
use super::copies::sets;
use super::scheduler::Sim;

/// The latest merge of each vnode.
#[derive(Default)]
pub struct MergeAudit {
    /// The highest clock bound on any replica's disk when it ended.
    clock_bounds: BTreeMap<(TableId, Vnode), Stamp>,
    /// The end of the suspension under which it was recorded.
    recorded: BTreeMap<(TableId, Vnode), Stamp>,
    /// By slice in Joint: the suspended tables that each holder had when it entered, and the time.
    unmerged: BTreeMap<Slice, (Vec<(usize, Held)>, u64)>,
}

/// The lowest purge watermark of all replicas, if all others have answered.
pub fn lowest_purge_watermark(own: Stamp, others: &BTreeMap<NodeId, Result<Found, String>>) -> Option<Stamp> {
    others.values().try_fold(own, |lowest, found| Some(lowest.min(found.as_ref().ok()?.purged)))
}

impl Sim {
    /// A merge starts. Every replica must take part, and reject repair data from before the suspension's end.
    pub fn audit_merge_start(&mut self, task: &MergeTask, until: Stamp, lowest_watermark: Option<Stamp>) {
        if lowest_watermark.is_none_or(|lowest| lowest < until) {
            self.fail(format!("a merge starts with the lowest purge watermark at {lowest_watermark:?}: {task:?}"));
        }
    }

    /// A node holds that merges count. By now the handshake must detect any directory from before their end.
    pub fn audit_merges_confirmed(&mut self, merged: &ReplicasMerged, exchange: &Exchange) {
        let keyspace = self.metadata.latest().schema().table(merged.table).unwrap().keyspace;
        for vnode in &merged.vnodes {
            let bound = self.backdating.audit.clock_bounds[&(merged.table, *vnode)];
            if exchange.reconciled((keyspace, *vnode)) <= bound {
                self.fail(format!("the merge of {vnode:?} counts before the clock bound {bound:?} is reconciled"));
            }
        }
    }

    /// Merges are in the metadata log. Purging may resume only if each vnode was merged after the last extension.
    pub fn audit_merges_recorded(&mut self, merged: &ReplicasMerged) {
        let recorded = &mut self.backdating.audit.recorded;
        recorded.extend(merged.vnodes.iter().map(|vnode| ((merged.table, *vnode), merged.until)));
        let is_outdated = |vnode: &Vnode| recorded.get(&(merged.table, *vnode)) != Some(&merged.until);
        let outdated = (0..self.shape.schema.bits.count()).map(Vnode).find(is_outdated);
        if let Some(vnode) = outdated.filter(|_| self.metadata.latest().suspensions().suspended(merged.table).is_none())
        {
            self.fail(format!("purging resumes, but {vnode:?} was not merged after {:?}", merged.until));
        }
    }
}

impl Cluster {
    /// A slice has entered Joint. Notes the unmerged data of the holders that do not purge it.
    pub fn note_unmerged(&mut self, slice: Slice) {
        let (state, mut unmerged) = (self.sim.metadata.latest(), Vec::new());
        let [old, new] = sets(state, slice);
        for (at, table) in self.sim.shape.schema.tables.iter().enumerate() {
            let is_unmerged = state.suspensions().suspended(table.id).is_some_and(|it| !it.merged.contains(&slice.1));
            if table.keyspace == slice.0 && is_unmerged && old != new {
                let count = state.suspensions().suspension_count(table.id);
                let held = self.held(at, slice.1).into_iter();
                let kept =
                    held.filter(|(node, _)| self.nodes[*node].state.suspensions().suspension_count(table.id) == count);
                unmerged.extend(kept.map(|(_, held)| (at, held)));
            }
        }
        self.sim.backdating.audit.unmerged.insert(slice, (unmerged, self.sim.now_us));
    }

    /// A move has ended. Unless a disk was lost meanwhile, every new replica has all data that was noted.
    pub fn audit_moved(&mut self, slice: Slice) {
        let Some((unmerged, since_us)) = self.sim.backdating.audit.unmerged.remove(&slice) else { return };
        if self.sim.damaged.is_some() || self.sim.history.losses_since(since_us) > 0 {
            return;
        }
        for (table, before) in unmerged {
            for (node, held) in self.held(table, slice.1) {
                if let Some(lost) = before.iter().find(|(place, (newest, _))| lacks(&held, **place, *newest)) {
                    self.sim.fail(format!(
                        "{slice:?} has moved to n{node}, which lacks {lost:?} of suspended table {table}"
                    ));
                }
            }
        }
    }

    /// The copying of a merge has ended.
    pub fn note_clock_bounds(&mut self, task: &MergeTask) {
        let replicas = self.sim.holders(task.slice());
        let nodes = self.nodes.iter().filter(|node| replicas.contains(&node.id()));
        let bound = nodes.filter_map(|node| node.read_clock_bound().ok()).max().unwrap_or_default();
        self.sim.backdating.audit.clock_bounds.insert((task.table(), task.slice().1), bound);
    }
}
