//! Decides when a running checkpoint is not worth its uploads.
//!
//! Without one replica of a vnode, the others cannot borrow its SSTables, and each uploads its own. That pays only
//! while the node stays down.

use trefoil_backup::objects::Intent;

use super::Job;

impl Job {
    /// The reason to skip a checkpoint, if there is one.
    pub(super) fn reason_to_skip(&self, intent: &Intent) -> Option<String> {
        if !intent.is_checkpoint() || intent.cut.is_some() || !self.context.archive.is_one_zone() {
            return None;
        }

        if let Some((node, _)) = self.nodes.iter().find(|(_, seen)| seen.is_excused && seen.silent_since.is_none()) {
            return Some(format!("skipped, because node {} is back, and the next one will upload less", node.0));
        }
        let (node, seen) = self.nodes.iter().find(|(_, seen)| !seen.is_excused && self.is_left_out(seen))?;
        Some(format!("skipped, because every replica would upload its SSTables; node {}: {}", node.0, seen.trouble()))
    }
}
