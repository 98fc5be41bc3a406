//! Finds the archived writes that a point in time leaves out, if the operator has not named that time.

use std::time::Duration;

use tokio::time::timeout;
use trefoil_backup::restore::hazards::{Beyond, Hazard, HazardKind};
use trefoil_model::Stamp;

use crate::Result;
use crate::repository::point_in_time::refused;
use crate::repository::selection::scope_of;
use crate::repository::{Moment, Repository, Wanted, When};

/// The time limit on searching the logs after a backup's cut.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

impl Moment {
    /// As [`Moment::left_out`]. It fails only for [`HazardKind::StrandedWrites`].
    pub fn later_writes(&self, at: Stamp) -> Result<Option<Hazard>> {
        let Some(ends) = &self.ends else { return Ok(None) };
        match ends.writes.left_out(&ends.keyspaces, at) {
            Some(left) if left.is_stranded && !ends.is_chosen => Err(refused(self.manifest.backup, left.refusal())),
            left => Ok(left.as_ref().map(Hazard::after_latest)),
        }
    }
}

impl Repository {
    /// Searches for writes after `cut`, the point in time of a backup's cut. That backup stays usable if the search
    /// fails.
    pub async fn writes_after_cut(&self, wanted: &Wanted, cut: &Moment) -> Option<Hazard> {
        let reason = match timeout(SEARCH_TIMEOUT, self.summarizing().search_after_cut(wanted, cut)).await {
            Ok(Ok(found)) => return found,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("it takes more than {} s", SEARCH_TIMEOUT.as_secs()),
        };
        let text = format!("the archive may have later writes, but their search failed ({reason}); try --latest");
        Some(Hazard::new(HazardKind::LaterWrites, text))
    }

    async fn search_after_cut(&self, wanted: &Wanted, cut: &Moment) -> Result<Option<Hazard>> {
        let newest = self.base(wanted, When::Latest, None).await?;
        let is_removed = scope_of(wanted, &newest.state) != scope_of(wanted, &cut.state);
        let present = newest.keyspaces(newest.scope);
        let keyspaces = if is_removed { &cut.findings.wanted } else { &present };

        let recent = self.archived_writes(&newest, keyspaces).await?;
        let mut later = recent.left_out(keyspaces, cut.at);
        // The writes may all precede a newer backup or checkpoint.
        if later.is_none() && newest.manifest.backup != cut.manifest.backup {
            let own = self.reach(cut.manifest.backup, Some(Stamp(i64::MAX))).await?;
            later = self.archived_writes(&own, keyspaces).await?.left_out(keyspaces, cut.at);
        }

        let latest = newest.latest();
        let beyond = match recent.left_out(keyspaces, latest) {
            _ if is_removed => Beyond::Removal,
            None => Beyond::Latest,
            Some(rest) if latest <= cut.at || (rest.is_stranded && self.required.named().is_empty()) => Beyond::Salvage,
            Some(_) => Beyond::LatestUpTo(latest),
        };
        Ok(later.map(|writes| Hazard::after_cut(&writes, beyond)))
    }
}
