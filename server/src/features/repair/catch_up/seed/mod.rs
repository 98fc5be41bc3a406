//! Fills the learners of a new region from the backup bucket instead of across the WAN.
//!
//! ```text
//!   a backup from after Learn ─► batches of vnodes, each from one old replica's part and log       load.rs
//!     ─► that replica's incarnation and purge watermarks, which parts lack ─► one edit: files and mutation IDs
//! ```
//!
//! The node is then like a replica that was down, and fetches later writes by their IDs. Each zone prefers another
//! replica's copy. If an object is missing or damaged, the other copies are tried, and finally the vnodes are streamed.
//! A crash repeats only the unfinished batch.

mod load;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::runtime::Handle;
use trefoil_backup::objects::Manifest;
use trefoil_cluster::repair::COPIES_MAX;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::ColdSort;
use trefoil_model::{KeyspaceId, NodeId, Vnode};
use trefoil_s3::repository::{Repository, Source};
use trefoil_storage::received::reported_state::ReportedState;
use trefoil_storage::store::Adoption;
use uuid::Uuid;

use super::compare::ask_received;
use super::error::SeedError;
use crate::archive::Archive;
use crate::cluster::Cluster;
use crate::replication::off_runtime;
use load::{Defect, Failure, Load};

/// A source's vnodes are loaded in at most this many batches, because each reads the archived log again.
const BATCHES_MAX: u64 = 8;

/// Less data than this is not worth another batch, in bytes.
const BATCH_BYTES_MIN: u64 = 256 << 20;

const WHAT: &str = "loading a new region from the backup";

/// One attempt at one keyspace.
struct Seeding<'a> {
    cluster: &'a Cluster,
    archive: &'a Arc<Archive>,
    /// The buckets, for transfers of table data.
    repository: Repository,
    manifest: Manifest,
    /// The metadata at its cut.
    at_cut: ClusterState,
    keyspace: KeyspaceId,
    quarantined: &'a BTreeSet<Uuid>,
}

/// Loads those of `vnodes` that this node is to get from a backup. Returns the vnodes to stream.
pub(super) async fn seed(
    cluster: &Cluster,
    keyspace: KeyspaceId,
    vnodes: BTreeSet<Vnode>,
    quarantined: &BTreeSet<Uuid>,
) -> Result<BTreeSet<Vnode>, SeedError> {
    let state = cluster.state();
    let own = cluster.node();
    let region = state.ring().node(own).map(|node| &node.zone.region);
    let is_seeded = state.topology().plan().zip(region).is_some_and(|(plan, region)| plan.seeded.contains(region));
    let (seeded, mut streamed): (BTreeSet<Vnode>, BTreeSet<Vnode>) =
        vnodes.into_iter().partition(|vnode| is_seeded && state.is_learner(own, (keyspace, *vnode)));
    if seeded.is_empty() {
        return Ok(streamed);
    }

    let archive = cluster.shared.archive.as_ref().ok_or(SeedError::NoArchive)?;
    let unreadable = |error: SeedError| {
        archive.failed(WHAT, error.to_string());
        error
    };
    let Some(manifest) = newest_backup(archive).await.map_err(|error| unreadable(error.into()))? else {
        return Err(SeedError::NoBackup);
    };
    let at_cut = ClusterState::decode(manifest.state.clone()).map_err(|error| unreadable(error.into()))?;
    let repository = archive.bulk_reader().await;
    let seeding = Seeding { cluster, archive, repository, manifest, at_cut, keyspace, quarantined };

    let mut by_sources: BTreeMap<Vec<NodeId>, Vec<Vnode>> = BTreeMap::new();
    for vnode in seeded {
        by_sources.entry(seeding.sources(&state, vnode)).or_default().push(vnode);
    }
    for (sources, vnodes) in by_sources {
        for batch in vnodes.chunks(vnodes.len().div_ceil(seeding.batches(&sources))) {
            if !seeding.load_from_any(&sources, batch).await? {
                tracing::warn!(vnodes = batch.len(), "the bucket has no usable copy of some vnodes; streaming them");
                streamed.extend(batch);
            }
        }
    }

    archive.succeeded(WHAT);
    Ok(streamed)
}

async fn newest_backup(archive: &Archive) -> trefoil_s3::Result<Option<Manifest>> {
    // The bucket of a new region has none of the cluster's backups.
    archive.buckets.until_placed().await;
    let reader = archive.reader();
    let index = reader.index().await?;
    match index.entries.iter().rev().find(|entry| entry.is_full()) {
        Some(entry) => reader.manifest(entry.backup).await.map(Some),
        None => Ok(None),
    }
}

impl Seeding<'_> {
    /// The old replicas that have a part, in this zone's order of preference.
    fn sources(&self, state: &ClusterState, vnode: Vnode) -> Vec<NodeId> {
        let Some(keyspace) = state.schema().keyspace(self.keyspace) else { return Vec::new() };
        let holders = state.ring().holders_of(keyspace, vnode);
        let mut sources: Vec<NodeId> = holders.among(holders.old).map(|replica| replica.node).collect();
        sources.retain(|node| self.manifest.parts.iter().any(|part| part.node == *node));

        // With one replica per zone the order is the same for all vnodes, so that batches are large.
        sources.cold_sort_by_key(|node| state.ring().node(*node).map(|node| &node.zone));
        let own = holders.replicas.nodes.iter().find(|replica| replica.node == self.cluster.node());
        let first = own.map_or(0, |own| usize::from(own.zone.0)) % sources.len().max(1);
        sources.rotate_left(first);
        sources
    }

    fn batches(&self, sources: &[NodeId]) -> usize {
        let part = self.manifest.parts.iter().find(|part| Some(&part.node) == sources.first());
        (part.map_or(0, |part| part.file_bytes) / BATCH_BYTES_MIN).clamp(1, BATCHES_MAX) as usize
    }

    /// Returns false if every copy is unusable, and an error if a later attempt may succeed.
    async fn load_from_any(&self, sources: &[NodeId], vnodes: &[Vnode]) -> Result<bool, SeedError> {
        let mut wait = sources.is_empty().then_some(SeedError::NoReplica);
        for source in sources {
            match self.load(*source, vnodes).await {
                Ok(()) => return Ok(true),
                Err(Failure::Unusable(defect)) => {
                    let reason = defect.to_string();
                    tracing::warn!(source = source.0, reason, "cannot use a replica's copy in the backup");
                }
                Err(Failure::Early(reason)) => wait = Some(reason),
                Err(Failure::Transient(reason)) => {
                    self.archive.failed(WHAT, reason.to_string());
                    let slices = vnodes.iter().map(|vnode| (self.keyspace, *vnode));
                    self.cluster.shared.replication.rebuild_failed(slices, &reason);
                    return Err(reason);
                }
            }
        }
        wait.map_or(Ok(false), Err)
    }

    async fn load(&self, source: NodeId, vnodes: &[Vnode]) -> Result<(), Failure> {
        let shared = &self.cluster.shared;
        let keyspace = self.keyspace;
        // The logs after an old backup are long, so they are not read in vain.
        let present = self.cluster.state();
        if vnodes.iter().any(|vnode| self.at_cut.ring().placement(*vnode) != present.ring().placement(*vnode)) {
            return Err(Failure::Early(SeedError::BackupTooOld));
        }

        let repository = self.repository.clone();
        let manifest = self.manifest.clone();
        let runtime = Handle::current();
        let copy = off_runtime(move || runtime.block_on(repository.copy_of(&manifest, source))).await;
        let copy = Arc::new(copy.ok_or(Failure::Transient(SeedError::Aborted))??);

        let store = shared.replica.store().clone();
        let withdrawn = shared.replica.store().withdrawn();
        let state = self.cluster.state();
        let is_suitable = vnodes.iter().all(|vnode| copy.seeds(source, &state, (keyspace, *vnode)));
        let Some(part) = copy.sources.get(&source).filter(|_| is_suitable) else {
            return Err(Failure::Early(SeedError::BackupTooOld));
        };

        // Loaded rows have no mutation IDs, so nothing would fetch those that the copy lacks.
        let unloaded = &copy.point().findings.loading;
        if unloaded.iter().any(|id| state.schema().table(*id).is_some_and(|table| table.keyspace == keyspace)) {
            return Err(Failure::Unusable(Defect::LacksLoad));
        }
        // This node must reject every write that the old replicas may have declared void before Learn.
        if state.epoch() < copy.state.epoch() || shared.replication.exchange.lock().published() < part.part.made_at {
            return Err(Failure::Early(SeedError::BehindBackup));
        }

        let adoptions: Vec<_> = vnodes.iter().map(|vnode| self.adoption(&state, part, *vnode)).collect();
        let adoptions: Vec<Adoption> = stream::iter(adoptions).buffered(COPIES_MAX).try_collect().boxed().await?;
        let load = Load {
            archive: self.archive.clone(),
            repository: self.repository.clone(),
            store,
            foreground: self.cluster.foreground.clone(),
            runtime: Handle::current(),
            state,
            copy,
            keyspace,
            vnodes: vnodes.iter().copied().collect(),
            withdrawn,
        };

        let replication = shared.replication.clone();
        let quarantined = self.quarantined.clone();
        let now_us = shared.replica.trusted_clock().latest_us();
        let loaded = off_runtime(move || -> Result<(), Failure> {
            let refill = load.run(&quarantined, now_us)?;
            replication
                .refilled(|store| store.stream_receiver().finish_refill(refill, &adoptions).map(|()| adoptions))?;
            Ok(())
        });
        loaded.await.ok_or(Failure::Transient(SeedError::Aborted))??;

        let keyspace = self.cluster.keyspace_name(keyspace);
        let backup = self.manifest.backup;
        tracing::info!(keyspace, vnodes = vnodes.len(), source = source.0, %backup, "loaded vnodes from the backup");
        Ok(())
    }

    /// The mutation IDs of the copy, with the present watermarks of its node. Those are no lower than at the snapshot.
    async fn adoption(&self, state: &ClusterState, source: &Source, vnode: Vnode) -> Result<Adoption, Failure> {
        let slice = (self.keyspace, vnode);
        let live = ask_received(self.cluster, source.part.node, slice).await;
        let live = live.ok().filter(|live| live.placement == state.ring().placement(vnode));
        let Some((reported, purged)) = live.and_then(|live| Some((live.reported?, live.purged))) else {
            return Err(Failure::Early(SeedError::ReplicaUnavailable));
        };
        let names = source.names.get(&slice).cloned().unwrap_or_default();
        Ok(Adoption { slice, reported: ReportedState::new(names, reported.watermarks().clone()), purged })
    }
}
