//! Records what a prune gives up, and applies that to restores and to later mirror runs.
//!
//! **Invariant:** both records are written under the lease, before any object is marked for deletion.

use std::collections::BTreeSet;

use trefoil_backup::objects::formats::maintenance::{HORIZON, PRUNED, PruneRecord, seal};
use trefoil_backup::objects::needed::Needed;
use trefoil_backup::objects::{IndexEntry, Manifest};
use trefoil_model::Stamp;
use uuid::Uuid;

use crate::Result;
use crate::repository::listing::Listing;
use crate::repository::origins::plan::OriginPlan;
use crate::repository::point_in_time::refused;
use crate::repository::{Repository, layout};

/// Times are often given in milliseconds, so one this close to a cut stands for the cut.
const CUT_PRECISION_US: i64 = 1_000;

impl Repository {
    /// The time before which only the cuts of backups can be restored, if a prune has thinned the history.
    pub async fn thinned_before(&self) -> Result<Option<Stamp>> {
        let buckets: Vec<&Repository> = self.buckets().map_or(vec![self], |it| it.available().values().collect());
        let mut horizon = None;
        for bucket in buckets {
            horizon = horizon.max(bucket.maintenance().read(HORIZON).await?.trim().parse().ok().map(Stamp));
        }
        Ok(horizon)
    }

    /// Refuses a time between two thinned backups. Its logs may still exist, but could be deleted at any moment.
    pub(in crate::repository) async fn check_not_thinned(&self, base: &Manifest, at: Stamp) -> Result<()> {
        if at.0.saturating_sub(base.cut.0) < CUT_PRECISION_US {
            return Ok(());
        }
        let Some(horizon) = self.thinned_before().await?.filter(|horizon| at < *horizon) else { return Ok(()) };

        let reason = format!(
            "{at} cannot be restored: prune has thinned the history before {horizon} (backup.keep_log_days); choose a \
             later time, or a backup without a time, such as --backup {} from {}; see `trefoil backup list`",
            base.backup, base.cut
        );
        Err(refused(base.backup, reason))
    }

    /// Whether thinning has removed log chunks here that a load has read, in a mirror that keeps them for longer.
    pub(in crate::repository) async fn has_thinned(&self, plan: &OriginPlan) -> Result<bool> {
        let Some(horizon) = self.thinned_before().await? else { return Ok(false) };
        let manifest = self.planned_manifest(plan.backup, &plan.logs).await?;
        if manifest.cut >= horizon {
            return Ok(false);
        }

        for listed in &manifest.parts {
            let first = self.part(plan.backup, listed).await?.first_chunk;
            let last = plan.logs.get(&listed.node).copied().unwrap_or(0);
            let mut log = Listing::new(self, layout::log_of(listed.node));
            for number in first..=last {
                if log.length(&layout::chunk(listed.node, number)).await?.is_none() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// Records the decisions of a prune on these manifests. The horizon never moves back: its logs are gone.
pub(super) async fn record_pruned(repository: &Repository, needed: &Needed, manifests: &[Manifest]) -> Result<()> {
    if let Some(horizon) = needed.horizon()
        && repository.thinned_before().await? < Some(horizon)
    {
        repository.maintenance().write(HORIZON, seal(&format!("{}\n", horizon.0))).await?;
    }

    let judged: BTreeSet<Uuid> = manifests.iter().map(|manifest| manifest.backup).collect();
    let earlier = prune_record(repository).await?;
    let mut record = needed.record(&judged);
    record.inherit(earlier.clone(), &judged);
    if record == earlier { Ok(()) } else { repository.maintenance().write(PRUNED, seal(&record.encode())).await }
}

pub(in crate::repository) async fn prune_record(repository: &Repository) -> Result<PruneRecord> {
    Ok(PruneRecord::decode(&repository.maintenance().read(PRUNED).await?))
}

/// Removes from `listed` the backups that were pruned in `to`. The result says which logs to copy for the others.
pub(in crate::repository) async fn pruned_for_mirror(
    source: &Repository,
    to: &Repository,
    listed: &mut Vec<IndexEntry>,
) -> Result<PruneRecord> {
    if listed.is_empty() {
        return Ok(PruneRecord::default());
    }

    let mut record = prune_record(to).await?;
    let mut gone: BTreeSet<Uuid> = record.expired.iter().copied().collect();
    // An origin stays listed, and the run may have to repair it.
    gone.retain(|backup| !record.without_logs.contains(backup));
    listed.retain(|entry| !gone.contains(&entry.backup));

    // Logs that the source is deleting would look like damage.
    let own = prune_record(source).await?;
    record.without_logs.extend(own.without_logs);
    Ok(record)
}
