//! Collects the parts of a backup: asks every node to make its part, and reads the finished ones from the bucket.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;
use trefoil_backup::archive::CutLog;
use trefoil_backup::objects::{Intent, Listed, ListedPart, Part, Scope, layout};
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use trefoil_proto::v1::backup_call::Call;

use super::destinations::Destination;
use super::{Job, Step, sharing};
use crate::archive::StepError;
use crate::features::backup::job::calls::about;

/// A node's part, as read from the bucket.
pub(super) struct FetchedPart {
    /// Without its tables, files and received sets, which take gigabytes in a large cluster.
    pub(super) part: Part,
    pub(super) listed: ListedPart,
    pub(super) files: sharing::FilesByNode,
    destination: Destination,
}

impl Job {
    /// Asks every node to make its part, and to report its progress.
    pub(super) async fn ask_nodes(&mut self, intent: &Intent) {
        let state = self.context.shared.cluster.load_full();
        // A node that gives up its last vnode meanwhile may still have been a replica at the cut.
        let with_data: Vec<NodeId> = state.ring().data_nodes().map(|node| node.id).collect();
        let members = state.ring().members().map(|node| node.id);
        let nodes: Vec<NodeId> = members.filter(|id| with_data.contains(id) || self.nodes.contains_key(id)).collect();

        let (keyspace, table) = match intent.scope {
            Scope::All => (None, Bytes::new()),
            Scope::Keyspace(id) => (Some(id.0), Bytes::new()),
            Scope::Table(id) => (None, convert::table_id(id)),
        };
        let sharing = self.sharing(&nodes);
        let cut_us = intent.cut.map_or(sharing.as_ref().map_or(0, |sharing| sharing.through_us), |cut| cut.0);
        let close_cut = cut_us != 0 && self.are_drained(nodes.iter().copied(), Stamp(cut_us));
        let make = v1::MakePart { keyspace, table, cut_us, close_cut, sharing };
        let call = about(self.backup, Call::Make(make));
        let ask = async |node: NodeId| {
            self.destinations.of_node(node).ok()?;
            self.context.ask(node, &call).await.ok()
        };
        let answers = join_all(nodes.iter().copied().map(ask).collect::<Vec<_>>()).await;

        self.nodes.retain(|node, _| nodes.contains(node));
        for (node, answer) in nodes.into_iter().zip(answers) {
            let seen = self.nodes.entry(node).or_default();
            match answer {
                Some(answer) => (seen.answer, seen.silent_since) = (Some(answer), None),
                None => {
                    seen.silent_since.get_or_insert_with(Instant::now);
                }
            }
            seen.is_excused = self.excused.contains(&node);
            seen.bucket_trouble = self.destinations.of_node(node).err();
        }

        // A part counts only in the bucket that its node archives to, and only while that takes part.
        let destinations = &self.destinations;
        self.parts.retain(|node, read| destinations.of_node(*node).is_ok_and(|(home, _)| home == read.destination));
        self.logs.retain(|node, _| self.parts.contains_key(node));
    }

    /// Whether every node has finished all writes with its HLC timestamps at or before the cut.
    pub(super) fn are_drained(&self, nodes: impl IntoIterator<Item = NodeId>, cut: Stamp) -> bool {
        let drained = |node| Some(self.nodes.get(&node)?.answer.as_ref()?.drained_us);
        nodes.into_iter().all(|node| drained(node).is_some_and(|drained| drained >= cut.0))
    }

    /// The result of the poll if some node has neither finished its part nor been absent for long.
    pub(super) fn wait_for_parts(&self, intent: &Intent) -> Option<Step> {
        let patience = self.context.archive.settings.absent_after;
        let (node, _) = self.nodes.iter().find(|(_, seen)| !seen.is_settled(patience))?;
        let waits = self.wait_for(*node, "upload its snapshot");

        // The snapshots before a cut may suffice.
        Some(if intent.cut.is_some() { waits } else { self.unless_dropped(intent.scope, waits) })
    }

    /// Reads each part in the bucket once, including those of unavailable nodes.
    pub(super) async fn read_parts(&mut self) -> Result<(), StepError> {
        for (node, seen) in &self.nodes {
            let has_none = seen.answer.as_ref().is_some_and(|answer| answer.stage() == v1::BackupPartStage::Failed);
            if has_none || self.parts.contains_key(node) {
                continue;
            }
            let Ok((destination, repository)) = self.destinations.of_node(*node) else { continue };
            let key = layout::part(self.backup, *node);
            if let Some(found) = repository.store().find(&key).await? {
                let part = Part::decode(&key, &found.bytes)?;
                let by_node = sharing::files_by_node(&part);
                let (files, file_bytes) = by_node.get(node).copied().unwrap_or_default();
                let listed = ListedPart { node: *node, object: Listed::of(&found.bytes), files, file_bytes };

                // Most parts have the same state. A slice would keep the whole object in memory.
                let same = self.parts.values().map(|read| &read.part.state).find(|state| **state == part.state);
                let state = same.cloned().unwrap_or_else(|| Bytes::copy_from_slice(&part.state));
                let part = Part {
                    tables: Vec::new(),
                    files: Vec::new(),
                    received: BTreeMap::new(),
                    state,
                    sections: Default::default(),
                    ..part
                };
                self.logs.insert(*node, CutLog::after(&part));
                self.parts.insert(*node, FetchedPart { part, listed, files: by_node, destination });
            }
        }
        Ok(())
    }
}
