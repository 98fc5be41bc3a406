//! Keeps origins for as long as a backup needs them, by the markers of their loads.
//!
//! A backup needs the origin of a load unless all of its parts are from after the load's end. A prune keeps such an
//! origin if it is among its own objects. Anywhere else, the origin gets a hold that must be renewed, so that a cluster
//! which is gone does not pin another one's backups for ever.

use std::collections::BTreeSet;
use std::mem::take;

use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_backup::objects::formats::origin::{HoldObject, LoadMarker};
use trefoil_backup::objects::mark::Kept;
use trefoil_backup::objects::needed::Needed;
use trefoil_backup::objects::{Hold, Manifest};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::Stamp;
use trefoil_model::cold::ColdSort;
use uuid::Uuid;

use super::plan::OriginPlan;
use crate::repository::damage::is_damage;
use crate::repository::prune::pruned::prune_record;
use crate::repository::{Repository, decoded, layout};
use crate::{Error, Result};

/// How long a hold on an origin lasts, in microseconds.
const HOLD_US: i64 = 7 * 24 * 3_600 * 1_000_000;

/// A retained backup: its start, its ID, and whether the logs after it are retained.
pub(in crate::repository) type Retained = (Stamp, Uuid, Kept);

/// The markers of a repository's loads, and its holds.
#[derive(Clone, Copy)]
pub(in crate::repository) struct Markers<'a> {
    repository: &'a Repository,
}

impl<'a> Markers<'a> {
    pub(in crate::repository) fn of(repository: &'a Repository) -> Markers<'a> {
        Markers { repository }
    }

    /// Writes or renews the hold of a restore on a backup.
    pub(in crate::repository) async fn hold(self, restore: Uuid, backup: Uuid, until: Stamp) -> Result<()> {
        let Repository { store, cluster, .. } = self.repository;
        let hold = Hold { cluster: *cluster, restore, backup, until };

        let found = store.find(&hold.key()).await?;
        store.replace(&hold.key(), hold.encode(), found.map(|object| object.tag).as_ref()).await.map(drop)
    }

    /// Renews the holds on the origins of the listed backups. Returns an error for each that could not be renewed.
    pub(in crate::repository) async fn hold_origins(self, now: Stamp) -> Result<Vec<Error>> {
        let holds = self.repository.read_all(layout::HOLDS, HoldObject::decode).await?;
        let is_empty_backup_held = holds
            .iter()
            .any(|it| matches!(it, HoldObject::Hold(hold) if hold.backup == EMPTY_BACKUP && hold.until > now));
        let markers = if is_empty_backup_held { self.all().await? } else { self.listed().await? };

        let mut failures = Vec::new();
        for marker in markers {
            for plan in OriginPlan::decode_all(marker.restore, &marker.plan)? {
                if let Err(error) = self.hold_origin(&marker, &plan, now).await {
                    failures.push(plan.explain(error));
                }
            }
        }
        Ok(failures)
    }

    pub(in crate::repository) async fn hold_origin(
        self,
        marker: &LoadMarker,
        plan: &OriginPlan,
        now: Stamp,
    ) -> Result<()> {
        let (origin, location) = self.repository.locate(plan).await?;
        // A hold among its own objects would make the origin count as retained, and so as needing itself.
        // Each of several buckets keeps its share of an origin by its own markers.
        if plan.cluster == self.repository.cluster && (location.is_none() || origin.buckets().is_some()) {
            return Ok(());
        }
        origin.manifest(plan.backup).await?;
        let id = Uuid::from_u128(marker.id().as_u128() ^ plan.backup.as_u128());
        Markers::of(&origin).hold(id, plan.backup, Stamp(now.0.saturating_add(HOLD_US))).await
    }

    /// All markers.
    pub(in crate::repository) async fn all(self) -> Result<Vec<LoadMarker>> {
        let mut markers = Vec::new();
        for object in self.repository.read_all(layout::HOLDS, HoldObject::decode).await? {
            if let HoldObject::Marker(marker) = object {
                markers.push(marker);
            }
        }
        Ok(markers)
    }

    /// The markers that the backups in the index need.
    pub(in crate::repository) async fn listed(self) -> Result<Vec<LoadMarker>> {
        let markers = self.all().await?;
        if markers.is_empty() {
            return Ok(markers);
        }
        let index = self.repository.index().await?;
        let backups = index.entries.iter().map(|entry| (entry.began_at, entry.backup, Kept::Whole)).collect();

        match self.needed(markers, backups).await {
            // An unreadable backup may need any of them.
            Err(error) if is_damage(&error) => self.all().await,
            needed => needed,
        }
    }

    /// The `markers` of this mirror's source that a prune of the mirror would keep.
    pub(in crate::repository) async fn unpruned(self, markers: Vec<LoadMarker>) -> Result<Vec<LoadMarker>> {
        if markers.is_empty() {
            return Ok(markers);
        }
        let pruned = prune_record(self.repository).await?;
        if pruned.expired.is_empty() && pruned.without_logs.is_empty() {
            return Ok(markers);
        }

        let mut backups = Vec::new();
        for entry in
            self.repository.index().await?.entries.iter().filter(|entry| !pruned.expired.contains(&entry.backup))
        {
            let how = if pruned.keeps_logs_after(entry.backup) { Kept::Whole } else { Kept::AtItsCut };
            backups.push((entry.began_at, entry.backup, how));
        }

        match self.needed(markers.clone(), backups).await {
            Err(error) if is_damage(&error) => Ok(markers),
            needed => needed,
        }
    }

    /// Adds to `needed` the markers that its backups need, and their origins among `manifests`.
    pub(in crate::repository) async fn keep_origins(
        self,
        needed: &mut Needed,
        markers: Vec<LoadMarker>,
        manifests: &[Manifest],
    ) -> Result<()> {
        let backups = manifests.iter().filter_map(|it| Some((it.began_at, it.backup, needed.how_kept(it.backup)?)));
        let backups: Vec<Retained> = backups.collect();
        let markers = if needed.keeps_empty_backup() { markers } else { self.needed(markers, backups).await? };
        for marker in markers {
            needed.keep_marker(marker.id());
            for plan in OriginPlan::decode_all(marker.restore, &marker.plan)? {
                if plan.cluster != self.repository.cluster {
                    continue;
                }

                // Without its manifest, only logs are kept, as for the empty backup.
                let (backup, chunks) = match manifests.iter().any(|it| it.backup == plan.backup) {
                    false if plan.backup != EMPTY_BACKUP => {
                        (EMPTY_BACKUP, self.repository.arrived_chunks(&plan).await?)
                    }
                    _ => (plan.backup, plan.chunks()),
                };
                needed.keep_origin(backup, chunks.iter().map(|run| (run.node, run.first..=run.last)));
            }
        }
        Ok(())
    }

    /// The markers that one of `backups` needs, or that a future one may need.
    pub(in crate::repository) async fn needed(
        self,
        markers: Vec<LoadMarker>,
        mut backups: Vec<Retained>,
    ) -> Result<Vec<LoadMarker>> {
        backups.cold_sort_by_key(|(began_at, ..)| *began_at);
        // Each undecided marker, with the cut of the first backup from after its load. No backup that began later needs
        // it.
        let mut open: Vec<(LoadMarker, Option<Stamp>)> = markers.into_iter().map(|marker| (marker, None)).collect();
        let mut needed = Vec::new();

        for (began_at, backup, how) in backups {
            if open.iter().all(|(_, over_at)| over_at.is_some_and(|cut| cut < began_at)) {
                break;
            }
            let manifest = self.repository.manifest(backup).await?;
            let unfinished = self.unfinished_in(&manifest, &open).await?;
            let at_cut = decoded(&manifest.key(), ClusterState::decode(manifest.state.clone()))?;

            for (marker, over_at) in take(&mut open) {
                if !unfinished.contains(&marker.restore) {
                    open.push((marker, over_at.or(Some(manifest.cut))));
                } else if how == Kept::AtItsCut && marker.is_after(&at_cut) {
                    open.push((marker, over_at));
                } else {
                    needed.push(marker);
                }
            }
        }

        needed.extend(open.into_iter().filter(|(_, over_at)| over_at.is_none()).map(|(marker, _)| marker));
        Ok(needed)
    }

    /// The loads that were not over before every snapshot of a backup.
    async fn unfinished_in(self, manifest: &Manifest, open: &[(LoadMarker, Option<Stamp>)]) -> Result<BTreeSet<Uuid>> {
        let mut unfinished = BTreeSet::new();
        for listed in &manifest.parts {
            let part = self.repository.part(manifest.backup, listed).await?;
            let state = decoded(&part.key(), ClusterState::decode(part.state.clone()))?;
            unfinished.extend(open.iter().filter(|(it, _)| !it.is_over_in(&state)).map(|(it, _)| it.restore));
            if open.iter().all(|(marker, _)| unfinished.contains(&marker.restore)) {
                break;
            }
        }
        Ok(unfinished)
    }
}
