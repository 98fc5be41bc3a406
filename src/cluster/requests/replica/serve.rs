//! The replica side: executes the requests of other coordinators.

use trefoil_model::{Durability, Instant, ReadCommand, TableId, Vnode};

use super::admission::{AdmittedRead, DroppedTable, Obstacle};
use super::schema_wait::{Waiter, placement_deadline};
use crate::coordinator::{FailureReason, Unseen, digest};
use crate::requests::Coordinator;
use crate::requests::host::{Callers, Host, Peer};
use crate::requests::in_flight::Op;
use crate::requests::messages::wire::{Body, Message};
use crate::requests::messages::{PeerRequest, PeerWork, Reply, Watermarks};
use crate::requests::recipient::Caller;
use crate::requests::roles::LocalReplica;
use crate::requests::serial::{Proposed, SEEN_FUTURE_DATA};
use crate::requests::timestamp_cache::Standing;
use crate::requests::write::during_undo::is_fenced;

/// A page up to this size is sent in place of its digest. Larger ones would also be cheaper to compare than to hash,
/// but replicas are in different zones, and bytes between zones cost more than the hashing.
const PAGE_FOR_DIGEST_BYTES_MAX: usize = 32;

/// The maximum number of reads of one message that are prefetched together. It bounds the memory that a peer's message
/// can claim.
const READS_TOGETHER_MAX: usize = 64;

/// A peer's request that the node's own replica is executing.
pub(in crate::requests) struct Served<C: Callers> {
    peer: C::Peer,
    /// For a read: set if a digest is enough.
    digest: Option<Unseen>,
    read: AdmittedRead,
    /// For a record: its vnode, and the placement version under which it was admitted.
    placed: Option<(Vnode, u64)>,
    proposed: Option<Proposed>,
    /// For a write that counts for a consistency level: its table and its request version.
    written: Option<(TableId, u64)>,
    /// For such a write: how its timestamp relates to earlier conditional writes.
    standing: Standing,
}

impl<C: Callers> Served<C> {
    /// A read whose page is wanted in full.
    pub(in crate::requests) fn read(peer: C::Peer, read: AdmittedRead) -> Served<C> {
        Served { peer, digest: None, read, placed: None, proposed: None, written: None, standing: Standing::Above }
    }
}

/// The results of a request's admission, which its execution needs.
struct Admitted {
    durability: Durability,
    read: AdmittedRead,
    message: Option<Box<Message>>,
}

impl<H: Host> Coordinator<'_, H> {
    /// Executes the requests of one message from a peer.
    pub fn serve(&mut self, requests: impl IntoIterator<Item = PeerRequest<H::Callers>>) {
        let mut requests = requests.into_iter();
        let mut reads = Vec::new();
        while let Some(request) = requests.next() {
            if !matches!(request.work, PeerWork::Read(..)) {
                self.serve_one(request);
                continue;
            }

            if reads.capacity() == 0 {
                let remaining = requests.size_hint().1.unwrap_or(READS_TOGETHER_MAX);
                reads.reserve(READS_TOGETHER_MAX.min(remaining + 1));
            }
            reads.push(request);
            if reads.len() == READS_TOGETHER_MAX {
                self.serve_reads(&mut reads);
            }
        }
        self.serve_reads(&mut reads);
    }

    fn serve_reads(&mut self, reads: &mut Vec<PeerRequest<H::Callers>>) {
        self.node.host.prefetch(reads.iter().filter_map(command_of));
        for request in reads.drain(..) {
            self.serve_one(request);
        }
    }

    /// Starts a request, answers it, or lets it wait for the metadata.
    fn serve_one(&mut self, request: PeerRequest<H::Callers>) {
        match self.admit(&request) {
            Ok(admitted) => self.execute(request, admitted),
            Err(Obstacle::Answered(reply)) => {
                tracing::debug!(?reply, "answered a peer's request without executing it");
                self.node.host.reply(request.peer, *reply);
            }
            Err(behind) => {
                let until = behind.wait_until(self.node.host.recently(), request.deadline);
                let may_wait = !matches!(request.work, PeerWork::Hint(..)) && self.in_flight.schema_wait.has_room();
                match may_wait {
                    true => self.in_flight.schema_wait.push(Waiter::Request(request), until),
                    false => self.node.host.reply(request.peer, Reply::Stale(0)),
                }
            }
        }
    }

    /// Retries the requests that wait for the metadata if it has changed, and refuses those that have waited enough.
    pub(in crate::requests) fn serve_schema_waiters(&mut self) {
        let (retry, expired) = self.in_flight.schema_wait.take(self.node.state.epoch(), self.node.host.now());
        for waiter in retry {
            match waiter {
                Waiter::Request(request) => self.serve_one(request),
                Waiter::OwnCopy(copy) => self.log_own_copy(copy),
            }
        }

        for waiter in expired {
            match waiter {
                Waiter::Request(request) => self.node.host.reply(request.peer, Reply::Stale(0)),
                Waiter::OwnCopy(copy) => self.on_replies(self.node.host.id(), [(copy.id, Reply::Stale(0))]),
            }
        }
    }

    fn admit(&mut self, request: &PeerRequest<H::Callers>) -> Result<Admitted, Obstacle> {
        let node = &mut self.node;
        let placement = request.placement;
        let mut admitted = Admitted { durability: Durability::Commit, read: AdmittedRead::default(), message: None };
        match &request.work {
            PeerWork::Write(record, last_column) => {
                node.admit_live_write(record)?;
                admitted.durability = node.admit_record(record, *last_column, placement, DroppedTable::Refuse)?;
            }
            PeerWork::Hint(record, last_column) => {
                node.admit_hint()?;
                admitted.durability = node.admit_record(record, *last_column, placement, DroppedTable::Accept)?;
            }
            PeerWork::Read(command, _) => admitted.read = node.admit_read(command, placement)?,
            PeerWork::Serial(bytes) => admitted.message = Some(Box::new(node.admit_message(bytes, placement)?)),
            PeerWork::Forward(forwarded, _) if node.host.lacks_schema(forwarded, &request.peer) => {
                return Err(Obstacle::SchemaBehind);
            }
            PeerWork::Forward(..) | PeerWork::Relay(_) | PeerWork::Sync => {}
        }
        Ok(admitted)
    }

    fn execute(&mut self, request: PeerRequest<H::Callers>, Admitted { durability, read, message }: Admitted) {
        let PeerRequest { peer, placement, deadline, work } = request;
        let (placed, proposed, standing) = match &work {
            PeerWork::Write(record, _) | PeerWork::Hint(record, _) => {
                (Some(self.node.placed(record)), Proposed::of(record), self.node.note_record(record))
            }
            _ => (None, None, Standing::Above),
        };
        let written = if let PeerWork::Write(record, _) = &work { Some((record.table(), placement)) } else { None };

        let host = &mut self.node.host;
        let ops = &mut self.in_flight.ops;
        let (id, digest, done) = match work {
            PeerWork::Forward(forwarded, _) => return self.coordinate_forwarded(forwarded, peer, placement, deadline),
            PeerWork::Serial(_) => {
                let Some(message) = message else { unreachable!("admission decodes the message") };
                return self.serve_message(*message, peer, deadline);
            }
            PeerWork::Relay(request) => return self.relay(peer, placement, deadline, *request),
            PeerWork::Write(record, _) | PeerWork::Hint(record, _) => {
                let id = ops.reserve();
                (id, None, host.log(id, record, durability, deadline).err().map(Err))
            }
            // The page is returned in full, because a digest could not carry the mark that the replica is catching up.
            PeerWork::Read(command, _) if read.is_catching_up => {
                let id = ops.reserve();
                (id, None, host.read_catching_up(id, &command, deadline))
            }
            PeerWork::Read(command, digest) => {
                let id = ops.reserve();
                (id, digest, host.read(id, &command, deadline))
            }
            PeerWork::Sync => {
                let id = ops.reserve();
                host.sync(id);
                (id, None, None)
            }
        };

        let reply = done.map(|done| match done {
            Ok((page, cost)) => Reply::Page(page, cost, None),
            Err((reason, text)) => Reply::Failed(reason, text),
        });
        let served = Served { peer, digest, read, placed, proposed, written, standing };
        self.local_replica().await_own_reply(id, served, reply);
    }

    /// Executes a peer's message that was admitted.
    fn serve_message(&mut self, Message { epoch, body }: Message, peer: Peer<H>, deadline: Instant) {
        match body {
            Body::Prepare { table, key, ballot } => {
                self.local_replica().serve_prepare((table, key, ballot), peer, deadline);
            }
            Body::Search { command } => self.local_replica().serve_search(*command, peer, deadline),
            body => {
                let is_outdated = epoch < self.node.state.epoch();
                self.serial_ops().run_handed_off(body, is_outdated, deadline, Caller::Peer(peer));
            }
        }
    }

    fn coordinate_forwarded(
        &mut self,
        forwarded: <H::Callers as Callers>::Forwarded,
        peer: Peer<H>,
        placement: u64,
        deadline: Instant,
    ) {
        if let Some((request, writer)) = self.node.host.resolve(forwarded, peer, deadline) {
            let until = placement_deadline(self.node.host.recently(), deadline);
            self.writes().write_under(request, writer, placement, until);
        }
    }
}

impl<H: Host> LocalReplica<'_, '_, H> {
    /// Passes on the reply of the node's own replica, or waits for it under the reserved `id`.
    pub(in crate::requests) fn await_own_reply(&mut self, id: u64, served: Served<H::Callers>, reply: Option<Reply>) {
        let Some(reply) = reply else { return self.ops.settle(id, Some(Op::Served(served))) };
        self.ops.settle(id, None);
        self.finish_served(served, reply);
    }

    /// Passes the reply of the node's own replica to the peer, with a digest in place of a page if that was requested.
    /// The reply becomes `Stale` if the request's admission no longer holds, for example because its vnode has moved.
    pub(in crate::requests) fn finish_served(&mut self, served: Served<H::Callers>, reply: Reply) {
        let is_outdated =
            served.read.suspensions.is_some_and(|(table, count)| self.node.is_suspended_since(table, count));
        let is_late = |(table, version)| self.node.has_removed(table) || is_fenced(self.node.state, table, version);

        let reply = match reply {
            Reply::Page(..) if is_outdated => Reply::Stale(0),
            Reply::Acknowledged if served.placed.is_some_and(|(vnode, at)| self.node.has_moved(vnode, at)) => {
                Reply::Stale(0)
            }
            Reply::Acknowledged if served.written.is_some_and(is_late) => Reply::Stale(0),
            Reply::Acknowledged if self.node.is_preempted(self.partitions, served.proposed) => Reply::Stale(0),
            Reply::Acknowledged if let (Some(_), Err(reason)) = (served.written, served.standing.answer()) => {
                Reply::Failed(reason, String::new())
            }
            Reply::Page(page, cost, _) => {
                let unseen = served.digest.filter(|_| page.entries.len() > PAGE_FOR_DIGEST_BYTES_MAX);
                match unseen.map(|unseen| digest(&page, unseen)) {
                    None => {
                        let AdmittedRead { reconciled, is_catching_up, has_future_data, .. } = served.read;
                        let seen = if has_future_data { SEEN_FUTURE_DATA } else { self.node.stamper.latest() };
                        let watermarks = Watermarks { reconciled, seen, is_catching_up };
                        Reply::Page(page, cost, Some(watermarks))
                    }
                    Some(Ok(digest)) => Reply::Digest(digest, cost),
                    Some(Err(error)) => Reply::Failed(FailureReason::Storage, error.to_string()),
                }
            }
            // This replica does not serve the data yet; the coordinator may retry.
            Reply::Failed(FailureReason::Stale, _) => Reply::Stale(0),
            reply => reply,
        };

        self.node.host.reply(served.peer, reply);
    }
}

fn command_of<C: Callers>(request: &PeerRequest<C>) -> Option<&ReadCommand> {
    if let PeerWork::Read(command, _) = &request.work { Some(command) } else { None }
}
