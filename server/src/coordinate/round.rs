//! One command of a read: its replicas are asked, answer, differ, are late and are written back to.
//!
//! The state machine ([`ReadOp`]) says what to do; this is how it is done. A command is looked at when something happens to
//! it, and at one instant that it names itself ([`Round::look_at`]): when its first answers are later than usual, one
//! replica more is asked; when replicas differ and some are silent, they are not waited for any longer.
//!
//! What comes together goes on together ([`Lane::carry_out`]): all commands are asked for, then all answers looked at.

use trefoil::codec::{CheckedRecord, RecordKind};
use trefoil::coordinator::{
    Digest, FailureReason, ReadAction, ReadAnswer, ReadError, ReadOp, ReplicaMask, Waiting, Want, bit, indices,
};
use trefoil::model::{Instant, Mutation, NodeId, Page, ReadCommand, ReadCost, Stamp, TokenRange};
use trefoil::ring::ReplicaList;
use trefoil_proto::convert::peer as convert;
use trefoil_proto::v1;

use super::Lane;
use super::ops::Op;
use super::read::ReadSession;
use super::write::timeout_ms;
use crate::replica::{Ticket, WriteJob};
use crate::{clock, metrics};

/// How long replicas are waited for that the level does not need, once answers differ; no more than a quarter of the time
/// that is left.
const WIDEN_US_MAX: u64 = 200_000;

/// Once this many bytes of repairs are sent to a replica, the rest wait for their acknowledgements. With the largest
/// record on top, that fits the queues of a link and of the log.
const REPAIR_WINDOW_BYTES: usize = 8 << 20;

/// The read repair of one replica.
struct Repair {
    replica: usize,
    /// Records that are sent and not acknowledged.
    in_flight: usize,
    /// Mutations that are sent once those are acknowledged.
    pending: Vec<Mutation>,
}

/// One command and the replicas it is asked of.
pub(super) struct Round {
    op: ReadOp,
    pub(super) nodes: ReplicaList,
    placement: u64,
    /// For a scan: the tokens it covers.
    pub(super) run: Option<TokenRange>,
    /// Writes back to each replica that are not acknowledged yet.
    repairs: Vec<Repair>,
    began: Instant,
    /// Those that were asked at the beginning and whose time is not noted yet.
    timed: ReplicaMask,
    /// The one that was asked because others were late.
    extra: Option<usize>,
    /// What it waited for when it was looked at last.
    waiting: Waiting,
    /// When it is to be looked at although nothing has happened.
    pub(super) look_at: Option<Instant>,
    /// What all replicas had before any of the pages was read, by the least that those say who were asked.
    known_through: Option<Stamp>,
}

/// What a replica answers to a read.
pub(super) enum Found {
    /// Its page.
    Page(Page),
    /// The digest of it.
    Digest(Digest),
}

/// Something that happened to a command.
pub(super) enum Event {
    /// A replica answered.
    Found(NodeId, Found, ReadCost),
    /// A replica could not, or was lost.
    Failed(NodeId, FailureReason),
    /// What a replica showed is durable there.
    Secured(NodeId),
    /// A replica took one write back.
    Repaired(NodeId),
    /// The instant has come that it named.
    Late,
    /// The deadline has passed.
    Expired,
}

/// A command that is taking a step. Meanwhile its slot says [`Op::Stepping`].
#[must_use = "nobody else goes on with it"]
pub(super) struct Step {
    pub(super) session: Box<ReadSession>,
    pub(super) id: u64,
    /// What is to be done next.
    pub(super) actions: Vec<ReadAction>,
}

/// What became of the actions of a step.
enum Acted {
    /// The command is over.
    Answered(Result<ReadAnswer, ReadError>),
    /// This has happened at once; nothing: others are waited for.
    Events(Vec<Event>),
}

impl Step {
    /// The command, if the node is about to be asked for it.
    fn asked_of(&self, node: NodeId) -> Option<&ReadCommand> {
        let round = self.session.round.as_ref()?;
        let asks =
            |action: &ReadAction| matches!(action, ReadAction::Ask(replica, _) if round.nodes[*replica].node == node);
        self.actions.iter().any(asks).then(|| &**round.op.command())
    }
}

impl Round {
    pub(super) fn new(op: ReadOp, nodes: ReplicaList, placement: u64, run: Option<TokenRange>) -> Round {
        let timed = op.outstanding();
        Round {
            op,
            nodes,
            placement,
            run,
            repairs: Vec::new(),
            began: clock::lately(),
            timed,
            extra: None,
            waiting: Waiting::Nothing,
            look_at: None,
            known_through: None,
        }
    }

    fn index_of(&self, node: NodeId) -> Option<usize> {
        self.nodes.iter().position(|replica| replica.node == node)
    }
}

impl Lane {
    /// Does what these commands want done until they wait for somebody else; the sessions whose next command is to follow.
    ///
    /// One kind of work is done for all of them before the next kind: the code of one command is larger than what a processor
    /// keeps near, and would be fetched again for each.
    #[expect(clippy::vec_box, reason = "a session is large, and moves from step to step")]
    pub(super) fn carry_out(&self, mut steps: Vec<Step>) -> Vec<Box<ReadSession>> {
        let mut answered = Vec::new();
        while !steps.is_empty() {
            let own = steps.iter().filter_map(|step| step.asked_of(self.shared.identity.node));
            self.shared.replica.store().prefetch(own);
            let acted: Vec<(Step, Acted)> = steps.into_iter().map(|step| self.act(step)).collect();
            // The own pages have been read meanwhile.
            clock::tick();
            steps = Vec::new();
            for (mut step, acted) in acted {
                match acted {
                    Acted::Answered(result) => {
                        self.ops.lock().remove(step.id);
                        answered.push((step.session, result));
                    }
                    Acted::Events(events) if events.is_empty() => {
                        self.look_again(&mut step.session);
                        self.ops.lock().replace(step.id, Op::Read(step.session));
                    }
                    Acted::Events(events) => {
                        events.into_iter().for_each(|event| self.step(&mut step.session, event, &mut step.actions));
                        steps.push(step);
                    }
                }
            }
        }
        answered.into_iter().filter_map(|(session, result)| self.take_answer(session, result)).collect()
    }

    fn act(&self, mut step: Step) -> (Step, Acted) {
        let (session, id) = (&mut step.session, step.id);
        let (mut events, mut answer) = (Vec::new(), None);
        for action in step.actions.drain(..) {
            match action {
                ReadAction::Ask(replica, want) => self.ask(session, id, (replica, want), &mut events),
                ReadAction::Secure(replica) => self.secure(session, id, replica, &mut events),
                ReadAction::Repair(replica, mutations) => self.repair(session, id, replica, mutations, &mut events),
                ReadAction::Answer(result) => answer = Some(result),
            }
        }
        let acted = answer.map_or(Acted::Events(events), Acted::Answered);
        (step, acted)
    }

    fn ask(&self, session: &mut ReadSession, id: u64, (replica, want): (usize, Want), events: &mut Vec<Event>) {
        let Some(round) = &session.round else { return };
        let node = round.nodes[replica].node;
        let deadline = session.request.deadline;
        if node == self.shared.identity.node {
            let ticket = Ticket { lane: self.number, id };
            match self.shared.replica.read(round.op.command(), deadline, ticket) {
                // The page does where its digest is wanted.
                Some(Ok((page, cost))) => events.push(Event::Found(node, Found::Page(page), cost)),
                Some(Err((reason, text))) => {
                    tracing::debug!(reason = text, "the own replica refused a read");
                    events.push(Event::Failed(node, reason));
                }
                None => {}
            }
            return;
        }
        let read = match want {
            Want::Page => convert::read_operation(round.op.command()),
            Want::Digest => convert::digest_operation(round.op.command(), round.op.unseen()),
        };
        let operation = v1::PeerOperation {
            id,
            timeout_ms: timeout_ms(deadline),
            placement: round.placement,
            op: Some(v1::peer_operation::Op::Read(Box::new(read))),
        };
        if let Err(reason) = self.link(node).ok_or(FailureReason::Disconnected).and_then(|link| link.send(operation)) {
            events.push(Event::Failed(node, reason));
        }
    }

    /// Has a replica make durable what it showed.
    fn secure(&self, session: &ReadSession, id: u64, replica: usize, events: &mut Vec<Event>) {
        let Some(round) = &session.round else { return };
        let node = round.nodes[replica].node;
        if node == self.shared.identity.node {
            return self.shared.replica.sync(Ticket { lane: self.number, id });
        }
        let operation = v1::PeerOperation {
            id,
            timeout_ms: timeout_ms(session.request.deadline),
            placement: round.placement,
            op: Some(v1::peer_operation::Op::Sync(v1::Sync {})),
        };
        if let Err(reason) = self.link(node).ok_or(FailureReason::Disconnected).and_then(|link| link.send(operation)) {
            events.push(Event::Failed(node, reason));
        }
    }

    /// Writes back to a replica what it lacks, as data without a name.
    fn repair(
        &self,
        session: &mut ReadSession,
        id: u64,
        replica: usize,
        mutations: Vec<Mutation>,
        events: &mut Vec<Event>,
    ) {
        let deadline = session.request.deadline;
        let Some(round) = &mut session.round else { return };
        let node = round.nodes[replica].node;
        let mut repair = Repair { replica, in_flight: 0, pending: Vec::new() };
        let (mut mutations, mut sent_bytes) = (mutations.into_iter(), 0);
        let made_at = self.shared.now_seen();
        let ring = session.place.state.ring();
        while sent_bytes < REPAIR_WINDOW_BYTES
            && let Some(mutation) = mutations.next()
        {
            let vnode = ring.vnode_bits().vnode(mutation.key.token());
            let placement = ring.placement(vnode);
            let own = self.shared.replication.known_through((session.place.keyspace.id, vnode));
            let known_through = own.max(round.known_through.unwrap_or_default());
            let kind = RecordKind::Nameless { composer: self.shared.identity.node, known_through };
            let record = CheckedRecord::encode(kind, session.place.keyspace.id, made_at, &mutation);
            metrics::read_repair(1);
            repair.in_flight += 1;
            sent_bytes += record.bytes().len();
            if node == self.shared.identity.node {
                let durability = session.place.table.options.durability;
                let ticket = Ticket { lane: self.number, id };
                let job = WriteJob { record, durability, deadline, ticket };
                if let Err((reason, text)) = self.shared.replica.submit(job) {
                    tracing::debug!(reason = text, "the own replica refused a repair");
                    events.push(Event::Failed(node, reason));
                    return;
                }
                continue;
            }
            let operation = v1::PeerOperation {
                id,
                timeout_ms: timeout_ms(deadline),
                placement,
                op: Some(v1::peer_operation::Op::Write(record.bytes().clone())),
            };
            let sent = self.link(node).ok_or(FailureReason::Disconnected).and_then(|link| link.send(operation));
            if let Err(reason) = sent {
                events.push(Event::Failed(node, reason));
                return;
            }
        }
        repair.pending.extend(mutations);
        round.repairs.push(repair);
    }

    /// What a replica says that all had before it read its page.
    pub(super) fn read_knows(&self, id: u64, through: Stamp) {
        self.ops.lock().change(id, |op| {
            if let Op::Read(session) = op
                && let Some(round) = &mut session.round
            {
                round.known_through = Some(round.known_through.map_or(through, |known| known.min(through)));
            }
        });
    }

    /// Something has happened to the command of this id, if there is one; what follows from it.
    pub(super) fn read_event(&self, id: u64, event: Event) -> Option<Step> {
        let (mut ops, mut actions) = (self.ops.lock(), Vec::new());
        ops.change(id, |op| {
            let Op::Read(session) = op else { return };
            self.step(session, event, &mut actions);
            if actions.is_empty() {
                self.look_again(session);
            }
        });
        if actions.is_empty() {
            return None;
        }
        // The same command goes on under the same id unless it is over.
        match ops.replace(id, Op::Stepping) {
            Some(Op::Read(session)) => Some(Step { session, id, actions }),
            _ => None,
        }
    }

    /// One step of the state machine.
    fn step(&self, session: &mut ReadSession, event: Event, actions: &mut Vec<ReadAction>) {
        let Some(round) = &mut session.round else { return };
        match event {
            Event::Found(node, found, cost) => {
                session.request.cost += cost;
                let Some(replica) = round.index_of(node) else { return };
                if round.timed & bit(replica) != 0 {
                    round.timed &= !bit(replica);
                    self.haste.lock().answered(node, clock::lately().since_us(round.began));
                }
                match found {
                    Found::Page(page) => round.op.page(replica, page, actions),
                    Found::Digest(digest) => round.op.digest(replica, digest, actions),
                }
            }
            Event::Failed(node, reason) => {
                let Some(replica) = round.index_of(node) else { return };
                if matches!(reason, FailureReason::Stale | FailureReason::Storage | FailureReason::Overloaded) {
                    self.haste.lock().refused(node);
                }
                round.timed &= !bit(replica);
                round.op.fail(replica, reason, actions);
            }
            Event::Secured(node) => {
                let Some(replica) = round.index_of(node) else { return };
                round.op.secured(replica, actions);
            }
            Event::Repaired(node) => {
                let Some(replica) = round.index_of(node) else { return };
                let waits = round.repairs.iter_mut().find(|repair| repair.replica == replica && repair.in_flight > 0);
                let Some(repair) = waits else { return };
                repair.in_flight -= 1;
                match (repair.in_flight, repair.pending.is_empty()) {
                    (0, true) => round.op.repaired(replica, actions),
                    (0, false) => actions.push(ReadAction::Repair(replica, std::mem::take(&mut repair.pending))),
                    _ => {}
                }
            }
            Event::Late => self.late(round, actions),
            Event::Expired => round.op.expire(actions),
        }
    }

    /// What is waited for takes long.
    fn late(&self, round: &mut Round, actions: &mut Vec<ReadAction>) {
        round.look_at = None;
        match round.op.waiting() {
            Waiting::Answers if self.haste.lock().spend() => {
                round.extra = round.op.speculate(actions);
                if round.extra.is_some() {
                    metrics::read_speculated();
                }
            }
            Waiting::Pages => round.op.settle(actions),
            Waiting::Answers | Waiting::Repairs | Waiting::Nothing => {}
        }
    }

    /// Says when the command is to be looked at if nothing happens to it.
    fn look_again(&self, session: &mut ReadSession) {
        let deadline = session.request.deadline;
        let Some(round) = &mut session.round else { return };
        let waiting = round.op.waiting();
        if waiting == std::mem::replace(&mut round.waiting, waiting) {
            return;
        }
        round.look_at = match waiting {
            Waiting::Answers if round.op.can_speculate() => {
                let asked = indices(round.op.outstanding()).map(|replica| round.nodes[replica].node);
                Some(round.began.plus_us(self.haste.lock().late_us(asked)))
            }
            Waiting::Pages => {
                metrics::read_differs();
                let now = clock::now();
                Some(now.plus_us(WIDEN_US_MAX.min(deadline.since_us(now) / 4)))
            }
            Waiting::Answers | Waiting::Repairs | Waiting::Nothing => None,
        };
    }

    /// A command is over: what it tells of those that are not waited for any more.
    pub(super) fn note_end(&self, round: &Round) {
        let late = round.timed & round.op.outstanding();
        if late != 0 {
            let elapsed_us = clock::lately().since_us(round.began);
            let mut haste = self.haste.lock();
            indices(late).for_each(|replica| haste.left_waiting(round.nodes[replica].node, elapsed_us));
        }
        if round.extra.is_some_and(|extra| round.op.outstanding() & bit(extra) == 0 && late != 0) {
            metrics::read_speculation_won();
        }
    }
}
