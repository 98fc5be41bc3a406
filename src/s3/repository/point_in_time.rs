//! Resolves a point in time into a backup whose cut is not later, each node's log up to a closed timestamp at or after
//! that time, and the cluster state at that time.
//!
//! A time that the logs do not reach, or that lies after a gap in them, is rejected here, before any table data is
//! read. Only the keyspaces that are asked for are judged, and only in the required regions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use trefoil_backup::objects::{ArchivedWrites, KeyspaceReach, Manifest};
use trefoil_backup::restore::salvage::Salvage;
use trefoil_backup::restore::{
    Findings, PointInTime, ReachError, Reached, RemovalTimes, Resolved, Source, newest_state,
};
use trefoil_meta::metadata::{ClusterState, Removed};
use trefoil_model::{KeyspaceId, NodeId, Stamp, TableId, VnodeBits};
use trefoil_storage::received::Slice;
use uuid::Uuid;

use super::logs::tail::undecodable;
use super::{Repository, decoded, layout};
use crate::{Cause, Class, Error, Result};

/// A point in time, and the backup and logs from which a cluster is restored to it.
pub struct Moment {
    /// The point in time. All writes with an HLC timestamp at or before it are included, and no later ones.
    pub at: Stamp,
    /// The manifest of the base backup.
    pub manifest: Manifest,
    /// The cluster's metadata at that time.
    pub state: ClusterState,
    /// Each node's part of the backup, and its log after that.
    pub sources: BTreeMap<NodeId, Source>,
    pub(super) findings: Findings,
    pub(super) damage_warnings: Vec<String>,
    /// How far the archive reaches, if the latest time was requested.
    pub(super) ends: Option<ArchiveEnds>,
    /// If this is the final contents of a removed table or keyspace: the removed object, and where the logs record its
    /// removal.
    pub(super) removal: Option<(Removed, RemovalTimes)>,
    pub(super) salvage: Option<Box<Salvage>>,
    /// The key of a damaged log chunk that keeps the salvage from following a later load, unless it is skipped.
    pub(super) blocking_chunk: Option<String>,
}

/// The ends of the archived logs.
pub(super) struct ArchiveEnds {
    pub(super) keyspaces: Vec<KeyspaceReach>,
    pub(super) writes: ArchivedWrites,
    /// Whether the operator has chosen regions, and so accepted a loss.
    pub(super) is_chosen: bool,
}

impl Repository {
    /// Resolves the point in time `at`, with `backup` as its base.
    pub async fn moment(&self, at: Stamp, backup: Uuid) -> Result<Moment> {
        self.complete_moment(self.reach(backup, Some(at)).await?).await
    }

    /// Resolves a point in time again from exactly the same [logs](Moment::logs). Chunks that were archived since may
    /// take another node's closed timestamp past that time, and that node's copies would then be chosen. A caller that
    /// resumes a load, or runs a part of it, must not see them.
    pub async fn moment_again(&self, at: Stamp, backup: Uuid, logs: &BTreeMap<NodeId, u64>) -> Result<Moment> {
        let reached = self.reach_by(backup, Some(at), Some(logs)).await?;
        reached.check_planned(logs).map_err(|reason| refused(backup, reason))?;
        self.load_moment(reached).await
    }

    /// As [`Repository::moment_again`], but reads only the parts and logs of the nodes that `sources` selects by the
    /// metadata at that time. The result has the same copies of a vnode if it has all of that vnode's replicas, and must
    /// not be asked about others. `state_chunk` is from the [`Findings`] of the plan.
    pub async fn moment_again_of(
        &self,
        (at, backup): (Stamp, Uuid),
        logs: &BTreeMap<NodeId, u64>,
        state_chunk: Option<(NodeId, u64)>,
        sources: impl FnOnce(&ClusterState) -> BTreeSet<NodeId>,
    ) -> Result<Moment> {
        let mut manifest = self.planned_manifest(backup, logs).await?;
        let state = match state_chunk {
            Some((node, number)) => {
                newest_state(&self.head(node, number).await?, at, self.removed).map_err(undecodable)?
            }
            None => Some(decoded(&manifest.key(), ClusterState::decode(manifest.state.clone()))?),
        };

        if let Some(state) = state {
            let nodes = sources(&state);
            manifest.parts.retain(|part| nodes.contains(&part.node));
            let mut reached = self.follow_logs(manifest, at, Some(logs)).await?;
            if reached.is_as_planned(logs) && reached.state.epoch() <= state.epoch() {
                reached.state = state;
                return self.load_moment(reached).await;
            }
        }
        // The bucket differs from what was planned, which only all logs together can judge.
        self.moment_again(at, backup, logs).await
    }

    /// As [`Repository::moment`], but reads only the parts and logs of `nodes`, and leaves it to the caller to judge
    /// whether they suffice. The result has the same copies of a vnode if `nodes` has all of that vnode's replicas.
    pub async fn moment_of_nodes(&self, at: Stamp, backup: Uuid, nodes: &BTreeSet<NodeId>) -> Result<Moment> {
        let mut manifest = self.manifest(backup).await?;
        if manifest.cut > at {
            return Err(refused(backup, format!("this backup is from {}, which is after {at}", manifest.cut)));
        }
        manifest.parts.retain(|part| nodes.contains(&part.node));
        self.load_moment(self.follow_logs(manifest, at, None).await?).await
    }

    /// The names of the tables that cannot be read from a backup, because a restore was loading them meanwhile.
    pub async fn unloaded_tables(&self, manifest: &Manifest) -> Result<Vec<String>> {
        let repository = self.summarizing();
        let reached = repository.follow_logs(manifest.clone(), manifest.cut, None).await?;
        Ok(reached.unloaded_tables())
    }

    /// Follows the logs after a backup up to `at`, or else up to the backup's cut.
    pub(super) async fn reach(&self, backup: Uuid, at: Option<Stamp>) -> Result<Reached> {
        self.reach_by(backup, at, None).await
    }

    /// As `reach`, but reads each log only up to its chunk in `last`, if that is given.
    async fn reach_by(&self, backup: Uuid, at: Option<Stamp>, last: Option<&BTreeMap<NodeId, u64>>) -> Result<Reached> {
        let manifest = match last {
            Some(logs) => self.planned_manifest(backup, logs).await?,
            None => self.manifest(backup).await?,
        };

        let at = at.unwrap_or(manifest.cut);
        if manifest.cut > at {
            return Err(refused(
                backup,
                format!(
                    "this backup is from {}, which is after {at}; choose an older backup or a later time",
                    manifest.cut
                ),
            ));
        }

        self.follow_logs(manifest, at, last).await
    }

    /// Reads the parts of a manifest, and the log after each.
    pub(super) async fn follow_logs(
        &self,
        manifest: Manifest,
        at: Stamp,
        last: Option<&BTreeMap<NodeId, u64>>,
    ) -> Result<Reached> {
        let logs = self.log_tails(&manifest, at, last).await?;
        Reached::new(manifest, at, logs, self.required.clone()).map_err(undecodable)
    }

    /// Loads the point in time, or fails if the logs do not reach it completely.
    pub(super) async fn complete_moment(&self, reached: Reached) -> Result<Moment> {
        if let Err(reason) = reached.check_complete() {
            if reached.may_become_complete() {
                self.check_awaited(&reached).await?;
            }
            return Err(self.naming_unavailable(unreached(&reached, reason)));
        }
        self.load_moment(reached).await
    }

    /// Fails if the logs that lag will never arrive, as far as the newest backup shows. One follows each replacement.
    pub(super) async fn check_awaited(&self, reached: &Reached) -> Result<()> {
        let newest_state = async {
            let backup = self.index().await.ok()?.entries.last()?.backup;
            ClusterState::decode(self.manifest(backup).await.ok()?.state.clone()).ok()
        };

        // If that cannot be read, the caller's own error stands.
        let Some(state) = newest_state.await else { return Ok(()) };
        reached.check_awaited(&state).map_err(|reason| refused(reached.manifest.backup, reason))
    }

    pub(super) async fn load_moment(&self, mut reached: Reached) -> Result<Moment> {
        let at = reached.at();
        self.add_straddling(&mut reached.logs, at).await?;
        let Resolved { at, manifest, state, sources, findings } = reached.resolve();
        let damage_warnings = self.bucket_warnings();
        let moment = Moment {
            at,
            manifest,
            state,
            sources,
            findings,
            damage_warnings,
            ends: None,
            removal: None,
            salvage: None,
            blocking_chunk: None,
        };
        Ok(self.bypass.apply(moment))
    }
}

impl Moment {
    /// The view of this point in time on which the core bases its decisions.
    pub fn point(&self) -> PointInTime<'_> {
        PointInTime { at: self.at, state: &self.state, sources: &self.sources, findings: &self.findings }
    }

    /// Refuses a table that cannot be read at this time: its keyspace lacks a quorum, or a restore was loading it after
    /// the backup began. Restored data is in no log.
    pub fn check_whole(&self, table: TableId) -> Result<()> {
        self.point().check_whole(table).map_err(|reason| refused(self.manifest.backup, reason))
    }

    /// Whether the backup has a copy of the keyspace, and its required regions have archived up to the time.
    pub fn reaches(&self, keyspace: KeyspaceId) -> bool {
        self.point().reaches(keyspace)
    }

    /// Whether the keyspace was asked for. The warnings cover no others.
    pub fn is_about(&self, keyspace: KeyspaceId) -> bool {
        self.findings.wanted.iter().any(|wanted| wanted.id == keyspace)
    }

    /// A warning for each keyspace and region whose archive ends before the time.
    pub fn missing(&self) -> Vec<String> {
        let regions = self.findings.wanted.iter().flat_map(|keyspace| keyspace.missing(self.at));
        regions.chain(self.unconfirmed()).chain(self.damage_warnings.clone()).collect()
    }

    /// If the latest time was asked for: a warning about archived writes that are later than `at`. Fails if they are
    /// stranded by an outage and no regions were chosen.
    pub fn left_out(&self, at: Stamp) -> Result<Option<String>> {
        Ok(self.later_writes(at)?.map(|writes| writes.to_string()))
    }

    /// The number of the cluster's vnodes.
    pub fn vnode_bits(&self) -> VnodeBits {
        self.state.ring().vnode_bits()
    }

    /// For each log, the last chunk that is read, or 0. These numbers resolve the same point in time
    /// [again](Repository::moment_again).
    pub fn logs(&self) -> BTreeMap<NodeId, u64> {
        self.point().logs()
    }

    /// The nodes whose copies together hold all data of a keyspace vnode: one node if it is known to have every
    /// mutation ID, otherwise all replicas. A former owner's leftovers, and a part from before its node gained the
    /// vnode, are never read.
    pub fn copies(&self, slice: Slice) -> Vec<NodeId> {
        self.point().copies(slice)
    }
}

pub(super) fn refused(backup: Uuid, reason: impl ToString) -> Error {
    Error::new(Class::Invalid, "read", layout::backup(backup), reason.to_string())
}

/// The refusal of a time that the logs do not reach.
pub(super) fn unreached(reached: &Reached, reason: ReachError) -> Error {
    let error = refused(reached.manifest.backup, reason);
    if reached.is_too_recent(now()) { error.caused_by(Cause::AwaitsLogs) } else { error }
}

pub(super) fn now() -> Stamp {
    Stamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as i64)
}
