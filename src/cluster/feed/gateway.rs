//! The state machine of one consumer's call. The caller runs its [`Action`]s and reports their results.
//!
//! ```text
//!   Due ──its turn, and no backlog; send the reset──► Scanning ──last page──► Following
//!    ▲                                                                           │
//!    └───────────────── a new stream, other reset counters, a gap ───────────────┘
//! ```
//!
//! In every stage, the gateway pulls the vnode's changes, reads their events, and joins their IDs into the cursor.
//!
//! **Invariants:**
//!
//! - The cursor and the watermark advance only in the call that hands the caller the events that they stand for.
//! - Every reset follows from the cursor, the metadata and the time. A consumer that returns to an earlier cursor
//!   therefore gets it again.
//! - No answer counts whose replica has newer metadata than the gateway.
//! - Work starts only in [`Gateway::poll`], and each replica has its own limits, so a slow one delays no other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::catch_up::CatchUp;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, MutationId, NodeId, Stamp, Vnode};
use trefoil_storage::received::reported_state::ReportedState;

use super::cursor::{Cursor, Progress, ResetReason, Stage, View};
use super::pull::{Change, Pull};
use super::{FeedError, Outlook, Subscription};

mod inventory;
mod pulls;
mod reads;
mod replica;
mod rereads;
mod schedule;
mod snapshots;

use inventory::Inventory;
pub use pulls::PullTicket;
pub use reads::ReadTicket;
use reads::{Delivery, Work};
use replica::Replica;
use schedule::Schedule;

/// How often the nearest replica of each vnode is asked, in microseconds.
const TICK_US: u64 = 100_000;
/// The same interval after [`IDLE_ROUNDS`] without an event, in microseconds.
const IDLE_TICK_US: u64 = 250_000;
const IDLE_ROUNDS: u64 = 15;
/// How often all replicas of the region are asked, in microseconds.
const ROUND_US: u64 = 1_000_000;
/// The time from the start of a round to its cursor and watermark, in microseconds.
const ROUND_ANSWERED_US: u64 = 150_000;
/// Vnodes without changes are pulled once in this many rounds, for their reconciled and incarnation watermarks.
const REFRESH_ROUNDS: u64 = 30;
/// The call ends after this many rounds in which a quorum was out of reach for all vnodes.
const CUT_OFF_ROUNDS: u32 = 5;
/// The call also ends after this many rounds in which a quorum was out of reach for any vnode.
const PARTLY_CUT_OFF_ROUNDS: u32 = 30;
/// The call ends if the wall clock steps back by more than this, in microseconds.
const STEP_BACK_MAX_US: i64 = 200_000;

/// The gateway's clocks.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// The monotonic time.
    pub instant: Instant,
    /// The wall clock.
    pub wall: Stamp,
    /// How HLC timestamps relate to the wall clock.
    pub catch_up: CatchUp,
}

/// Work for the caller. Each action must get one result, even if that is a timeout.
#[derive(Debug)]
pub enum Action {
    /// Send a pull, and call [`Gateway::on_pulled`].
    Pull {
        /// Names the replica.
        ticket: PullTicket,
        /// The request.
        pull: Pull,
    },
    /// Read one page of events, and call [`Gateway::on_page`].
    Read {
        /// Names the vnode, and the replica that the read must include.
        ticket: ReadTicket,
        /// The changes to turn into events; `None` for the vnode's snapshot.
        changes: Option<Arc<[Change]>>,
        /// Where the previous page ended; empty for the first.
        position: Bytes,
    },
}

/// The changes to vnodes since the last batch, besides their events.
#[derive(Debug, Default)]
pub struct Notices {
    /// The vnodes whose snapshot has ended, and that were not reset again.
    pub completed: BTreeSet<Vnode>,
    /// The resets that a consumer of the history does not get.
    pub gaps: BTreeMap<Vnode, ResetReason>,
}

/// The state of one call.
pub struct Gateway {
    outlook: Outlook,
    view: View,
    vnodes: BTreeMap<Vnode, VnodeState>,
    replicas: BTreeMap<NodeId, Replica>,
    snapshots: Schedule,
    notices: Notices,
    /// The nodes that are a last choice.
    on_probation: BTreeSet<NodeId>,
    /// The vnodes whose changes continue at a later time.
    paused: BTreeMap<Vnode, Instant>,
    /// The consumer wants no snapshot, and has not got its first cursor.
    is_skipping: bool,
    is_history_only: bool,
    may_reread: bool,
    is_short_of_memory: bool,
    next_tick: Instant,
    next_round: Instant,
    next_cursor: Option<Instant>,
    rounds: u64,
    /// The rounds since the last read.
    idle_rounds: u64,
    /// The size of the largest recent page, in bytes. It is halved in each round.
    largest_page_bytes: usize,
    /// The successive rounds in which some vnode's quorum was out of reach.
    cut_off_rounds: u32,
    latest_wall: Stamp,
    watermark: Stamp,
    followed_through: Stamp,
    waiting_for: String,
}

struct VnodeState {
    progress: Progress,
    /// The IDs in `progress` whose rows the consumer may get only from the snapshot.
    in_snapshot: ReportedState,
    inventory: Inventory,
    /// The replicas whose notes are yet to be reread, each with the next ID.
    unread_notes: BTreeMap<NodeId, MutationId>,
    /// Incremented when the work in flight for its changes is invalidated.
    changes_generation: u64,
    /// Incremented when the work in flight for its snapshot is invalidated.
    snapshot_generation: u64,
    /// The purpose of its only read, while that waits or runs.
    reading: Option<Work>,
    /// The purpose of its last page. Changes and the snapshot take turns.
    last_read: Work,
    /// The replica that is pulled in every tick.
    nearest: Option<NodeId>,
    /// The pending deliveries, at most one per replica. Only the first is being read.
    deliveries: VecDeque<Delivery>,
    /// The watermark of its changes that this call has proven.
    proven: Stamp,
    /// Like `proven`, but 0 while changes must be delivered again because the replica of its snapshot lacks them.
    complete: Stamp,
}

impl VnodeState {
    fn new(progress: Progress) -> VnodeState {
        let is_scanning = matches!(progress.stage, Stage::Scanning { .. });
        VnodeState {
            in_snapshot: if is_scanning { progress.reported.clone() } else { ReportedState::default() },
            inventory: Inventory::of_cursor(progress.reported.clone()),
            progress,
            unread_notes: BTreeMap::new(),
            changes_generation: 0,
            snapshot_generation: 0,
            reading: None,
            last_read: Work::Snapshot,
            nearest: None,
            deliveries: VecDeque::new(),
            proven: Stamp(0),
            complete: Stamp(0),
        }
    }

    fn generation(&self, work: Work) -> u64 {
        match work {
            Work::Changes => self.changes_generation,
            Work::Snapshot => self.snapshot_generation,
        }
    }

    /// Invalidates the results of the pulls and the read in flight.
    fn cancel(&mut self, work: Work) {
        match work {
            Work::Changes => self.changes_generation += 1,
            Work::Snapshot => self.snapshot_generation += 1,
        }
        self.reading.take_if(|reading| *reading == work);
    }
}

impl Gateway {
    /// Starts at the subscription's cursors. The `outlook` must be as new as they are, or else the latest one: a
    /// rollback of all nodes loses the metadata that a cursor has seen.
    pub fn open(outlook: Outlook, subscription: &Subscription, now: Now) -> Result<Gateway, FeedError> {
        let resumed = subscription.resume(&outlook, now.wall)?;
        let Subscription { skip_snapshot, history_only, .. } = *subscription;

        let mut gateway = Gateway {
            waiting_for: outlook.obstacle.clone().unwrap_or_default(),
            outlook,
            view: subscription.view,
            vnodes: resumed.into_iter().map(|(vnode, progress)| (vnode, VnodeState::new(progress))).collect_map(),
            replicas: BTreeMap::new(),
            snapshots: Schedule::default(),
            notices: Notices::default(),
            on_probation: BTreeSet::new(),
            paused: BTreeMap::new(),
            is_skipping: (skip_snapshot || history_only) && subscription.cursors.is_empty(),
            is_history_only: history_only,
            may_reread: subscription.may_reread(),
            is_short_of_memory: false,
            next_tick: now.instant,
            next_round: now.instant,
            next_cursor: None,
            rounds: 0,
            idle_rounds: 0,
            largest_page_bytes: 0,
            cut_off_rounds: 0,
            latest_wall: now.wall,
            watermark: Stamp(0),
            followed_through: Stamp(0),
        };
        for vnode in gateway.part() {
            gateway.restart(vnode);
        }
        Ok(gateway)
    }

    /// The metadata in use.
    pub fn outlook(&self) -> &Outlook {
        &self.outlook
    }

    /// Adopts later metadata.
    pub fn update(&mut self, outlook: Outlook) {
        let old = std::mem::replace(&mut self.outlook, outlook);
        if old.log != self.outlook.log {
            for replica in self.replicas.values_mut() {
                replica.mark = None;
            }
        }
        if old.obstacle != self.outlook.obstacle {
            self.waiting_for = self.outlook.obstacle.clone().unwrap_or_default();
        }

        let stream = self.outlook.stream.clone();
        let may_reread = self.may_reread;
        for vnode in self.part() {
            let resets = self.outlook.resets[vnode.0 as usize];
            self.vnode(vnode).progress.adapt(&old.stream, &stream, resets, may_reread);

            let has_gap = old.stream != stream || old.resets[vnode.0 as usize] != resets;
            if has_gap || old.route(vnode) != self.outlook.route(vnode) {
                self.restart(vnode);
            }
        }
    }

    /// Sets the nodes to avoid while others answer.
    pub fn set_probation(&mut self, nodes: BTreeSet<NodeId>) {
        self.on_probation = nodes;
    }

    /// While this is set, pulls have the smallest size, and so have the queues of their changes.
    pub fn set_short_of_memory(&mut self, is_short: bool) {
        self.is_short_of_memory = is_short;
    }

    /// The size of the changes that are pulled and not yet delivered. Visits every vnode.
    pub fn queued_bytes(&self) -> usize {
        self.vnodes.values().flat_map(|state| &state.deliveries).map(|delivery| delivery.bytes).sum()
    }

    /// Returns the work to start. Call it after results and at [`Gateway::wake_at`], while the consumer wants more.
    pub fn poll(&mut self, now: Now) -> Result<Vec<Action>, FeedError> {
        if now.wall.0 < self.latest_wall.0.saturating_sub(STEP_BACK_MAX_US) {
            return Err(FeedError::Unavailable("this node's clock has stepped back; call again".to_owned()));
        }
        self.latest_wall = self.latest_wall.max(now.wall);

        if now.instant >= self.next_tick {
            self.tick(now.instant);
        }
        if now.instant >= self.next_round {
            self.start_round(now.instant)?;
        }

        let mut actions = Vec::new();
        self.start_snapshots(now, &mut actions);
        self.start_pulls(now, &mut actions);
        self.start_reads(&mut actions);
        Ok(actions)
    }

    /// When [`Gateway::poll`] has work even without a result.
    pub fn wake_at(&self) -> Instant {
        self.next_tick
    }

    /// Whether the consumer should get a cursor now. That is the case about once a second.
    pub fn is_cursor_due(&self, now: Instant) -> bool {
        self.next_cursor.is_some_and(|at| now >= at)
    }

    /// Returns the position after all events so far, and brings the watermark up to date. A consumer that skips the
    /// snapshot has no position until every vnode's start is known.
    pub fn take_cursor(&mut self, now: Instant) -> Option<Bytes> {
        self.next_cursor = None;
        self.waiting_for = self.outlook.obstacle.clone().or_else(|| self.missing_quorum(now)).unwrap_or_default();
        if self.is_skipping && self.snapshots_left() > 0 {
            return None;
        }
        self.is_skipping = false;

        for vnode in self.part() {
            self.record_delivered(vnode);
        }
        self.followed_through = self.vnodes.values().map(|state| state.proven).min().unwrap_or_default();
        let complete = self.vnodes.values().map(|state| state.complete).min();
        self.watermark = complete.filter(|_| self.snapshots_left() == 0).unwrap_or_default();

        let vnodes = self.vnodes.iter().map(|(vnode, state)| (*vnode, state.progress.clone())).collect_map();
        let stream = self.outlook.stream.clone();
        Some(Cursor { stream, view: self.view, epoch: self.outlook.epoch, vnodes }.encode())
    }

    /// The events so far reflect every write that a quorum had acknowledged by this time. It is 0 during snapshots.
    pub fn watermark(&self) -> Stamp {
        self.watermark
    }

    /// The watermark of the changes alone, which advances during snapshots too.
    pub fn followed_through(&self) -> Stamp {
        self.followed_through
    }

    /// The time from which the cursor's retention counts; `None` until any vnode has a position.
    pub fn position(&self) -> Option<Stamp> {
        let positioned = self.vnodes.values().filter(|state| state.progress.has_position());
        positioned.map(|state| state.progress.through).min()
    }

    /// Takes the pending notices. The caller must send them after the events so far, and no later than the next cursor.
    pub fn take_notices(&mut self) -> Notices {
        std::mem::take(&mut self.notices)
    }

    /// Why the stream makes no progress; usually empty.
    pub fn waiting_for(&self) -> &str {
        &self.waiting_for
    }

    /// The number of vnodes whose snapshot is incomplete.
    pub fn snapshots_left(&self) -> usize {
        self.vnodes.values().filter(|state| state.progress.stage != Stage::Following).count()
    }

    /// Whether more events are about to follow.
    pub fn is_reading(&self) -> bool {
        self.snapshots.is_running() || self.replicas.values().any(|replica| replica.reads > 0)
    }

    fn part(&self) -> Vec<Vnode> {
        self.vnodes.keys().copied().collect()
    }

    fn vnode(&mut self, vnode: Vnode) -> &mut VnodeState {
        self.vnodes.get_mut(&vnode).expect("tickets name only vnodes of the part")
    }

    fn replica(&mut self, node: NodeId) -> &mut Replica {
        self.replicas.entry(node).or_default()
    }

    /// The writes that a quorum had acknowledged by this time are delivered.
    fn delivered_through(&self, vnode: Vnode) -> Stamp {
        self.outlook.route(vnode).quorum_time(&|node| self.replicas[&node].through(vnode))
    }

    fn record_delivered(&mut self, vnode: Vnode) {
        let reached = self.delivered_through(vnode);
        let state = self.vnode(vnode);
        state.proven = state.proven.max(reached);
        state.complete = state.complete.max(reached);
        state.progress.through = state.progress.through.max(reached);
    }

    /// Invalidates a vnode's work in flight. The vnode continues from its progress.
    fn restart(&mut self, vnode: Vnode) {
        self.restart_changes(vnode);
        self.restart_snapshot(vnode);
    }

    /// Invalidates the pulls and reads of a vnode's changes, and forgets what its replicas have reported.
    fn restart_changes(&mut self, vnode: Vnode) {
        self.paused.remove(&vnode);
        for replica in self.replicas.values_mut() {
            replica.remove(vnode);
        }
        for node in &self.outlook.route(vnode).nodes {
            self.replicas.entry(*node).or_default().add(vnode);
        }

        let state = self.vnode(vnode);
        state.cancel(Work::Changes);
        state.nearest = None;
        state.deliveries.clear();
        state.inventory.restart(&state.progress.reported);
        if !state.progress.has_position() {
            (state.proven, state.complete) = (Stamp(0), Stamp(0));
        }
        self.restart_rereads(vnode);
    }

    /// The nearest of the vnode's replicas that work best.
    fn best_replica(&self, vnode: Vnode, now: Instant) -> NodeId {
        let nodes = &self.outlook.route(vnode).nodes;
        let faults = |node: &NodeId| {
            let replica = &self.replicas[node];
            (
                replica.failure.is_some(),
                replica.failed_at(vnode),
                replica.is_slow(now),
                self.on_probation.contains(node),
            )
        };
        if faults(&nodes[0]) == (false, None, false, false) {
            return nodes[0];
        }
        nodes.iter().copied().min_by_key(faults).unwrap_or(nodes[0])
    }

    fn tick(&mut self, now: Instant) {
        self.next_tick = now.plus_us(if self.idle_rounds > IDLE_ROUNDS { IDLE_TICK_US } else { TICK_US });
        self.move_hanging_snapshots(now);
        for vnode in self.snapshots.take_postponed(now) {
            self.restart_snapshot(vnode);
        }

        for vnode in self.part() {
            self.bypass_slow_replica(vnode, now);
            let nearest = self.best_replica(vnode, now);
            let state = self.vnode(vnode);
            state.nearest = Some(nearest);
            if state.progress.has_position() {
                self.replica(nearest).on_tick();
            }

            if self.paused.get(&vnode).is_some_and(|until| now >= *until) {
                self.paused.remove(&vnode);
                self.read_next(vnode);
            }
        }
    }

    fn start_round(&mut self, now: Instant) -> Result<(), FeedError> {
        self.rounds += 1;
        self.idle_rounds += 1;
        self.largest_page_bytes /= 2;
        self.next_round = now.plus_us(ROUND_US);
        self.next_cursor.get_or_insert(now.plus_us(ROUND_ANSWERED_US));
        for replica in self.replicas.values_mut() {
            replica.on_round();
        }

        if self.rounds.is_multiple_of(REFRESH_ROUNDS) {
            for vnode in self.part() {
                let nearest = self.best_replica(vnode, now);
                self.replica(nearest).note_change(vnode);
            }
        }

        let is_reached = |node: NodeId| self.replicas[&node].failure.is_none();
        let cut_off = self.vnodes.keys().filter(|vnode| !self.outlook.route(**vnode).has_quorum(&is_reached)).count();
        self.cut_off_rounds = if cut_off == 0 { 0 } else { self.cut_off_rounds + 1 };

        let rounds_max = if cut_off == self.vnodes.len() { CUT_OFF_ROUNDS } else { PARTLY_CUT_OFF_ROUNDS };
        if self.cut_off_rounds < rounds_max {
            return Ok(());
        }
        let cause = self.missing_quorum(now).unwrap_or_default();
        Err(FeedError::Unavailable(format!("{cause}; this node may be cut off, so call another one")))
    }

    /// Describes the first vnode of which too few replicas work.
    fn missing_quorum(&self, now: Instant) -> Option<String> {
        self.vnodes.keys().find_map(|vnode| {
            let route = self.outlook.route(*vnode);
            if route.has_quorum(&|node| self.replicas[&node].trouble(*vnode, now).is_none()) {
                return None;
            }

            let describe = |node: &NodeId| self.replicas[node].trouble(*vnode, now).map(|why| format!("{node}: {why}"));
            let troubles: Vec<String> = route.nodes.iter().filter_map(describe).collect();
            Some(format!("no quorum of replicas answers for vnode {} ({})", vnode.0, troubles.join("; ")))
        })
    }
}
