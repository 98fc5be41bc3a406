//! Reads the copies that borrow their SSTables from another replica ([`crate::objects::formats::sharing`]).
//!
//! **Invariant:** in a resolved point in time, each SSTable belongs to the one source whose node wrote it.
//!
//! Tables that are not borrowed are read from the node's own SSTables. Those date from its snapshot and not from its
//! mark, so `separate` gives the part the snapshot's log position back.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::cold::ColdSort;
use trefoil_model::{NodeId, TableId};
use trefoil_storage::commitlog::Logged;
use trefoil_storage::received::{ReceivedSets, Slice};

use super::point_in_time::{PointInTime, Source};
use crate::objects::Part;
use crate::objects::formats::sections::PartSections;
use crate::objects::formats::sharing::Watermarks;

impl PointInTime<'_> {
    /// The nodes that wrote the SSTables of these `copies` of a vnode of `table`, or of its ordinary tables.
    pub fn file_sources(&self, copies: &[NodeId], slice: Slice, table: Option<TableId>) -> Vec<NodeId> {
        let source = |node: &NodeId| self.supplier(*node, slice, table).map_or(*node, |(supplier, _)| supplier);
        copies.iter().map(source).collect::<BTreeSet<NodeId>>().into_iter().collect()
    }

    /// Whether a record in the log of `node` must not be merged with the SSTables of its copy.
    pub(super) fn is_in_files(&self, node: NodeId, slice: Slice, logged: &Logged) -> bool {
        match self.supplier(node, slice, Some(logged.record.table())) {
            Some((_, watermarks)) => watermarks.supersede(&logged.record),
            None => self.sources.get(&node).is_none_or(|source| source.is_in_files(logged)),
        }
    }

    pub(super) fn supplier(&self, node: NodeId, slice: Slice, table: Option<TableId>) -> Option<(NodeId, Watermarks)> {
        self.sources.get(&node)?.part.sections.sharing.supplier(slice, table)
    }
}

/// Leaves every source with only its own SSTables and their log position. A supplier that is not a source, for example
/// because it died during the backup, is added as a source without a log. Returns the suppliers that were added.
pub(super) fn separate(sources: &mut BTreeMap<NodeId, Source>) -> BTreeSet<NodeId> {
    let listed: BTreeSet<NodeId> = sources.keys().copied().collect();
    let mut unlisted: BTreeMap<NodeId, Part> = BTreeMap::new();

    for Source { part, .. } in sources.values_mut().filter(|source| !source.part.sections.sharing.borrowed.is_empty()) {
        part.position = part.sections.sharing.snapshot_position;
        for file in std::mem::take(&mut part.files) {
            match part.sections.sharing.suppliers.get(&file.meta.id) {
                None => part.files.push(file),
                Some(supplier) if listed.contains(supplier) => {}
                Some(supplier) => {
                    let supplied = unlisted.entry(*supplier).or_insert_with(|| Part {
                        node: *supplier,
                        files: Vec::new(),
                        received: ReceivedSets::new(),
                        sections: PartSections::default(),
                        ..part.clone()
                    });
                    supplied.sections.token_bounds.extend(part.sections.token_bounds.get_key_value(&file.meta.id));
                    supplied.files.push(file);
                }
            }
        }
    }

    let nodes = unlisted.keys().copied().collect();
    for (node, mut part) in unlisted {
        part.files.cold_sort_by_key(|file| file.meta.id);
        part.files.dedup_by_key(|file| file.meta.id);
        sources.insert(node, Source { part, chunks: Vec::new(), names: ReceivedSets::new() });
    }
    nodes
}

#[cfg(test)]
mod tests;
