//! Moves the start of a window that begins before the first backup or before the table.

use tonic::Code;
use trefoil_model::Stamp;
use trefoil_proto::v1;
use trefoil_s3::repository::{Cleared, Repository, Wanted, When};

use super::Bucket;

/// A table's creation is searched to this precision, in microseconds.
const PRECISION_US: i64 = 1_000;

/// A window that is moved starts this long before the creation, because nodes learn of a table at different times. In
/// microseconds.
const MARGIN_US: i64 = 10_000_000;

pub(super) struct Start {
    /// The base. Its cut is not after `since`.
    pub(super) base: Cleared,
    pub(super) since: Stamp,
    /// Says why the requested time was not used.
    pub(super) warning: Option<String>,
}

/// Whether `error` means that the bucket lacks the data, rather than that a request failed.
pub(super) fn is_unreachable(error: &v1::Error) -> bool {
    matches!(error.status_code(), Code::FailedPrecondition | Code::NotFound)
}

impl Bucket<'_> {
    /// The start of a window that is requested from `since`.
    pub(super) fn start(&self, repository: &Repository, since: Stamp) -> Result<Start, v1::Error> {
        match self.base_at(repository, since) {
            Err(error) if is_unreachable(&error) => self.later_start(repository, since)?.ok_or(error),
            base => Ok(Start { base: base?, since, warning: None }),
        }
    }

    /// A base whose logs have all writes to the table after `time`.
    pub(super) fn base_before(&self, repository: &Repository, time: Stamp) -> Result<Cleared, v1::Error> {
        let base = self.start(repository, time)?.base;
        if base.manifest.cut > time {
            return Err(self.refusal(&format!("the backups do not reach back to {time}")));
        }
        Ok(base)
    }

    /// Finds a later start if `since` precedes the first backup or the table's creation, and otherwise returns `None`.
    /// A gap in the logs does not move a window.
    fn later_start(&self, repository: &Repository, since: Stamp) -> Result<Option<Start>, v1::Error> {
        let until = self.order.reversal.until;
        let empty = self.run(repository.empty_backup())?.map(|empty| empty.cut);
        let oldest = self.run(repository.index())?.entries.first().map(|entry| entry.cut);
        let first_cuts = empty.into_iter().chain(oldest).filter(|cut| since < *cut && *cut < until);

        for time in [since].into_iter().chain(first_cuts) {
            match self.has_table(repository, time) {
                Ok(false) => return self.start_at_creation(repository, time).map(Some),
                // An undo of a shorter window would leave the rest reverted.
                Ok(true) if time == since || self.order.reversal.is_undo => return Ok(None),
                Ok(true) => {
                    let warning = format!(
                        "the window starts with the first backup, at {time}; earlier writes cannot be reverted, and stay"
                    );
                    return Ok(Some(Start {
                        base: self.base_at(repository, time)?,
                        since: time,
                        warning: Some(warning),
                    }));
                }
                Err(error) if is_unreachable(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Finds the table's creation by binary search, and starts the window there. The table must not have existed at
    /// `since`.
    fn start_at_creation(&self, repository: &Repository, since: Stamp) -> Result<Start, v1::Error> {
        let mut before = since;
        let mut after = self.order.reversal.until;
        while after.0 - before.0 > PRECISION_US {
            let middle = Stamp(before.0.midpoint(after.0));
            if self.has_table(repository, middle)? { after = middle } else { before = middle }
        }
        let base = self.base_at(repository, after)?;

        // A start that was moved once must not move again, because it identifies the revert.
        let is_early = before.0 - since.0 > 2 * MARGIN_US;
        let since = if is_early { Stamp(before.0 - MARGIN_US) } else { since }.max(base.manifest.cut);
        let warning = format!("the window starts with the table, which was created at {after}");
        Ok(Start { base, since, warning: Some(warning) })
    }

    /// Whether a table had this name at `time`.
    fn has_table(&self, repository: &Repository, time: Stamp) -> Result<bool, v1::Error> {
        let view = &self.order.table;
        let summarizing = repository.summarizing();
        let wanted = Wanted::Table(view.keyspace.name.clone(), view.table.name.clone());
        let moment = self.once_archived(async || summarizing.moment_of(&wanted, When::At(time), None).await)?;
        Ok(moment.state.schema().table_named(&view.keyspace.name, &view.table.name).is_some())
    }
}
