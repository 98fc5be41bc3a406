//! The receiving side of streaming: one attempt at the vnodes of a keyspace, as a state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Replicas;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, NodeId, TableId, Vnode};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::received::Slice;
use trefoil_storage::store::{Adoption, Cleared, Refill};

use super::batch::{Batch, Ready, Role, Statuses, Survey};
use super::calls::Calls;
use super::equalize::Equalizer;
use super::error::{CopyError, ReplyError};
use super::message::{Offer, Question, SessionId};
use super::pull::{Fault, Pull, Pulled};
use super::{Action, Copied, Limits, Local, Task, room};
use crate::repair::{Obstacle, Setback};

/// How long this node's metadata may lag behind a source's, in microseconds.
const METADATA_PATIENCE_US: u64 = 10_000_000;

/// How long this node's closed timestamp may lag behind a source's, in microseconds. A backup can advance the source's
/// by a minute.
const CLOSED_PATIENCE_US: u64 = 600_000_000;

/// The interval at which the metadata and the closed timestamp are checked during those waits, in microseconds.
const POLL_US: u64 = 50_000;

/// The maximum number of retries of clearing within an attempt that has verified its sources, and the delay before each
/// in microseconds.
const CLEAR_RETRIES_MAX: u32 = 30;
const CLEAR_RETRY_US: u64 = 1_000_000;

/// Fills the vnodes of a [`Task`]. A node runs one receiver at a time, and may drop it at any point.
pub struct Receiver {
    task: Task,
    calls: Calls,
    phase: Phase,
    /// The keyspace's tables when the sources reported their IDs. Later tables have none of these IDs.
    tables: Vec<TableId>,
    /// The vnodes that awaited a rebuild before they were cleared.
    withdrawn: Arc<BTreeMap<Slice, u64>>,
    queue: BTreeMap<Vnode, Ready>,
    setbacks: Vec<(Slice, Setback)>,
    /// The vnodes whose sources were verified, while those sources are asked for their status again.
    verified: Option<BTreeMap<Vnode, Ready>>,
    clear_retries: u32,
}

/// For each vnode, the replicas that it is copied from, and this node's role in it.
type Grounds = Vec<(Replicas, Role)>;

enum Phase {
    Start,
    Asking(Grounds, Vec<(NodeId, u64)>),
    /// Waits for the sources' metadata until the deadline.
    Asked(Grounds, Statuses, Instant),
    Verifying(Vec<Ready>, Equalizer),
    NextBatch,
    Copying(Batch, Stage),
}

enum Stage {
    Equalizing(Equalizer),
    Opening(u64),
    /// Waits for the source's metadata until the deadline.
    Opened(Offer, Instant),
    Pulling(Box<Pull>),
    /// Waits for the closed timestamp until the deadline.
    Pulled(Box<Pull>, Instant),
}

impl Stage {
    fn session(&self) -> Option<SessionId> {
        match self {
            Stage::Opened(offer, _) => Some(offer.session),
            Stage::Pulling(pull) => Some(pull.offer.session),
            Stage::Equalizing(..) | Stage::Opening(_) | Stage::Pulled(..) => None,
        }
    }
}

/// The next phase, and the action to return before it; `None` continues at once.
type Transition = (Phase, Option<Action>);

impl Receiver {
    /// Creates an attempt of node `own` at `task`.
    pub fn new(own: NodeId, task: Task) -> Receiver {
        let calls = Calls::new(own, task.keyspace);
        let tables = Vec::new();
        let queue = BTreeMap::new();
        let setbacks = Vec::new();
        Receiver {
            task,
            calls,
            phase: Phase::Start,
            tables,
            withdrawn: Arc::default(),
            queue,
            setbacks,
            verified: None,
            clear_retries: 0,
        }
    }

    /// Takes the reply to a call, or the reason why there is none. Duplicates and late replies are ignored.
    pub fn reply(&mut self, id: u64, reply: Result<Bytes, String>) {
        self.calls.on_reply(id, reply.map_err(ReplyError::Failed));
    }

    /// Works until the caller has to act. It blocks on the disk.
    pub fn step(&mut self, local: &Local<'_>) -> Action {
        loop {
            if let Some(calls) = self.calls.take_unsent() {
                return Action::Call(calls);
            }
            if !self.setbacks.is_empty() {
                return Action::Failed(std::mem::take(&mut self.setbacks));
            }

            let state = (local.state)();
            let (phase, action) = match std::mem::replace(&mut self.phase, Phase::NextBatch) {
                Phase::Start => self.ask(local, &state),
                Phase::Asking(grounds, asked) if self.calls.have_ended(&asked) => {
                    let statuses = asked.into_iter().map(|(node, id)| (node, self.calls.take(id))).collect_map();
                    (Phase::Asked(grounds, statuses, local.now.plus_us(METADATA_PATIENCE_US)), None)
                }
                phase @ Phase::Asking(..) => (phase, Some(Action::Await)),
                Phase::Asked(grounds, statuses, deadline) => self.survey(local, &state, grounds, statuses, deadline),
                Phase::Verifying(vnodes, equalizer) => self.verify(local, vnodes, equalizer),
                Phase::NextBatch => self.next_batch(local),
                Phase::Copying(batch, stage) => self.copy(local, &state, batch, stage),
            };

            self.phase = phase;
            match action {
                // Calls that were queued in this round go first; the phase then asks to wait again.
                Some(Action::Await) => return self.calls.take_unsent().map_or(Action::Await, Action::Call),
                Some(action) => return action,
                None => {}
            }
        }
    }

    fn fail(&mut self, vnodes: impl IntoIterator<Item = Vnode>, reason: &CopyError) {
        let setback = |vnode| ((self.task.keyspace, vnode), Setback::Error(reason.to_string()));
        self.setbacks.extend(vnodes.into_iter().map(setback));
    }

    /// Asks every possible source for its status.
    fn ask(&mut self, local: &Local<'_>, state: &ClusterState) -> Transition {
        let Some(keyspace) = state.schema().keyspace(self.task.keyspace) else { return (Phase::NextBatch, None) };

        let withdrawn = local.store.withdrawn();
        let mut grounds = Grounds::new();
        let mut wanted: BTreeMap<NodeId, BTreeSet<Vnode>> = BTreeMap::new();
        for vnode in self.task.vnodes.keys().copied().collect::<Vec<_>>() {
            // In the phase Learn of a move, the replicas are the old set.
            let slice = (keyspace.id, vnode);
            let replicas = state.ring().replicas_of(keyspace, vnode);
            let Some(reported_under) = withdrawn.get(&slice) else { continue };

            let role = match state.unfilled_since(local.node, slice) {
                Some(_) if state.is_learner(local.node, slice) => Role::Learner,
                Some(_) => Role::Heir,
                None => Role::Replica,
            };
            if replicas.placement <= *reported_under || (role != Role::Learner && !replicas.contains(local.node)) {
                self.fail([vnode], &CopyError::PlacementBehind);
                continue;
            }

            for other in replicas.nodes.iter().filter(|replica| replica.node != local.node) {
                wanted.entry(other.node).or_default().insert(vnode);
            }
            grounds.push((replicas, role));
        }

        (self.calls.epoch, self.withdrawn) = (state.epoch(), withdrawn);
        let ask = |(node, vnodes)| (node, self.calls.send(node, Question::Status { vnodes }));
        (Phase::Asking(grounds, wanted.into_iter().map(ask).collect()), None)
    }

    /// Queues the vnodes that have enough sources, and removes their remaining data. The others keep theirs.
    fn survey(
        &mut self,
        local: &Local<'_>,
        state: &ClusterState,
        grounds: Grounds,
        statuses: Statuses,
        deadline: Instant,
    ) -> Transition {
        let epoch = statuses.values().flatten().map(|status| status.epoch).max().unwrap_or_default();
        if state.epoch() < epoch {
            if local.now < deadline {
                return (Phase::Asked(grounds, statuses, deadline), Some(Action::Sleep(POLL_US)));
            }
            self.fail(grounds.iter().map(|(replicas, _)| replicas.vnode), &CopyError::MetadataBehind(epoch));
            return (Phase::NextBatch, None);
        }

        let keyspace = self.task.keyspace;
        self.tables =
            state.schema().stored_tables().filter(|table| table.keyspace == keyspace).map(|table| table.id).collect();
        self.calls.epoch = state.epoch();

        let survey = Survey::new(local.node, state.ring(), statuses);
        for (replicas, role) in grounds {
            let slice = (keyspace, replicas.vnode);
            let demand = self.task.vnodes[&replicas.vnode];
            match survey.judge(replicas, role, demand, (local.standing)(slice).reconciled) {
                Ok(ready) => {
                    self.queue.insert(slice.1, ready);
                }
                Err(setback) => self.setbacks.push((slice, setback)),
            }
        }
        self.clear(local)
    }

    /// Removes the remaining data of the queued vnodes. If the disk cannot keep it, the sources are verified first.
    fn clear(&mut self, local: &Local<'_>) -> Transition {
        let is_verified = self.requeue_verified();
        let redundant = match room::to_discard(local, &self.task, &self.queue) {
            Ok(Some(_)) if !is_verified => return self.begin_verifying(),
            Ok(redundant) => redundant,
            Err(reason) => {
                self.give_up(&reason);
                return (Phase::NextBatch, None);
            }
        };

        let (ready, Task { keyspace, quarantined, now_us, .. }) = (self.queue.keys().copied().collect(), &self.task);
        let clearer = local.store.vnode_clearer();
        match clearer.clear_discarding(*keyspace, &ready, quarantined, redundant.as_ref(), *now_us, &Unpaced) {
            Ok(Cleared::Whole) => {}
            Ok(Cleared::NotYet) if is_verified && self.clear_retries < CLEAR_RETRIES_MAX => {
                self.clear_retries += 1;
                return (self.ask_again(), Some(Action::Sleep(CLEAR_RETRY_US)));
            }
            Ok(Cleared::NotYet) => self.give_up(&CopyError::FilesBusy),
            Err(error) => self.give_up(&CopyError::Clear(error)),
        }
        (Phase::NextBatch, None)
    }

    /// Equalizes all queued vnodes, which makes every source read its copy, even a sole one. Batches then skip this.
    fn begin_verifying(&mut self) -> Transition {
        let mut vnodes: Vec<Ready> = std::mem::take(&mut self.queue).into_values().collect();
        for ready in &mut vnodes {
            ready.is_equalized = ready.role == Role::Learner || ready.sources.is_empty();
        }

        tracing::warn!(
            vnodes = vnodes.len(),
            "the disk cannot keep the previous data of lost vnodes; verifying the other replicas before discarding it"
        );
        let equalizer = Equalizer::new(&self.task, &self.tables, &vnodes);
        (Phase::Verifying(vnodes, equalizer), None)
    }

    fn verify(&mut self, local: &Local<'_>, mut vnodes: Vec<Ready>, mut equalizer: Equalizer) -> Transition {
        let action = self.compare(local, &mut vnodes, &mut equalizer);
        if !equalizer.is_done() {
            return (Phase::Verifying(vnodes, equalizer), action);
        }

        self.queue.extend(vnodes.into_iter().filter(|ready| !ready.has_failed).map(|ready| (ready.vnode, ready)));
        (self.ask_again(), None)
    }

    /// Starts over with the queued vnodes, which are verified. Verification can take hours, so a source may have been
    /// lost in the meantime.
    fn ask_again(&mut self) -> Phase {
        self.task.vnodes.retain(|vnode, _| self.queue.contains_key(vnode));
        self.verified = Some(std::mem::take(&mut self.queue));
        Phase::Start
    }

    /// After [`Receiver::ask_again`], keeps the verified vnodes whose sources are unchanged. Returns false in the first
    /// round, when nothing is verified yet.
    fn requeue_verified(&mut self) -> bool {
        let Some(mut verified) = self.verified.take() else { return false };
        for (vnode, current) in std::mem::take(&mut self.queue) {
            match verified.remove(&vnode).filter(|verified| verified.has_sources_of(&current)) {
                Some(verified) => {
                    self.queue.insert(vnode, verified);
                }
                None => self.fail([vnode], &Obstacle::Changed.into()),
            }
        }
        true
    }

    /// Fails all queued vnodes.
    fn give_up(&mut self, reason: &CopyError) {
        let queue = std::mem::take(&mut self.queue);
        self.fail(queue.into_keys(), reason);
    }

    fn next_batch(&mut self, local: &Local<'_>) -> Transition {
        // A batch may use half of the free space. The other half is for the commit log and for compactions.
        let room_bytes = (local.free_bytes)() / 2;
        let limits = Limits { batch_bytes: self.task.limits.batch_bytes.min(room_bytes), ..self.task.limits };
        let Some(batch) = Batch::take(&mut self.queue, &limits) else { return (Phase::NextBatch, Some(Action::Done)) };

        if batch.bytes > room_bytes {
            let needed_bytes = batch.bytes.saturating_mul(2);
            self.fail(batch.numbers(), &CopyError::NoRoomForCopy { needed_bytes, free_bytes: 2 * room_bytes });
            return (Phase::NextBatch, None);
        }

        let equalizer = Equalizer::new(&self.task, &self.tables, &batch.vnodes);
        (Phase::Copying(batch, Stage::Equalizing(equalizer)), None)
    }

    /// Advances the batch, or ends it after a fault.
    fn copy(&mut self, local: &Local<'_>, state: &ClusterState, mut batch: Batch, stage: Stage) -> Transition {
        let session = stage.session();
        let is_current = |ready: &Ready| state.ring().placement(ready.vnode) == ready.replicas.placement;
        let is_valid = batch.vnodes.iter().all(is_current) && state.schema().keyspace(self.task.keyspace).is_some();
        let advanced = match is_valid {
            true => self.advance(local, state, &mut batch, stage).map_err(Some),
            false => Err(None),
        };

        let fault = match advanced {
            Ok((Some(stage), action)) => return (Phase::Copying(batch, stage), action),
            Ok((None, action)) => return (Phase::NextBatch, action),
            Err(fault) => fault,
        };

        self.calls.abandon();
        if let Some(((source, _), session)) = batch.source.zip(session) {
            self.calls.notify(source, Question::Close { session });
        }
        self.queue.extend(batch.vnodes.into_iter().filter(|ready| !ready.has_failed).map(|ready| (ready.vnode, ready)));

        match fault {
            Some(Fault::Source(reason)) => self.avoid(batch.source, &reason),
            Some(Fault::Local(reason)) => self.give_up(&reason),
            None if state.schema().keyspace(self.task.keyspace).is_none() => self.queue.clear(),
            None => {
                let changed: Vec<_> = self.queue.extract_if(.., |_, ready| !is_current(ready)).collect();
                self.fail(changed.into_iter().map(|(vnode, _)| vnode), &Obstacle::Changed.into());
            }
        }
        (Phase::NextBatch, None)
    }

    /// Copies no more blocks from `source` in this attempt. Vnodes fail if they depend on it.
    fn avoid(&mut self, source: Option<(NodeId, u64)>, reason: &CopyError) {
        let depends = |_: &Vnode, ready: &mut Ready| {
            let before = ready.sources.len();
            ready.sources.retain(|other| Some(*other) != source);
            ready.sources.len() < before && (ready.sources.is_empty() || !ready.is_equalized)
        };
        let failed: Vec<_> = self.queue.extract_if(.., depends).collect();
        self.fail(failed.into_iter().map(|(vnode, _)| vnode), reason);
    }

    /// Returns the next stage, which is `None` at the end of the batch.
    fn advance(
        &mut self,
        local: &Local<'_>,
        state: &ClusterState,
        batch: &mut Batch,
        stage: Stage,
    ) -> Result<(Option<Stage>, Option<Action>), Fault> {
        let Some((source, _)) = batch.source else { return Ok((None, Some(self.start_empty(local, batch)))) };
        let (stage, action) = match stage {
            Stage::Equalizing(equalizer) => return Ok(self.equalize(local, batch, equalizer)),
            Stage::Opening(id) if self.calls.has_ended(id) => {
                let unusable = |cause| Fault::Source(CopyError::Open { node: source, cause });
                let offer = self.calls.take(id).map_err(unusable)?;
                (Stage::Opened(offer, local.now.plus_us(METADATA_PATIENCE_US)), None)
            }
            stage @ Stage::Opening(_) => (stage, Some(Action::Await)),
            Stage::Opened(offer, deadline) if state.epoch() < offer.epoch => match local.now < deadline {
                true => (Stage::Opened(offer, deadline), Some(Action::Sleep(POLL_US))),
                false => return Err(Fault::Local(CopyError::MetadataBehind(offer.epoch))),
            },
            Stage::Opened(offer, _) => {
                check_offer(state, batch, source, &offer).map_err(Fault::Source)?;
                (Stage::Pulling(Box::new(Pull::new(source, offer, self.refill(local, batch)))), None)
            }
            Stage::Pulling(mut pull) => match pull.advance(local, &mut self.calls)? {
                Pulled::Some => (Stage::Pulling(pull), None),
                Pulled::Nothing => (Stage::Pulling(pull), Some(Action::Await)),
                Pulled::All => {
                    self.calls.notify(source, Question::Close { session: pull.offer.session });
                    (Stage::Pulled(pull, local.now.plus_us(CLOSED_PATIENCE_US)), None)
                }
            },
            Stage::Pulled(pull, deadline) => {
                let closed = (local.standing)((self.task.keyspace, Vnode(0))).closed;
                if batch.vnodes.iter().all(|ready| ready.closed <= closed) {
                    return Ok((None, Some(self.commit(batch, *pull))));
                }

                if local.now >= deadline {
                    return Err(Fault::Local(CopyError::ClosedBehind(source)));
                }
                (Stage::Pulled(pull, deadline), Some(Action::Sleep(POLL_US)))
            }
        };
        Ok((Some(stage), action))
    }

    /// Takes one step of `equalizer`, and records the vnodes that have ended.
    fn compare(&mut self, local: &Local<'_>, vnodes: &mut [Ready], equalizer: &mut Equalizer) -> Option<Action> {
        let ended = equalizer.advance(local, &mut self.calls, vnodes);
        let action = ended.is_empty().then_some(Action::Await);
        for (position, result) in ended {
            vnodes[position].is_equalized = result.is_ok();
            if let Err(reason) = result {
                vnodes[position].has_failed = true;
                self.fail([vnodes[position].vnode], &reason);
            }
        }
        action
    }

    /// Advances the comparison of the sources. At its end, opens a session for the vnodes that have not failed.
    fn equalize(
        &mut self,
        local: &Local<'_>,
        batch: &mut Batch,
        mut equalizer: Equalizer,
    ) -> (Option<Stage>, Option<Action>) {
        let action = self.compare(local, &mut batch.vnodes, &mut equalizer);
        if !equalizer.is_done() {
            return (Some(Stage::Equalizing(equalizer)), action);
        }

        batch.vnodes.retain(|ready| !ready.has_failed);
        let Some((source, incarnation)) = batch.source.filter(|_| !batch.vnodes.is_empty()) else {
            return (None, None);
        };

        let placements = batch.vnodes.iter().map(|ready| (ready.vnode, ready.replicas.placement)).collect();
        let open = Question::Open { incarnation, placements, piece_bytes: self.task.limits.piece_bytes };
        (Some(Stage::Opening(self.calls.send(source, open))), None)
    }

    fn commit(&self, batch: &Batch, Pull { offer, refill, bytes, .. }: Pull) -> Action {
        let adoption = |ready: &Ready| {
            let (mut reported, purged) = offer.vnodes[&ready.vnode].clone();
            reported.join(&ready.reported);
            Adoption { slice: (self.task.keyspace, ready.vnode), reported, purged: purged.max(ready.purged) }
        };
        let source = batch.source.map(|(node, _)| node);
        let adoptions = batch.vnodes.iter().map(adoption).collect();
        Action::Commit(Box::new(Copied { source, is_learner: batch.is_learner, bytes, refill, adoptions }))
    }

    /// Commits vnodes whose only replica has died, after an operator has accepted the loss.
    fn start_empty(&self, local: &Local<'_>, batch: &Batch) -> Action {
        let refill = self.refill(local, batch);
        let adoption = |ready: &Ready| Adoption {
            slice: (self.task.keyspace, ready.vnode),
            reported: ready.reported.clone(),
            purged: ready.purged,
        };
        let adoptions = batch.vnodes.iter().map(adoption).collect();
        Action::Commit(Box::new(Copied { source: None, is_learner: false, bytes: 0, refill, adoptions }))
    }

    fn refill(&self, local: &Local<'_>, batch: &Batch) -> Refill {
        local.store.stream_receiver().begin_refill(self.task.keyspace, &batch.numbers(), &self.withdrawn)
    }
}

fn check_offer(state: &ClusterState, batch: &Batch, source: NodeId, offer: &Offer) -> Result<(), CopyError> {
    if !batch.vnodes.iter().all(|ready| offer.vnodes.contains_key(&ready.vnode)) {
        return Err(CopyError::OtherVnodesOffered(source));
    }
    if batch
        .vnodes
        .iter()
        .any(|ready| ready.has_ties && !offer.vnodes[&ready.vnode].0.lacks(&ready.reported).is_empty())
    {
        return Err(CopyError::SourceLacksWrites(source));
    }

    let lags = |(table, count): (&TableId, &u32)| {
        state.schema().table(*table).is_some() && state.suspensions().suspension_count(*table) != *count
    };
    match offer.suspensions.iter().any(lags) {
        true => Err(CopyError::SuspensionUnknown(source)),
        false => Ok(()),
    }
}
