//! The driver's side of a backup from one zone: it sends every node the progress of the others. The nodes decide the
//! rest (`../sharing.rs`), so a driver that takes over needs no state.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_backup::objects::{ListedPart, Manifest, Part};
use trefoil_model::NodeId;
use trefoil_proto::v1;

use super::{Job, NodeProgress};

/// The number and the bytes of the SSTables that a part has of each node, its own included.
pub(super) type FilesByNode = BTreeMap<NodeId, (u64, u64)>;

pub(super) fn files_by_node(part: &Part) -> FilesByNode {
    let mut by_node = FilesByNode::new();
    for file in &part.files {
        let node = part.sections.sharing.suppliers.get(&file.meta.id).copied().unwrap_or(part.node);
        let (files, bytes) = by_node.entry(node).or_default();
        (*files, *bytes) = (*files + 1, bytes.saturating_add(file.meta.bytes));
    }
    by_node
}

impl Job {
    /// The information that `nodes` need to share their SSTables; `None` if every replica uploads its own.
    pub(super) fn sharing(&self, nodes: &[NodeId]) -> Option<v1::ShareFiles> {
        if !self.context.archive.is_one_zone() {
            return None;
        }

        let mut sharing = v1::ShareFiles::default();
        let mut are_marked = true;
        for node in nodes {
            let seen = self.nodes.get(node);
            let marked_us = seen.and_then(|seen| seen.answer.as_ref()).map_or(0, |answer| answer.marked_us);
            sharing.through_us = sharing.through_us.max(marked_us);
            if seen.is_some_and(|seen| self.is_left_out(seen)) {
                sharing.absent.push(node.0);
            } else if !seen.is_some_and(|seen| seen.is_settled(self.context.archive.settings.absent_after)) {
                sharing.pending.push(node.0);
                are_marked &= marked_us != 0;
            }
        }

        Some(v1::ShareFiles { through_us: if are_marked { sharing.through_us } else { 0 }, ..sharing })
    }

    pub(super) fn is_left_out(&self, seen: &NodeProgress) -> bool {
        let has_failed = seen.answer.as_ref().is_some_and(|answer| answer.stage() == v1::BackupPartStage::Failed);
        has_failed || seen.is_absent(self.context.archive.settings.absent_after)
    }

    /// Counts the SSTables of each supplier that the manifest lacks, with the first part that borrows them.
    pub(super) fn count_borrowed(&self, manifest: &mut Manifest) {
        let mut counted: BTreeSet<NodeId> = manifest.parts.iter().map(|part| part.node).collect();
        for ListedPart { node, files, file_bytes, .. } in &mut manifest.parts {
            let Some(read) = self.parts.get(&*node) else { continue };
            for (_, (count, bytes)) in read.files.iter().filter(|(supplier, _)| counted.insert(**supplier)) {
                (*files, *file_bytes) = (*files + count, file_bytes.saturating_add(*bytes));
            }
        }
    }
}
