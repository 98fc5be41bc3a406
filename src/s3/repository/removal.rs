//! Resolves "just before a TRUNCATE, a DROP or a rewind's swap" into a [`Moment`]. [`RemovalTimes`] has the times.

use trefoil_backup::restore::{Reached, RemovalError, RemovalTimes, Wanted};
use trefoil_meta::metadata::{ClusterState, Removed};
use trefoil_model::{NodeId, Stamp, TableId};
use uuid::Uuid;

use super::{Moment, Repository, When, decoded, layout};
use crate::{Class, Error, Result};

impl Repository {
    /// A view of the same objects, for the final contents of the `removed` table or keyspace, if one is given. Its
    /// points in time have the last metadata from before the removal. **No other table may be read from them.**
    #[must_use]
    pub fn before(&self, removed: Option<Removed>) -> Repository {
        Repository { removed, ..self.clone() }
    }

    /// The final contents of `wanted` if all of it was `removed`, and otherwise the last consistent cut before that.
    /// Fails with [`Class::Retry`] until the archive has passed the removal.
    pub async fn moment_before(&self, wanted: &Wanted, removed: Removed, backup: Option<Uuid>) -> Result<Moment> {
        let (found, times) = self.find_removal(wanted, removed, backup).await?;
        if found.wants_only(removed) {
            return self.final_moment(wanted, found.manifest.backup, (removed, times)).await;
        }

        let moment = self.moment_of(wanted, When::At(times.before), backup).await?;
        if removed.is_gone(&moment.state) {
            let reason = "a log that was archived just now has an earlier time for the TRUNCATE or DROP; try again";
            return Err(Error::lagging_logs(layout::backup(moment.manifest.backup), reason));
        }
        Ok(moment)
    }

    /// The final contents of `table`, and of the other tables in `wanted` that the same rewind has replaced. **No
    /// others may be read from the result.** `backup` must have been complete before the rewind began: a later snapshot
    /// may lack the tables. Fails with [`Class::Retry`] until the archive has passed the swap.
    pub async fn moment_before_swap(&self, wanted: &Wanted, table: TableId, backup: Uuid) -> Result<Moment> {
        let removed = Removed::Table(table);
        let (_, times) = self.find_removal(wanted, removed, Some(backup)).await?;
        self.final_moment(wanted, backup, (removed, times)).await
    }

    async fn final_moment(&self, wanted: &Wanted, backup: Uuid, removal: (Removed, RemovalTimes)) -> Result<Moment> {
        let repository = self.before(Some(removal.0));
        let reached = repository.base(wanted, When::At(removal.1.end), Some(backup)).await?;
        let moment = repository.complete_moment(reached).await?;
        Ok(Moment { removal: Some(removal), ..moment })
    }

    /// The newest backup of `wanted` with a summary of all logs after it.
    pub async fn newest_base(&self, wanted: &Wanted) -> Result<Reached> {
        self.summarizing().base(wanted, When::Latest, None).await
    }

    /// The time of the last consistent cut before a removal.
    pub async fn time_before(&self, wanted: &Wanted, removed: Removed, backup: Option<Uuid>) -> Result<Stamp> {
        Ok(self.find_removal(wanted, removed, backup).await?.1.before)
    }

    /// Reads each log after the newest suitable backup until it passes the removal or ends.
    async fn find_removal(
        &self,
        wanted: &Wanted,
        removed: Removed,
        backup: Option<Uuid>,
    ) -> Result<(Reached, RemovalTimes)> {
        let found = self.before(Some(removed)).summarizing().base(wanted, When::Latest, backup).await?;
        let times = found.removal_times(removed);
        let may_pass = matches!(times, Err(RemovalError::Lagging { .. }));
        if may_pass {
            self.check_awaited(&found).await?;
        }

        let times = times.map_err(|error| {
            let place = layout::backup(found.manifest.backup);
            self.naming_unavailable(match may_pass {
                true => Error::lagging_logs(place, error.to_string()),
                false => Error::new(Class::Invalid, "read", place, error.to_string()),
            })
        })?;
        Ok((found, times))
    }

    /// Whether a backup was taken after the removal of [`Repository::before`].
    pub(super) async fn follows_removal(&self, backup: Uuid) -> Result<bool> {
        let Some(removed) = self.removed else { return Ok(false) };
        let manifest = self.manifest(backup).await?;
        Ok(removed.is_gone(&decoded(&manifest.key(), ClusterState::decode(manifest.state.clone()))?))
    }
}

impl Moment {
    /// The removed table or keyspace, if this point in time has its final contents.
    pub fn removed(&self) -> Option<Removed> {
        self.removal.as_ref().map(|(removed, _)| *removed)
    }

    /// Where the logs record that removal.
    pub fn removal_times(&self) -> Option<&RemovalTimes> {
        self.removal.as_ref().map(|(_, times)| times)
    }

    /// The nodes whose logs have not passed the removal, but still may.
    pub fn lagging(&self) -> Vec<NodeId> {
        self.removal.as_ref().map(|(_, times)| times.lagging.clone()).unwrap_or_default()
    }

    /// A warning for the logs that do not pass the removal.
    pub(super) fn unconfirmed(&self) -> Option<String> {
        let nodes: Vec<String> = self.removal.as_ref()?.1.unconfirmed.iter().map(NodeId::to_string).collect();
        (!nodes.is_empty()).then(|| {
            format!(
                "the archived commit log of {} ends before the TRUNCATE, DROP or rewind; writes that no quorum \
                 acknowledged may be missing",
                nodes.join(", ")
            )
        })
    }
}
