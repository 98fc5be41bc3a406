//! Selects the base backup for a restore: the newest one that contains the requested data.
//!
//! A backup's scope (everything, a keyspace or a table) is given by ID, but users ask by name. Only the logs after some
//! backup show which ID a name had at a given time. The newest backup is therefore examined first, and an older one if
//! its scope does not match.
//!
//! A partial backup that lacks a region of the data is only a fallback. An older full backup also has that region's
//! copy and logs, so it is preferred whenever its logs reach as far. A full backup counts as partial while a bucket
//! with one of its shares is unavailable, and once that bucket has pruned it.
//!
//! A checkpoint that lacks a node cannot use that node's later log. An older backup is preferred if it reaches further.
//!
//! The empty backup is the last resort.

use std::sync::atomic::Ordering;

use trefoil_backup::objects::{ArchivedWrites, IndexEntry, KeyspaceReach, Scope};
use trefoil_backup::restore::{Reached, Wanted};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

use super::point_in_time::{ArchiveEnds, now, refused, unreached};
use super::{Moment, Repository, decoded, layout};
use crate::{Class, Error, Result};

/// The maximum number of backups from before a move that are examined. Backups overlap, so the one that covers the move
/// need not have the latest cut.
const OUTDATED_MAX: usize = 4;

/// The requested point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// All writes with an HLC timestamp at or before this one.
    At(Stamp),
    /// The consistent cut of the base backup.
    Cut,
    /// The latest point in time that enough of the logs reach.
    Latest,
}

/// The scope that the name in `wanted` denotes in `state`, if it exists there.
pub(super) fn scope_of(wanted: &Wanted, state: &ClusterState) -> Option<Scope> {
    match wanted {
        Wanted::All => Some(Scope::All),
        Wanted::Keyspace(name) => state.schema().keyspace_named(name).map(|keyspace| Scope::Keyspace(keyspace.id)),
        Wanted::Table(keyspace, name) => state.schema().table_named(keyspace, name).map(|table| Scope::Table(table.id)),
    }
}

/// Whether a backup of `scope` may contain `wanted`, judged by the kind of scope and not by its ID.
fn may_be_in(wanted: &Wanted, scope: Scope) -> bool {
    match wanted {
        Wanted::All => scope == Scope::All,
        Wanted::Keyspace(_) => !matches!(scope, Scope::Table(_)),
        Wanted::Table(..) => true,
    }
}

impl Repository {
    /// Resolves `wanted` and `when`, starting from `backup` or else from the newest suitable one. If the data did not
    /// exist at that time, the state of the result lacks it. [`When::Latest`] fails as [`Moment::left_out`] does.
    pub async fn moment_of(&self, wanted: &Wanted, when: When, backup: Option<Uuid>) -> Result<Moment> {
        if when != When::Latest {
            let base = self.base(wanted, when, backup).await?;
            base.check_not_future(now()).map_err(|reason| refused(base.manifest.backup, reason))?;
            // A named backup may still have its logs, as one that a restore holds.
            if backup.is_none() || base.check_complete().is_err() {
                self.check_not_thinned(&base.manifest, base.at()).await?;
            }
            base.check_known_empty().map_err(|reason| unreached(&base, reason))?;
            return self.complete_moment(base).await;
        }

        let moment = self.latest_moment(wanted, backup).await?;
        moment.later_writes(moment.at)?;
        Ok(moment)
    }

    /// The point in time of [`When::Latest`], for a caller that checks its [later writes](Moment::later_writes) itself.
    pub async fn latest_moment(&self, wanted: &Wanted, backup: Option<Uuid>) -> Result<Moment> {
        let base = self.summarizing().base(wanted, When::Latest, backup).await?;
        let keyspaces = base.keyspaces(base.scope);
        let writes = self.archived_writes(&base, &keyspaces).await?;

        // Select the base again: the names may have denoted other IDs at that time.
        let mut reached = self.base(wanted, When::At(base.latest()), backup).await?;
        while let Some(earlier) = reached.step_back() {
            reached = self.base(wanted, When::At(earlier), backup).await?;
        }

        let mut moment = self.complete_moment(reached).await?;
        moment.ends = Some(ArchiveEnds { keyspaces, writes, is_chosen: !self.required.named().is_empty() });
        Ok(moment)
    }

    /// The writes in the logs after a backup, which were read to their ends or to a gap. Of a log that a restore cannot
    /// follow, only the last chunk is looked at.
    pub(super) async fn archived_writes(&self, base: &Reached, keyspaces: &[KeyspaceReach]) -> Result<ArchivedWrites> {
        let mut writes = ArchivedWrites::default();
        let with_data: Vec<NodeId> = base.state.ring().data_nodes().map(|node| node.id).collect();
        let has_part = |node: NodeId| base.logs.iter().any(|log| log.part.node == node);
        let mut unread: Vec<(NodeId, u64)> =
            with_data.iter().filter(|node| !has_part(**node)).map(|node| (*node, 0)).collect();

        for log in &base.logs {
            writes.merge(&log.writes);
            writes.add_pace(&log.chunks);
            if !log.is_open() && with_data.contains(&log.part.node) {
                unread.push((log.part.node, log.next()));
            }
        }

        unread.retain(|(node, _)| {
            let region = base.state.ring().node(*node).map(|node| &node.zone.region);
            region.is_some_and(|region| keyspaces.iter().any(|keyspace| keyspace.regions.contains_key(region)))
        });
        for (node, first) in unread {
            if let Some(last) = self.last_chunk(node, first.saturating_sub(1)).await?
                && !self.bypass.avoided.contains(&(node, last))
            {
                writes.add_after_gap(&self.head(node, last).await?);
            }
        }
        Ok(writes)
    }

    /// The backup to start from, and the logs after it.
    pub(super) async fn base(&self, wanted: &Wanted, when: When, backup: Option<Uuid>) -> Result<Reached> {
        self.select_base(wanted, when, backup).await.map_err(|error| self.naming_unavailable(error))
    }

    async fn select_base(&self, wanted: &Wanted, when: When, backup: Option<Uuid>) -> Result<Reached> {
        let at = match when {
            When::At(at) => Some(at),
            When::Cut => None,
            When::Latest => Some(Stamp(i64::MAX)),
        };
        if let Some(backup) = backup {
            let reason = "this backup does not contain the requested data; see `trefoil backup list`";
            return self.reach_for(wanted, backup, at).await?.map_err(|_| refused(backup, reason));
        }

        // A given time has the same rows from any earlier backup, so the index need not be checked for it.
        let index = match matches!(when, When::At(_)) && !self.has_outdated_index.load(Ordering::Relaxed) {
            true => self.index().await?,
            false => self.find_checked_index().await?.into_index()?,
        };
        let older = index.entries.iter().rev().filter(|entry| at.is_none_or(|at| entry.cut <= at));
        // A caller who names no time means the newest backup that was asked for or scheduled.
        let older = older.filter(|entry| when != When::Cut || !entry.is_checkpoint());

        let (mut resolved, mut fallback): (Option<(Scope, ClusterState)>, Option<Reached>) = (None, None);
        let (mut outdated, mut lacking): (Vec<Reached>, Option<Reached>) = (Vec::new(), None);
        let mut outage = None;
        for entry in older.filter(|entry| may_be_in(wanted, entry.scope)) {
            if outdated.len() == OUTDATED_MAX {
                break;
            }
            if resolved.as_ref().is_some_and(|(scope, state)| !entry.scope.covers(*scope, state)) {
                continue;
            }
            if self.follows_removal(entry.backup).await? {
                continue;
            }
            if lacking.is_some() && entry.is_checkpoint() && !self.manifest(entry.backup).await?.absent.is_empty() {
                continue;
            }

            let fit = self.fit(wanted, entry).await?;
            if !matches!(fit, Fit::AllRegions) {
                outage = outage.max(Some(entry.cut));
            }
            match fit {
                Fit::AllRegions => match self.reach_for(wanted, entry.backup, at).await? {
                    Ok(whole) if whole.is_outdated() => outdated.push(whole),
                    Ok(whole) if self.lacks_longer_log(&whole, when).await? => lacking = Some(whole),
                    Ok(whole) => {
                        let whole = match lacking {
                            Some(checkpoint) => better(checkpoint, Some(whole), when),
                            None => whole,
                        };
                        return Ok(better(whole, fallback, when));
                    }
                    Err(other) => resolved = Some(*other),
                },
                Fit::RequiredRegions if fallback.is_none() => {
                    let reached = self.reach_for(wanted, entry.backup, at).await?.ok();
                    fallback = reached.filter(Reached::has_required_quorums);
                }
                Fit::RequiredRegions | Fit::None => {}
            }
        }

        match (lacking.or(outdated.into_iter().next()), fallback) {
            (Some(newest), fallback) => Ok(better(newest, fallback, when)),
            (None, Some(partial)) => Ok(partial),
            (None, None) => self.empty_base(wanted, at, &index.entries, outage).await,
        }
    }

    /// Whether a checkpoint falls short of `when`, and lacks a node whose log goes further.
    async fn lacks_longer_log(&self, base: &Reached, when: When) -> Result<bool> {
        let is_reached = || when != When::Latest && base.check_complete().is_ok();
        if !base.manifest.is_checkpoint() || base.manifest.absent.is_empty() || is_reached() {
            return Ok(false);
        }

        let needed = if when == When::Latest { ragged_end(base) } else { base.at() };
        for absent in &base.manifest.absent {
            if let Some(last) = self.last_chunk(absent.node, 0).await?
                && (self.bypass.avoided.contains(&(absent.node, last))
                    || self.head(absent.node, last).await?.reported >= needed)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The empty backup and the logs after it, when none of the `listed` backups fits. `lacking` is the cut of the last
    /// one that lacks a region.
    async fn empty_base(
        &self,
        wanted: &Wanted,
        at: Option<Stamp>,
        listed: &[IndexEntry],
        lacking: Option<Stamp>,
    ) -> Result<Reached> {
        // A partial backup shows an outage. The operator must then choose regions, unless the logs reach past it.
        let is_outage = |entry: &&IndexEntry| entry.is_partial() && at.is_none_or(|at| entry.cut <= at);
        let outage = listed.iter().filter(is_outage).map(|entry| entry.cut).max().max(lacking);
        let no_suitable = |at| no_suitable_backup(wanted, at, listed, lacking.is_some());
        if outage.is_some() && at.is_none() {
            return Err(no_suitable(at));
        }

        let empty = self.empty_backup().await?.filter(|empty| at.is_none_or(|at| empty.cut <= at));
        let empty = empty.ok_or_else(|| no_suitable(at))?;
        let Some(at) = at else {
            let reason = "no complete backup contains the requested data; to use the archived commit logs alone, pass \
                          --latest or --at";
            return Err(Error::new(Class::Invalid, "read", layout::INDEX, reason));
        };

        let mut reached = self.follow_logs(empty, at, None).await?;
        reached.scope = scope_of(wanted, &reached.state).unwrap_or(reached.scope);
        let is_behind = match outage {
            None => false,
            // The logs are read only up to a removal, and the caller checks that they reach it.
            Some(cut) if at == Stamp(i64::MAX) => self.removed.is_none() && reached.latest() < cut,
            Some(_) => reached.check_complete().is_err(),
        };
        if is_behind {
            return Err(no_suitable(Some(at)));
        }
        Ok(reached)
    }

    /// A backup and its logs, narrowed to `wanted`. If the backup's scope does not cover `wanted`, the inner error has
    /// the ID that the name stood for.
    async fn reach_for(&self, wanted: &Wanted, backup: Uuid, at: Option<Stamp>) -> Result<Result<Reached, Resolved>> {
        let mut reached = self.reach(backup, at).await?;
        match scope_of(wanted, &reached.state) {
            Some(scope) if !reached.manifest.scope.covers(scope, &reached.state) => {
                return Ok(Err(Box::new((scope, reached.state))));
            }
            scope => reached.scope = scope.unwrap_or(reached.scope),
        }
        Ok(Ok(reached))
    }

    /// The quorums that a backup has of `wanted`, judged by its manifest.
    async fn fit(&self, wanted: &Wanted, entry: &IndexEntry) -> Result<Fit> {
        if !entry.is_partial() && self.buckets().is_none() {
            return Ok(Fit::AllRegions);
        }

        let manifest = self.manifest(entry.backup).await?;
        let state = decoded(&manifest.key(), ClusterState::decode(manifest.state.clone()))?;
        let has_quorums = |keyspace| manifest.reach(&state, keyspace).through().is_some();
        if !entry.is_partial() && manifest.scope.keyspaces(&state).all(has_quorums) {
            return Ok(Fit::AllRegions);
        }

        // Only the logs show the regions of data that was created later.
        let Some(scope) = scope_of(wanted, &state) else { return Ok(Fit::RequiredRegions) };
        let keyspaces: Vec<_> = scope.keyspaces(&state).map(|keyspace| manifest.reach(&state, keyspace)).collect();
        Ok(if keyspaces.iter().all(|keyspace| keyspace.through().is_some()) {
            Fit::AllRegions
        } else if keyspaces.iter().flat_map(|keyspace| keyspace.required(&self.required)).all(|it| it.is_some()) {
            Fit::RequiredRegions
        } else {
            Fit::None
        })
    }
}

/// The ID that a name stood for, and the state in which it did.
type Resolved = Box<(Scope, ClusterState)>;

/// The regions in which a backup has a quorum of the requested data.
enum Fit {
    AllRegions,
    RequiredRegions,
    None,
}

/// Chooses the `preferred` backup, unless only the `other` reaches `when`: one with fewer regions, or an older one.
fn better(preferred: Reached, other: Option<Reached>, when: When) -> Reached {
    let is_better = |other: &Reached| match when {
        When::Cut => true,
        When::At(_) => preferred.check_complete().is_err(),
        // A few more seconds are not worth the copy of a whole region, or a longer log.
        When::Latest => other.latest() > ragged_end(&preferred),
    };
    other.filter(is_better).unwrap_or(preferred)
}

/// The latest time that a log may reach if all nodes stopped when those of `base` did.
fn ragged_end(base: &Reached) -> Stamp {
    let mut pace = ArchivedWrites::default();
    for log in &base.logs {
        pace.add_pace(&log.chunks);
    }
    pace.ragged_end(base.latest())
}

fn no_suitable_backup(wanted: &Wanted, at: Option<Stamp>, entries: &[IndexEntry], lacks_region: bool) -> Error {
    let oldest = entries.iter().find(|entry| may_be_in(wanted, entry.scope)).map(|entry| entry.cut);
    let reason = match (oldest, at) {
        (Some(cut), Some(at)) if cut > at => {
            format!("no backup was taken at or before {at}; the oldest is from {cut}")
        }
        _ if lacks_region || entries.iter().any(IndexEntry::is_partial) => {
            "no backup has the requested data with all of its regions, and the archived logs alone do not suffice; if \
             the cluster is running, retry once every region has caught up (see `trefoil backup list`), or name the \
             regions to rely on with --from-regions"
                .to_owned()
        }
        _ => "no complete backup contains the requested data; see `trefoil backup list`".to_owned(),
    };
    Error::new(Class::Invalid, "read", layout::INDEX, reason)
}
