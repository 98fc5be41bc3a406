//! Reads the live rows, the old rows and the claims, each only when it is needed. All methods block.

use std::cell::OnceCell;
use std::time::Duration;

use tonic::Code;
use trefoil_backup::restore::adapter::Adapter;
use trefoil_backup::restore::outage_level::level_in_outage;
use trefoil_backup::restore::overlap::{Claims, LiveBatch};
use trefoil_cluster::coordinator::{Consistency, PagingState};
use trefoil_cluster::requests::TableView;
use trefoil_model::{Table, TableId};
use trefoil_proto::v1;
use trefoil_s3::repository::{TableAt, UndoSource};

use super::{Order, no_thread, unreadable};
use crate::clock;
use crate::coordinate::BlockingLane;
use crate::features::restore::job::failed;
use crate::features::restore::job::outage::required_regions;
use crate::priority::Behind;
use crate::runtime::ThreadRuntime;

/// How long a page of the live table is retried.
const PAGE_PATIENCE: Duration = Duration::from_secs(30);

/// How long the archive may take to reach the start of the comparison.
const ARCHIVE_PATIENCE: Duration = Duration::from_secs(300);

/// The pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Inputs<'a> {
    order: &'a Order,
    lane: &'a BlockingLane,
    is_abandoned: &'a dyn Fn() -> bool,
    source: OnceCell<UndoSource>,
    claims: OnceCell<Claims>,
    /// Runs the connections to the bucket.
    runtime: ThreadRuntime,
}

impl<'a> Inputs<'a> {
    pub(super) fn new(
        order: &'a Order,
        lane: &'a BlockingLane,
        is_abandoned: &'a dyn Fn() -> bool,
    ) -> Result<Inputs<'a>, v1::Error> {
        let runtime = ThreadRuntime::start_behind("undo-bucket", Behind::Short).map_err(no_thread)?;
        Ok(Inputs { order, lane, is_abandoned, source: OnceCell::new(), claims: OnceCell::new(), runtime })
    }

    /// Fails once the caller has disconnected.
    pub(super) fn proceed(&self) -> trefoil_model::Result<()> {
        if (self.is_abandoned)() { Err(trefoil_model::Error::Stopped) } else { Ok(()) }
    }

    /// The next partitions of a live table, and where the scan continues.
    pub(super) fn live_batch(
        &self,
        view: &TableView,
        mut paging: Option<PagingState>,
    ) -> Result<(LiveBatch, Option<PagingState>), v1::Error> {
        // A write at ONE may be on any replica, but one that is down must not stop the undo.
        let mut level = Consistency::All;
        let mut batch = LiveBatch::default();
        loop {
            let mut scan =
                || self.lane.scan(view, paging.clone(), level).inspect_err(|_| level = self.quorum_level(view));
            let page = self.retrying(PAGE_PATIENCE, || scan().or_else(|_| scan())).map_err(|error| {
                let text = format!("cannot compare {} with its old rows: {}", view.name(), error.message);
                v1::Error::new(error.status_code(), text, v1::Outcome::NotApplied)
            })?;

            batch.add(page.fragments);
            paging = page.page.next;
            if paging.is_none() || batch.is_full() {
                return Ok((batch, paging));
            }
        }
    }

    /// A level that finds every quorum write of the required regions, with the replicas that are alive now.
    fn quorum_level(&self, view: &TableView) -> Consistency {
        let shared = self.lane.shared();
        let chosen = &self.order.request.from_regions;
        let state = shared.cluster.load();
        let alive = shared.peers.alive();
        let required = required_regions(shared, chosen);
        let vnodes = Vec::from_iter(state.ring().vnodes());

        match level_in_outage(state.ring(), &view.keyspace, &vnodes, &required, |node| alive.contains(&node)) {
            None | Some(Consistency::EachQuorum) if !chosen.is_empty() => Consistency::LocalQuorum,
            level => level.unwrap_or(Consistency::EachQuorum),
        }
    }

    /// The old rows of a live table, with its column IDs.
    pub(super) fn old_table(&self, live: TableId) -> Result<TableAt, v1::Error> {
        let table = self.block_on(self.source()?.table(live))?;
        Ok(table.adapted(self.order.renumbered.get(&live).cloned().map(Adapter::from).unwrap_or_default()))
    }

    /// The claims in all tables of the undo, read on first use. `view` is the table that needs them.
    pub(super) fn claims(&self, view: &TableView) -> Result<&Claims, v1::Error> {
        if let Some(claims) = self.claims.get() {
            return Ok(claims);
        }

        let live: Vec<&Table> = self.order.tables.iter().map(|it| &*it.table).collect();
        let source = self.source()?;
        let read = || self.block_on(source.claims(&view.keyspace, &live, self.order.claims_through));
        let claims = self.retrying(ARCHIVE_PATIENCE, read).map_err(|error| {
            let text = format!(
                "cannot find the rows of {} that conditional writes have changed: {}; pass `--merge none` to leave all \
                 live rows as they are, or `--merge conditional` to merge those rows too",
                view.name(),
                error.message
            );
            v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied)
        })?;
        Ok(self.claims.get_or_init(|| claims))
    }

    fn source(&self) -> Result<&UndoSource, v1::Error> {
        if let Some(source) = self.source.get() {
            return Ok(source);
        }

        let Order { undo: (id, plan), request, location, connect, .. } = self.order;
        let repository = self
            .block_on(connect.repository(location.clone(), self.lane.shared().identity.cluster))?
            .with_required_regions(required_regions(self.lane.shared(), &request.from_regions))
            .with_connect(Some(connect.clone()));
        let repository = self.block_on(repository.avoiding_known_damage())?;
        let source = self.block_on(UndoSource::open(repository, *id, plan))?;
        Ok(self.source.get_or_init(|| source))
    }

    /// Runs requests to the bucket until they end or the caller disconnects.
    fn block_on<T>(&self, work: impl Future<Output = trefoil_s3::Result<T>>) -> Result<T, v1::Error> {
        let mut work = Box::pin(work);
        loop {
            self.proceed().map_err(unreadable)?;
            let step = async { tokio::time::timeout(RETRY_PAUSE, &mut work).await };
            if let Ok(result) = self.runtime.handle().block_on(step) {
                return result.map_err(failed);
            }
        }
    }

    fn retrying<T>(&self, patience: Duration, mut read: impl FnMut() -> Result<T, v1::Error>) -> Result<T, v1::Error> {
        let give_up = clock::after(patience);
        let may_pass = |code| matches!(code, Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted);
        loop {
            self.proceed().map_err(unreadable)?;
            match read() {
                Err(error) if may_pass(error.status_code()) && clock::now() < give_up => {
                    std::thread::sleep(RETRY_PAUSE)
                }
                result => return result,
            }
        }
    }
}
