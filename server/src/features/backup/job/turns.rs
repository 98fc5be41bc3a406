//! Orders the live nodes for work that only one of them should do.

use std::collections::BTreeMap;

use trefoil_model::NodeId;

use super::BackupContext;

impl BackupContext {
    /// This node's rank for work that concerns the whole cluster. Nodes of different buckets alternate, so that an
    /// unavailable bucket delays the work by only one turn.
    pub(super) fn turn(&self) -> u32 {
        let own = (self.turn_in_bucket(None), self.own());
        let mut ranks = BTreeMap::new();
        let mut turn = 0;
        for node in self.shared.live_data_nodes() {
            let rank: &mut u32 = ranks.entry(self.archive.buckets.other_bucket_of(node)).or_default();
            turn += u32::from((*rank, node) < own);
            *rank += 1;
        }
        turn
    }

    /// This node's rank for work on its own bucket: the number of live data nodes of that bucket with a lower ID, not
    /// counting `failed`.
    pub(super) fn turn_in_bucket(&self, failed: Option<NodeId>) -> u32 {
        self.live_in_bucket().filter(|node| *node < self.own() && Some(*node) != failed).count() as u32
    }

    /// Whether this is the lowest live data node of its bucket.
    pub(super) fn is_first_in_bucket(&self) -> bool {
        self.live_in_bucket().min() == Some(self.own())
    }

    fn live_in_bucket(&self) -> impl Iterator<Item = NodeId> {
        self.shared.live_data_nodes().into_iter().filter(|node| self.archive.buckets.other_bucket_of(*node).is_none())
    }

    /// The live data nodes that a backup can use: those of an unavailable bucket count as down.
    pub(super) fn archiving_nodes(&self) -> Vec<NodeId> {
        let mut nodes = self.shared.live_data_nodes();
        nodes.retain(|node| !self.archive.buckets.is_cut_off(*node));
        nodes
    }
}
