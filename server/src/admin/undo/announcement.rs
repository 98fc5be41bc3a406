//! Keeps an undo announced in the metadata log while it is planned (`src/metadata/undo_notice.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use trefoil::metadata::{Entry, Level, OldTimestamps, UndoBegun, UndoNotice};
use trefoil::model::{Stamp, TableId};
use trefoil_proto::v1;

use super::{Admin, FEATURE, precondition};
use crate::clock;

/// How long an announcement lasts, and how much of that must be left to commit the next entry, in microseconds.
const NOTICE_US: i64 = 120_000_000;
const MARGIN_US: i64 = 30_000_000;

const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Announcement<'a> {
    admin: &'a Admin,
    notices: BTreeMap<TableId, UndoNotice>,
}

impl<'a> Announcement<'a> {
    pub(super) async fn publish(
        admin: &'a Admin,
        begun: &UndoBegun,
        old_through: Option<Stamp>,
    ) -> Result<Announcement<'a>, v1::Error> {
        let undo = begun.restore.restore;
        let notice = UndoNotice { undo, old_through, old: OldTimestamps::default(), until: UndoNotice::ENDED };
        let mut notices = BTreeMap::new();
        if admin.state().level() >= Level::FOUR {
            notices.extend(begun.merges.keys().map(|table| (*table, notice.clone())));
        }

        let announcement = Announcement { admin, notices };
        announcement.commit(Stamp(clock::stamp_us() + NOTICE_US)).await?;
        Ok(announcement)
    }

    /// Whether no table is announced, as below cluster level 4.
    pub(super) fn is_empty(&self) -> bool {
        self.notices.is_empty()
    }

    /// Makes the nodes refuse the writes that the old data could override.
    pub(super) async fn add_timestamps(&mut self, mut old: BTreeMap<TableId, OldTimestamps>) -> Result<(), v1::Error> {
        for (table, notice) in &mut self.notices {
            notice.old = old.remove(table).unwrap_or_default();
        }
        self.renew().await
    }

    /// Renews the announcement until `work` ends.
    pub(super) async fn during<T>(&self, work: impl Future<Output = Result<T, v1::Error>>) -> Result<T, v1::Error> {
        let mut work = Box::pin(work);
        loop {
            if let Ok(result) = tokio::time::timeout(RENEWAL_INTERVAL, &mut work).await {
                return result;
            }
            self.renew().await?;
        }
    }

    /// Fails if the announcement was replaced or is about to lapse.
    pub(super) fn check(&self) -> Result<(), v1::Error> {
        let state = self.admin.state();
        let soon = Stamp(clock::stamp_us() + MARGIN_US);
        let holder = |table: TableId| UndoNotice::in_force(&state, table, soon).map(|notice| notice.undo);
        if self.notices.iter().all(|(table, own)| holder(*table) == Some(own.undo)) {
            return Ok(());
        }

        let reason = "the undo was interrupted by another undo, a TRUNCATE or DROP, or a stall of this node";
        Err(precondition(format!("{reason}, and has changed nothing; run it again")))
    }

    /// If this fails, the announcement lapses.
    pub(super) async fn withdraw(&self) {
        drop(self.commit(UndoNotice::ENDED).await);
    }

    async fn renew(&self) -> Result<(), v1::Error> {
        self.check()?;
        self.commit(Stamp(clock::stamp_us() + NOTICE_US)).await
    }

    async fn commit(&self, until: Stamp) -> Result<(), v1::Error> {
        if self.is_empty() {
            return Ok(());
        }

        let mut notices = self.notices.clone();
        notices.values_mut().for_each(|notice| notice.until = until);
        self.admin.commit_everywhere(Entry::UndoAnnounced(notices), FEATURE).await.map(drop)
    }
}
