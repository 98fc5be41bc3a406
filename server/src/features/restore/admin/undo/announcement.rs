//! Keeps an undo announced in the metadata log while it is planned (`src/meta/metadata/loads/undo_notice.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use trefoil_cluster::ddl::RemovalFence;
use trefoil_meta::metadata::{ClusterState, Entry, OldTimestamps, UndoBegun, UndoNotice, apply};
use trefoil_model::{NodeId, Stamp, TableId};
use trefoil_proto::v1;

use super::precondition;
use crate::admin::commit::commit_everywhere;
use crate::clock;
use crate::cluster::Cluster;
use crate::features::restore::job::outage::is_left_out;
use crate::features::schema::admin::removals::names;

/// How long an announcement lasts, and how much of that must be left to commit the next entry, in microseconds.
const NOTICE_US: i64 = 120_000_000;
const MARGIN_US: i64 = 30_000_000;

const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

/// How many times, and after what pause, the timestamps are announced again for nodes that may be restarting.
const RETRIES_MAX: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The announcement of an undo. Dropping it, as when the caller disconnects, withdraws it.
pub(super) struct Announcement<'a> {
    cluster: &'a Arc<Cluster>,
    notices: BTreeMap<TableId, UndoNotice>,
}

impl<'a> Announcement<'a> {
    pub(super) async fn publish(
        cluster: &'a Arc<Cluster>,
        begun: &UndoBegun,
        old_through: Option<Stamp>,
    ) -> Result<Announcement<'a>, v1::Error> {
        let announcement = Announcement { cluster, notices: notices(begun, old_through) };
        announcement.commit(Stamp(clock::stamp_us() + NOTICE_US)).await?;
        Ok(announcement)
    }

    /// Makes the nodes refuse the writes that the old data could override. Fails if some nodes have not confirmed that,
    /// unless they are down and in a region that was not `chosen`.
    pub(super) async fn add_timestamps(
        &mut self,
        mut old: BTreeMap<TableId, OldTimestamps>,
        chosen: &[String],
    ) -> Result<(), v1::Error> {
        for (table, notice) in &mut self.notices {
            notice.old = old.remove(table).unwrap_or_default();
        }

        let mut unaware = self.able_to_write(&self.renew().await?, chosen);
        for _ in 0..RETRIES_MAX {
            if !unaware.is_empty() {
                tokio::time::sleep(RETRY_PAUSE).await;
                unaware = self.able_to_write(&self.renew().await?, chosen);
            }
        }
        if unaware.is_empty() {
            return Ok(());
        }

        Err(precondition(format!(
            "the undo was refused, and nothing was changed: {} cannot be reached or cannot apply schema changes, and \
             could acknowledge writes that old rows would override; retry when `trefoil status` shows no such node, \
             or pass `--merge all` to accept that loss",
            names(&unaware)
        )))
    }

    /// The nodes among `behind` that are alive, or that form a quorum of an announced table.
    fn able_to_write(&self, behind: &[u32], chosen: &[String]) -> BTreeSet<NodeId> {
        let state = self.cluster.state();
        let mut fence = RemovalFence::default();
        // The tables of an undo share one keyspace.
        if let Some(table) = self.notices.keys().find_map(|id| state.schema().table(*id)) {
            fence.cover(&state, table.keyspace);
        }

        let alive = self.cluster.shared.peers.alive();
        let mut nodes = fence.gap(|node| !behind.contains(&node.0) || is_left_out(&self.cluster.shared, chosen, node));
        nodes.extend(behind.iter().copied().map(NodeId).filter(|node| alive.contains(node)));
        nodes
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
        let state = self.cluster.state();
        let soon = Stamp(clock::stamp_us() + MARGIN_US);
        let holder =
            |table: TableId| UndoNotice::in_force(&state, table).filter(|it| soon <= it.until).map(|it| it.undo);
        let is_held = self.notices.iter().all(|(table, own)| holder(*table) == Some(own.undo));
        if is_held { Ok(()) } else { Err(interrupted()) }
    }

    /// Commits the entry that begins the undo. If the outcome is unknown, the announcement stays until it lapses.
    pub(super) async fn begin(&mut self, entry: Entry) -> Result<(), v1::Error> {
        let notices = std::mem::take(&mut self.notices);
        let result = commit_everywhere(self.cluster, entry).await;
        if result.as_ref().is_err_and(|error| error.outcome() == v1::Outcome::NotApplied) {
            self.notices = notices;
        }
        result.map(drop)
    }

    async fn renew(&self) -> Result<Vec<u32>, v1::Error> {
        let state = self.cluster.state();
        let lapses = self.notices.keys().filter_map(|id| UndoNotice::in_force(&state, *id)).map(|it| it.until).min();
        self.check()?;
        let behind = self.commit(Stamp(clock::stamp_us() + NOTICE_US)).await?;

        // If this node stalled, the announcement may have lapsed and been withdrawn before this entry was committed.
        if lapses.is_some_and(|lapses| lapses.0 <= clock::stamp_us()) { Err(interrupted()) } else { Ok(behind) }
    }

    /// Commits the announcement, valid until `until`. Returns the nodes that have not applied the entry.
    async fn commit(&self, until: Stamp) -> Result<Vec<u32>, v1::Error> {
        if self.notices.is_empty() {
            return Ok(Vec::new());
        }

        commit_everywhere(self.cluster, entry(self.notices.clone(), until)).await.map(|(_, behind)| behind)
    }
}

impl Drop for Announcement<'_> {
    fn drop(&mut self) {
        let Some(runtime) = tokio::runtime::Handle::try_current().ok().filter(|_| !self.notices.is_empty()) else {
            return;
        };
        let cluster = self.cluster.clone();
        let withdrawal = entry(std::mem::take(&mut self.notices), UndoNotice::ENDED);
        // If this fails, the announcement lapses.
        runtime.spawn(async move { drop(commit_everywhere(&cluster, withdrawal).await) });
    }
}

fn interrupted() -> v1::Error {
    let reason = "the undo was interrupted by another undo, a TRUNCATE or DROP, or a stall of this node";
    precondition(format!("{reason}, and has changed nothing; run it again"))
}

/// The state as it would be with the undo announced, for a dry run.
pub(super) fn as_announced(state: &ClusterState, begun: &UndoBegun) -> ClusterState {
    apply(state, state.epoch(), &entry(notices(begun, None), Stamp(i64::MAX))).0
}

fn notices(begun: &UndoBegun, old_through: Option<Stamp>) -> BTreeMap<TableId, UndoNotice> {
    let undo = begun.restore.restore;
    let notice = UndoNotice { undo, old_through, old: OldTimestamps::default(), until: UndoNotice::ENDED };
    begun.merges.keys().map(|table| (*table, notice.clone())).collect()
}

fn entry(mut notices: BTreeMap<TableId, UndoNotice>, until: Stamp) -> Entry {
    for notice in notices.values_mut() {
        notice.until = until;
    }
    Entry::UndoAnnounced(notices)
}
