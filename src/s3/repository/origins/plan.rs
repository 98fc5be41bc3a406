//! The plan of a load, and the search for the objects that it read.
//!
//! They are looked for under the prefix of the backup that needs them, where a mirror puts them, and then in the
//! location that the plan names.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_backup::restore::adapter::Adapter;
use trefoil_backup::restore::salvage::ChunkRun;
use trefoil_meta::metadata::Removed;
use trefoil_model::cold::CollectMap;
use trefoil_model::{KeyspaceId, NodeId, Stamp, TableId};
use trefoil_proto::v1;
use uuid::Uuid;

use crate::concurrent::try_all;
use crate::repository::{AT_ONCE, Connect, Repository, damaged, layout};
use crate::{Class, Error, Location, ObjectStore, Result};

/// A decoded plan.
pub(in crate::repository) struct OriginPlan {
    pub(in crate::repository) record: v1::RestoreRecord,
    pub(in crate::repository) location: Location,
    pub(in crate::repository) cluster: Uuid,
    pub(in crate::repository) backup: Uuid,
    pub(in crate::repository) at: Stamp,
    /// For each log, the last chunk that is read, or 0.
    pub(in crate::repository) logs: BTreeMap<NodeId, u64>,
    pub(in crate::repository) removed: Option<Removed>,
    pub(in crate::repository) salvage: Vec<ChunkRun>,
    /// For each table that was loaded, its ID in the origin.
    pub(in crate::repository) sources: BTreeMap<TableId, TableId>,
    /// The adapter of each table, by its ID in the origin.
    pub(super) adapters: BTreeMap<TableId, Adapter>,
}

impl OriginPlan {
    /// Decodes the plan of the load `restore`.
    pub(in crate::repository) fn decode(restore: Uuid, plan: &Bytes) -> Result<OriginPlan> {
        v1::RestoreRecord::decode(plan.clone()).ok().and_then(OriginPlan::of).ok_or_else(|| invalid(restore))
    }

    /// Decodes the plan of the load `restore`, and the plans of the origins that the load needed in turn.
    pub(in crate::repository) fn decode_all(restore: Uuid, plan: &Bytes) -> Result<Vec<OriginPlan>> {
        let first = OriginPlan::decode(restore, plan)?;
        let others = first.record.origins.clone().into_iter().map(OriginPlan::of);
        std::iter::once(Some(first)).chain(others).map(|plan| plan.ok_or_else(|| invalid(restore))).collect()
    }

    fn of(record: v1::RestoreRecord) -> Option<OriginPlan> {
        let id = |bytes: &Bytes| Uuid::from_slice(bytes).ok();
        let order = record.order.clone()?;
        let v1::BackupPlace { endpoint, region, bucket, prefix, path_style } = order.place?;
        let endpoint = Some(endpoint).filter(|endpoint| !endpoint.is_empty());

        let removed = record.removed.as_ref().map(|removed| match id(&removed.table) {
            Some(table) => Removed::Table(TableId(table)),
            None => Removed::Keyspace(KeyspaceId(removed.keyspace)),
        });
        let runs = record.salvage.iter().flat_map(|salvage| &salvage.runs);
        let salvage = runs.map(|run| ChunkRun { node: NodeId(run.node), first: run.first, last: run.last }).collect();
        let source = |table: &v1::RestoreTable| Some((TableId(id(&table.table)?), TableId(id(&table.source)?)));
        let logs = record.logs.iter().map(|log| (NodeId(log.node), log.last_piece)).collect_map();

        Some(OriginPlan {
            adapters: Adapter::all_in(&record.adaptations).ok()?,
            location: Location { endpoint, region, bucket, prefix, path_style },
            cluster: id(&order.cluster)?,
            backup: id(&order.backup)?,
            at: Stamp(order.through_us),
            sources: order.tables.iter().map(source).collect::<Option<_>>()?,
            logs,
            removed,
            salvage,
            record,
        })
    }

    /// The log chunks that the load may have read. Each log counts from its start.
    pub(in crate::repository) fn chunks(&self) -> Vec<ChunkRun> {
        let logs = self.logs.iter().map(|(node, last)| ChunkRun { node: *node, first: 1, last: *last });
        logs.chain(self.salvage.iter().copied()).filter(|run| run.first <= run.last).collect()
    }

    /// Whether a chunk is read, given the `first` one after its node's part.
    pub(in crate::repository) fn reads(&self, node: NodeId, number: u64, first: Option<u64>) -> bool {
        (first.is_some_and(|first| number >= first) && self.logs.get(&node).is_none_or(|last| number <= *last))
            || self.salvage.iter().any(|run| run.node == node && (run.first..=run.last).contains(&number))
    }

    /// Adds to an error that it concerns this origin.
    pub(in crate::repository) fn explain(&self, error: Error) -> Error {
        let OriginPlan { backup, cluster, location, .. } = self;
        let reason = format!(
            "{} (in backup {backup} of cluster {cluster} at {location}, from which a table was loaded)",
            error.reason
        );
        Error { reason, ..error }
    }
}

fn invalid(restore: Uuid) -> Error {
    damaged(&format!("restore {restore}"), "its plan cannot be decoded")
}

impl Repository {
    /// Lets the repository reach origins in other locations.
    #[must_use]
    pub fn with_connect(self, connect: Option<Connect>) -> Repository {
        Repository { connect, ..self }
    }

    /// A repository for `cluster` in `bucket`, with the same read options as this one.
    fn like(&self, bucket: Arc<dyn ObjectStore>, cluster: Uuid) -> Repository {
        Repository {
            summarizes: self.summarizes,
            is_lean: self.is_lean,
            files_max: self.files_max,
            connect: self.connect.clone(),
            bypass: self.bypass.for_origin(cluster),
            ..Repository::new(bucket, cluster)
        }
    }

    /// The objects of `cluster` under the same prefix.
    pub(in crate::repository) fn beside(&self, cluster: Uuid) -> Repository {
        let beside = self.like(self.bucket.clone(), cluster);
        if cluster == self.cluster {
            return Repository { store: self.store.clone(), extent: self.extent.clone(), ..beside };
        }
        if self.is_share() { beside.as_share() } else { beside }
    }

    /// The repository that holds an origin, and its location if that differs from this one's.
    pub(in crate::repository) async fn locate(&self, plan: &OriginPlan) -> Result<(Repository, Option<Location>)> {
        let beside = self.beside(plan.cluster);
        let Some(connect) = &self.connect else { return Ok((beside, None)) };
        let beside =
            if beside.is_share() || beside.buckets().is_some() { beside } else { beside.spanning(connect).await? };
        if beside.has_origin(plan).await? {
            return Ok((beside, None));
        }

        let elsewhere = self.like(connect.open(plan.location.clone()).await?, plan.cluster);
        Ok((elsewhere.spanning(connect).await?, Some(plan.location.clone())))
    }

    /// The chunks of a plan that its nodes archived here after a change-over. The manifest may be in the former bucket.
    pub(in crate::repository) async fn arrived_chunks(&self, plan: &OriginPlan) -> Result<Vec<ChunkRun>> {
        let Some(list) = self.stored_list().read().await? else { return Ok(Vec::new()) };
        let arrived = |run: ChunkRun| {
            let arrival = list.stays_of(run.node).skip(1).find(|stay| stay.bucket == list.own())?;
            (arrival.first <= run.last).then(|| ChunkRun { first: arrival.first.max(run.first), ..run })
        };
        Ok(plan.chunks().into_iter().filter_map(arrived).collect())
    }

    /// Whether the manifest and the chunks of a plan are here. An outdated mirror lacks the last ones.
    pub(in crate::repository) async fn has_origin(&self, plan: &OriginPlan) -> Result<bool> {
        // The other buckets answer for their own nodes.
        let list = if self.is_share() { self.stored_list().read().await? } else { None };
        let is_here = |node, number| list.as_ref().is_none_or(|list| list.has_chunk(node, number));

        let mut chunks: Vec<(NodeId, u64)> = plan.chunks().iter().map(|run| (run.node, run.last)).collect();
        if plan.backup == EMPTY_BACKUP {
            // A bucket from a later change-over has no share of it, as of any earlier backup.
            if list.is_some() && !plan.logs.keys().any(|node| is_here(*node, 1)) {
                return Ok(false);
            }
            chunks.extend(plan.logs.keys().map(|node| (*node, 1)));
        }
        chunks.retain(|(node, number)| is_here(*node, *number));

        let mut keys: Vec<String> = chunks.into_iter().map(|(node, number)| layout::chunk(node, number)).collect();
        if plan.backup != EMPTY_BACKUP {
            keys.push(layout::backup(plan.backup));
        }

        let found = try_all(AT_ONCE, keys.into_iter().map(|key| self.has_object(key)));
        Ok(!found.await?.contains(&false) && !self.has_thinned(plan).await?)
    }

    async fn has_object(&self, key: String) -> Result<bool> {
        match self.store.head(&key).await {
            // The credentials may be limited to one cluster's objects.
            Err(error) if error.class == Class::Denied => Ok(false),
            found => Ok(found?.is_some()),
        }
    }
}
