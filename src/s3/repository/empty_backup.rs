//! Reads the empty backup, which the core derives from the first chunk of each log.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_backup::objects::empty::{EMPTY_BACKUP, empty_manifest, empty_part};
use trefoil_backup::objects::{Manifest, Part};
use trefoil_model::NodeId;
use uuid::Uuid;

use super::point_in_time::refused;
use super::{AT_ONCE, Repository, decoded, layout};
use crate::concurrent::try_all;
use crate::{Class, Error, Result};

impl Repository {
    /// The empty backup, if any log was archived from the cluster's start and has not been pruned.
    pub async fn empty_backup(&self) -> Result<Option<Manifest>> {
        let nodes = self.nodes_with_logs().await?;
        let parts = try_all(AT_ONCE, nodes.into_iter().map(|node| self.usable_empty_part(node)));
        Ok(empty_manifest(parts.await?.into_iter().flatten().collect()))
    }

    /// The manifest that a plan with these `logs` has read. The empty backup may have gained or lost parts since,
    /// and so may one in several buckets. A share has only its own parts.
    pub(super) async fn planned_manifest(&self, backup: Uuid, logs: &BTreeMap<NodeId, u64>) -> Result<Manifest> {
        if backup != EMPTY_BACKUP {
            return self.as_planned(self.manifest(backup).await?, logs);
        }

        let mut nodes: Vec<NodeId> = logs.keys().copied().collect();
        if self.is_share()
            && let Some(list) = self.stored_list().read().await?
        {
            nodes.retain(|node| list.has_chunk(*node, 1));
        }
        let parts = try_all(AT_ONCE, nodes.into_iter().map(|node| self.empty_part(node)));
        let parts = parts.await.map_err(|error| self.unknown_for_now(layout::LOGS).unwrap_or(error))?;
        empty_manifest(parts).ok_or_else(|| begins_late(layout::LOGS))
    }

    /// Leaves out the parts that a plan with these `logs` has not seen. Fails if it has seen others.
    fn as_planned(&self, mut manifest: Manifest, logs: &BTreeMap<NodeId, u64>) -> Result<Manifest> {
        if logs.is_empty() || self.is_share() {
            return Ok(manifest);
        }
        if self.buckets().is_some() {
            manifest.parts.retain(|part| logs.contains_key(&part.node));
            manifest.chunks.retain(|chunk| logs.contains_key(&chunk.node));
        }

        let is_lacking = |node: &&NodeId| !manifest.parts.iter().any(|part| part.node == **node);
        let Some(node) = logs.keys().find(is_lacking) else { return Ok(manifest) };
        let reason = format!("the plan has read the part of node {}, whose bucket no longer has this backup", node.0);
        Err(self.unknown_for_now(&manifest.key()).unwrap_or_else(|| refused(manifest.backup, reason)))
    }

    /// A node's part of the empty backup.
    pub(super) async fn empty_part(&self, node: NodeId) -> Result<Part> {
        let first = self.head(node, 1).await?;
        decoded(&first.key(), empty_part(&first))?.ok_or_else(|| begins_late(&layout::log_of(node)))
    }

    /// `None` if the node counts as absent from the empty backup.
    async fn usable_empty_part(&self, node: NodeId) -> Result<Option<Part>> {
        match self.empty_part(node).await {
            Err(error) if error.is_not_found() || error.class == Class::Damaged || error.is_archived() => Ok(None),
            part => part.map(Some),
        }
    }

    /// The nodes that have archived logs. It takes at most one listing per node.
    pub(super) async fn nodes_with_logs(&self) -> Result<BTreeSet<NodeId>> {
        let mut nodes = BTreeSet::new();
        let mut after: Option<String> = None;
        loop {
            let page = self.store.list(layout::LOGS, after.as_deref()).await?;
            nodes.extend(page.objects.iter().filter_map(|it| layout::parse_chunk(&it.key)).map(|(node, _)| node));

            let Some(last) = page.objects.last().filter(|_| page.more) else { return Ok(nodes) };
            after = nodes.last().map(|node| layout::chunk(*node, u64::MAX)).max(Some(last.key.clone()));
        }
    }
}

pub(super) fn begins_late(logs: &str) -> Error {
    let reason =
        "the archived commit log does not go back to the cluster's start; use a backup of `trefoil backup list`";
    Error::new(Class::NotFound, "read", logs, reason)
}
