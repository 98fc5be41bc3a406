//! Runs a change stream's [`Gateway`] for one consumer, and collects its events into batches.
//!
//! Work starts only inside [`Feed::next`]. While a consumer is stalled, the pulls and reads in flight finish as tasks
//! of their own, so they hold nothing but their results.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tonic::{Code, Status};
use trefoil_cluster::feed::cursor::View;
use trefoil_cluster::feed::pull::Pulled;
use trefoil_cluster::feed::{Action, FeedError, Gateway, Notices, Now, Outlook, PullTicket, ReadTicket, Subscription};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Instant, Stamp, TableId};
use trefoil_proto::v1;

use crate::clock;
use crate::cluster::Cluster;
use crate::features::changes::pull;
use crate::memory::{ChangeCharge, ChangeMemory};
use crate::runtime::erased;

mod batch;
mod intake;
mod pace;
mod reader;

use batch::{OpenBatch, reset_event};
use pace::Pace;
pub(crate) use reader::{EventPage, EventRead, EventReader};

const PULL_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a pull that reads no changes.
const SETS_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_BYTES: usize = 128 << 10;
/// A batch of this size takes no further page.
const BATCH_BYTES: usize = 768 << 10;

/// A consumer's options; see `ChangesRequest`.
pub(crate) struct FeedOptions {
    /// The table's current ID.
    pub(crate) table: TableId,
    pub(crate) view: v1::ChangeView,
    pub(crate) cursors: Vec<Bytes>,
    pub(crate) skip_snapshot: bool,
    pub(crate) history_only: bool,
    pub(crate) part: u32,
    pub(crate) parts: u32,
}

/// One consumer's stream.
pub(crate) struct Feed {
    cluster: Arc<Cluster>,
    reader: Arc<dyn EventReader>,
    gateway: Gateway,
    memory: ChangeMemory,
    /// The changes that `gateway` held after the last pull or batch.
    queued: ChangeCharge,
    started_at: Stamp,
    /// The metadata that `gateway` and `schema` are from.
    state: Arc<ClusterState>,
    schema: Arc<v1::ChangeSchema>,
    is_schema_sent: bool,
    /// The gateway limits the number of actions, and with it this channel.
    sender: mpsc::UnboundedSender<Outcome>,
    outcomes: mpsc::UnboundedReceiver<Outcome>,
    /// Taken from `outcomes`, but not yet given to the gateway.
    received: Option<Outcome>,
    /// Like `received`, for the pages of snapshots, which other results may overtake.
    snapshot_pages: VecDeque<Outcome>,
    pace: Pace,
    batch: OpenBatch,
    /// The error that follows the last batch.
    end: Option<Status>,
}

/// The result of an action.
enum Outcome {
    Pulled { ticket: PullTicket, result: Result<Pulled, String>, charge: Option<ChangeCharge> },
    Page { ticket: ReadTicket, schema: Arc<v1::ChangeSchema>, result: Result<EventPage, Status> },
}

impl Feed {
    /// Opens a stream, after checking the table's option, the part and the cursors.
    pub(crate) fn open(
        cluster: Arc<Cluster>,
        reader: Arc<dyn EventReader>,
        memory: ChangeMemory,
        options: FeedOptions,
    ) -> Result<Feed, Status> {
        check_node(&cluster)?;
        let FeedOptions { table, view, cursors, skip_snapshot, history_only, part, parts } = options;
        let view = if view == v1::ChangeView::Mutations { View::Mutations } else { View::Rows };
        let subscription = Subscription { view, cursors, skip_snapshot, history_only, part, parts };

        let state = cluster.state();
        let outlook = Outlook::of(&state, cluster.node(), table).map_err(status)?;
        let now = read_clocks(&cluster);
        let gateway = Gateway::open(outlook, &subscription, now).map_err(status)?;
        let schema = Arc::new(reader.schema(&state, table)?);

        let (sender, outcomes) = mpsc::unbounded_channel();
        Ok(Feed {
            cluster,
            reader,
            gateway,
            queued: memory.charge(0),
            memory,
            started_at: now.wall,
            state,
            schema,
            is_schema_sent: false,
            sender,
            outcomes,
            received: None,
            snapshot_pages: VecDeque::new(),
            pace: Pace::new(BATCH_BYTES),
            batch: OpenBatch::default(),
            end: None,
        })
    }

    /// The table's current ID, which TRUNCATE and rewinds change.
    pub(crate) fn table(&self) -> TableId {
        self.gateway.outlook().table()
    }

    /// The number of vnodes whose snapshot is incomplete.
    pub(crate) fn snapshots_left(&self) -> usize {
        self.gateway.snapshots_left()
    }

    /// The time from which the retention of its cursor counts, once it has one.
    pub(crate) fn position(&self) -> Option<Stamp> {
        self.gateway.position()
    }

    /// Whether pages are read and wait for a later batch.
    pub(crate) fn holds_pages(&self) -> bool {
        !self.snapshot_pages.is_empty()
    }

    /// The next batch, within about a second. Cancelling the call loses nothing. An error ends the stream.
    pub(crate) async fn next(&mut self) -> Result<v1::ChangeBatch, Status> {
        self.pace.on_requested(clock::now());
        if self.batch.is_remainder {
            return Ok(self.take_batch());
        }
        if let Some(end) = &self.end {
            return Err(end.clone());
        }
        self.gateway.set_probation(self.cluster.shared.peers.health.causes().keys().copied().collect());

        if let Err(end) = self.fill_batch().await {
            self.end = Some(end.clone());
            // Otherwise a last cursor follows, so that the next node repeats few events.
            if end.code() != Code::Unavailable {
                return Err(end);
            }
        }
        Ok(self.take_batch())
    }

    async fn fill_batch(&mut self) -> Result<(), Status> {
        check_node(&self.cluster)?;
        loop {
            if !self.take_outcomes()? {
                return Ok(());
            }

            let now = read_clocks(&self.cluster);
            self.gateway.set_short_of_memory(self.memory.is_full());
            for action in self.gateway.poll(now).map_err(status)? {
                self.start(action);
            }

            let is_ready = self.batch.send_by.is_some_and(|at| now.instant >= at || !self.gateway.is_reading());
            let is_full = self.batch.bytes >= BATCH_BYTES || self.holds_pages();
            if is_ready || is_full || self.gateway.is_cursor_due(now.instant) {
                return Ok(());
            }

            let wake_at = self.gateway.wake_at().min(self.batch.send_by.unwrap_or(Instant(u64::MAX)));
            let wait = Duration::from_micros(wake_at.since_us(now.instant));
            self.received = tokio::time::timeout(wait, self.outcomes.recv()).await.ok().flatten();
        }
    }

    /// Gives the gateway new metadata and results, until the batch is full. Returns false if the batch must be sent
    /// first, because the metadata may have other columns.
    fn take_outcomes(&mut self) -> Result<bool, Status> {
        let state = self.cluster.state();
        if state.epoch() != self.state.epoch() {
            if !self.batch.events.is_empty() {
                return Ok(false);
            }
            self.adopt(state)?;
        }

        while self.batch.bytes < BATCH_BYTES {
            let Some(outcome) = self.received.take().or_else(|| self.outcomes.try_recv().ok()) else { break };
            match &outcome {
                Outcome::Page { ticket, .. } if ticket.is_snapshot() => self.snapshot_pages.push_back(outcome),
                Outcome::Page { .. } | Outcome::Pulled { .. } => self.on_outcome(outcome)?,
            }
        }

        // Snapshots advance however many changes there are.
        while self.batch.snapshot_bytes < self.pace.batch_bytes() {
            let Some(page) = self.snapshot_pages.pop_front() else { break };
            let bytes_before = self.batch.bytes;
            self.on_outcome(page)?;
            self.batch.snapshot_bytes += self.batch.bytes - bytes_before;
        }
        Ok(true)
    }

    fn adopt(&mut self, state: Arc<ClusterState>) -> Result<(), Status> {
        let outlook = self.gateway.outlook().in_state(&state, self.cluster.node()).map_err(status)?;
        let schema = self.reader.schema(&state, outlook.table())?;
        if schema != *self.schema {
            self.schema = Arc::new(schema);
            self.is_schema_sent = false;
        }

        self.gateway.update(outlook);
        self.state = state;
        Ok(())
    }

    fn on_outcome(&mut self, outcome: Outcome) -> Result<(), Status> {
        let now = read_clocks(&self.cluster);
        match outcome {
            Outcome::Pulled { ticket, result, charge } => {
                if let Some(pulled) = result.as_ref().ok().filter(|pulled| pulled.epoch > self.state.epoch()) {
                    self.cluster.log.heard(ticket.node, pulled.epoch);
                }
                for (vnode, reason) in self.gateway.on_pulled(&ticket, result, now).map_err(status)? {
                    self.batch.push(reset_event(vnode, reason), now);
                }
                self.queued.resize(self.gateway.queued_bytes());
                drop(charge);
            }
            Outcome::Page { ticket, schema, .. } if !Arc::ptr_eq(&schema, &self.schema) => {
                self.gateway.on_page(ticket, Err("the table's columns changed during a read".to_owned()), now);
            }
            Outcome::Page { ticket, result: Ok(page), .. } => {
                let events = if self.gateway.on_page(ticket, Ok(page.next), now) { page.events } else { Vec::new() };
                let bytes_before = self.batch.bytes;
                for event in events {
                    self.batch.push(event, now);
                }
                self.gateway.note_page_bytes(self.batch.bytes - bytes_before);
            }
            Outcome::Page { ticket, result: Err(error), .. } => {
                if matches!(error.code(), Code::FailedPrecondition | Code::InvalidArgument) {
                    return Err(error);
                }
                self.gateway.on_page(ticket, Err(error.message().to_owned()), now);
            }
        }
        Ok(())
    }

    fn start(&self, action: Action) {
        let work: BoxFuture<'static, Outcome> = match action {
            Action::Pull { ticket, pull } => {
                let cluster = Arc::clone(&self.cluster);
                let memory = self.memory.clone();
                let timeout = if pull.sets_only { SETS_TIMEOUT } else { PULL_TIMEOUT };
                Box::pin(async move {
                    let mut result = pull::pull(&cluster, ticket.node, pull, timeout).await;
                    let charge = result.as_mut().ok().map(|pulled| intake::admit(&memory, pulled));
                    Outcome::Pulled { ticket, result, charge }
                })
            }
            Action::Read { ticket, changes, position } => {
                let read = EventRead {
                    state: Arc::clone(&self.state),
                    table: self.table(),
                    vnode: ticket.vnode,
                    replica: ticket.replica,
                    position,
                    bytes_max: if changes.is_some() { PAGE_BYTES } else { self.pace.page_bytes() },
                };
                let page = match changes {
                    Some(changes) => self.reader.changes(read, changes),
                    None => self.reader.snapshot(read),
                };
                let schema = Arc::clone(&self.schema);
                page.map(move |result| Outcome::Page { ticket, schema, result }).boxed()
            }
        };

        let sender = self.sender.clone();
        erased::spawn(async move {
            // This fails only if the consumer has left.
            let _ = sender.send(work.await);
        });
    }

    fn take_batch(&mut self) -> v1::ChangeBatch {
        self.queued.resize(self.gateway.queued_bytes());

        let now = clock::now();
        if self.batch.snapshot_bytes > 0 && !self.batch.is_remainder {
            self.pace.on_sent(self.batch.bytes, now);
        }
        let events = self.batch.take();
        let notices = if self.batch.is_remainder { Notices::default() } else { self.gateway.take_notices() };
        let has_cursor = !self.batch.is_remainder && (self.end.is_some() || self.gateway.is_cursor_due(now));
        let cursor = if has_cursor { self.gateway.take_cursor(now) } else { None };

        let schema = (!self.is_schema_sent).then(|| v1::ChangeSchema::clone(&self.schema));
        self.is_schema_sent = true;
        v1::ChangeBatch {
            schema,
            events,
            cursor: cursor.unwrap_or_default(),
            complete_through_us: self.gateway.watermark().0,
            started_at_us: self.started_at.0,
            waiting_for: self.gateway.waiting_for().to_owned(),
            followed_through_us: self.gateway.followed_through().0,
            completed_snapshots: notices.completed.into_iter().map(|vnode| vnode.0).collect(),
            gaps: notices.gaps.into_iter().map(|(vnode, reason)| batch::gap(vnode, reason)).collect(),
            warnings: Vec::new(),
        }
    }
}

/// Fails if consumers should use another node.
fn check_node(cluster: &Cluster) -> Result<(), Status> {
    if cluster.shared.peers.is_draining() {
        return Err(Status::unavailable("this node is stopping; call another one"));
    }
    Ok(())
}

fn read_clocks(cluster: &Cluster) -> Now {
    Now { instant: clock::now(), wall: Stamp(cluster.shared.peers.wall_us()), catch_up: clock::catch_up() }
}

fn status(error: FeedError) -> Status {
    match error {
        FeedError::Invalid(message) => Status::invalid_argument(message),
        FeedError::Dropped(message) => Status::not_found(message),
        FeedError::Off(message) => Status::failed_precondition(message),
        FeedError::Expired(message) => Status::out_of_range(message),
        FeedError::Unavailable(message) => Status::unavailable(message),
    }
}
