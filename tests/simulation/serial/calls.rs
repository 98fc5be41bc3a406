//! Starts conditional writes, serial reads and logged batches on a node, and records how each one ends.

use std::cell::RefCell;

use bytes::Bytes;
use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::requests::{
    Cause, Effect, Failure, ReadRequest, ResultPage, SerialLevel, SerialRequest, SerialResult, WriteBody, WriteRequest,
    changes, open_batches,
};
use trefoil_model::{Stamp, Timestamp};

use super::tables::{self, BATCHES};
use crate::event::Timer;
use crate::linearizability::{COLUMNS, Change, Operation, Outcome, Write};
use crate::metadata::FAULTLESS_LAG_US;
use crate::node::Node;
use crate::requests::write_request;
use crate::scheduler::Sim;
use crate::shape::node_id;

/// From one search for open batches to the next.
const REPLAY_US: u64 = 2_000_000;

/// How long the last round of a former leader takes at most, if nothing is wrong.
const MARGIN_US: u64 = 100_000;

#[derive(Debug, Clone)]
pub enum Request {
    Read(u8),
    Write(u8, Write),
    /// The table and partition of each part. A part writes the call's number to the row of that number.
    Batch(Vec<(usize, u8)>),
}

#[derive(Debug)]
pub struct Call {
    pub request: Request,
    pub node: usize,
    level: Consistency,
    pub began_us: u64,
    /// The last time at which a leader found the condition true.
    pub proposed_us: Option<u64>,
    /// That leader.
    pub leader: Option<usize>,
    /// Absent if the node has stopped first.
    pub end: Option<(u64, Result<SerialResult, Failure>)>,
}

#[derive(Default)]
pub struct Calls {
    /// By number.
    pub all: Vec<Call>,
    /// The calls whose condition was found true during the current call into the core.
    proposed: RefCell<Vec<usize>>,
}

/// The table of a partition that takes conditional writes.
pub fn table_of(partition: u8) -> usize {
    usize::from(partition) % BATCHES
}

/// Whether a partition is used at LOCAL_SERIAL, through nodes of the first region.
pub fn is_local(partition: u8) -> bool {
    partition % 4 == 3
}

impl Calls {
    /// The host's `decide`. A program is the number of its call.
    pub fn decide(&self, program: &[u8], page: &ResultPage) -> Option<Vec<changes::Change>> {
        let number = usize::from_be_bytes(program.try_into().unwrap());
        let Request::Write(_, write) = &self.all[number].request else { panic!("call {number} has no program") };
        write.condition.holds(&tables::row_of(page)).then(|| {
            self.proposed.borrow_mut().push(number);
            vec![tables::change(0, &write.change)]
        })
    }

    pub fn history(&self, partition: u8) -> Vec<Operation> {
        let is_of = |call: &&Call| matches!(call.request, Request::Read(it) | Request::Write(it, _) if it == partition);
        self.all.iter().filter(is_of).filter_map(Call::operation).collect()
    }
}

impl Call {
    pub fn result(&self) -> Option<&SerialResult> {
        self.end.as_ref()?.1.as_ref().ok()
    }

    pub fn is_unknown(&self) -> bool {
        matches!(self.end, None | Some((_, Err(Failure { effect: Effect::Unknown, .. }))))
    }

    /// None if it had no effect and saw nothing.
    fn operation(&self) -> Option<Operation> {
        let (ended_us, outcome) = match (&self.request, &self.end) {
            // The page may end before the row when time is short.
            (Request::Read(_), Some((_, Ok(SerialResult { page, .. }))))
                if page.rows.is_empty() && page.next.is_some() =>
            {
                return None;
            }
            (Request::Read(_), Some((at_us, Ok(result)))) => (*at_us, Outcome::Read(tables::row_of(&result.page))),
            (Request::Write(_, write), Some((at_us, Ok(result)))) => match &result.written {
                Some(written) => (*at_us, Outcome::Applied(write.clone(), Some(written.timestamp.0))),
                None => (*at_us, Outcome::Rejected(write.clone(), Some(tables::row_of(&result.page)))),
            },
            // Any later round either finishes the proposal or prevents it, even if its leader is still running.
            (Request::Write(_, write), _) if self.is_unknown() => (self.proposed_us?, Outcome::Unknown(write.clone())),
            _ => return None,
        };
        Some(Operation { began: self.began_us as i64, ended: ended_us as i64, outcome })
    }
}

impl Node {
    /// Starts a request and returns its number. `level` is that of the commit or of the batch's parts.
    pub fn call(&mut self, sim: &mut Sim, request: Request, level: Consistency) -> usize {
        self.call_with(sim, request, level, |read| read)
    }

    /// The same, with a change to the read of a conditional write or serial read.
    pub fn call_with(
        &mut self,
        sim: &mut Sim,
        request: Request,
        level: Consistency,
        adjust: impl FnOnce(ReadRequest) -> ReadRequest,
    ) -> usize {
        let (number, node, began_us) = (sim.serial.calls.all.len(), self.at, sim.now_us);
        sim.note(|| format!("n{node} starts call {number} at {level}: {request:?}"));
        let call = Call { request: request.clone(), node, level, began_us, proposed_us: None, leader: None, end: None };
        sim.serial.calls.all.push(call);
        let (partition, program) = match request {
            Request::Read(partition) => (partition, None),
            Request::Write(partition, _) => (partition, Some(Bytes::copy_from_slice(&number.to_be_bytes()))),
            Request::Batch(parts) => {
                let parts = parts.into_iter().map(|part| self.part(sim, part, number as u64, level)).collect();
                self.coordinate(sim, |coordinator| coordinator.serial_ops().logged_batch(parts, number));
                return number;
            }
        };
        let read = adjust(tables::read(sim, tables::view(self, table_of(partition)), partition, level));
        let serial = if is_local(partition) { SerialLevel::LocalSerial } else { SerialLevel::Serial };
        self.coordinate(sim, |coordinator| {
            coordinator.serial_ops().serial(SerialRequest { read, serial, program }, number)
        });
        number
    }

    /// Deletes the row of partition 0 without a condition, as a batch of one part. Histories omit it.
    pub fn delete(&mut self, sim: &mut Sim) -> usize {
        self.write_plainly(sim, 0, &Change::Delete, None)
    }

    /// Like `delete`, for any change of the row of any partition.
    pub fn write_plainly(&mut self, sim: &mut Sim, partition: u8, change: &Change, at: Option<Timestamp>) -> usize {
        self.write_change(sim, partition, changes::Change { timestamp: at, ..tables::change(0, change) }, None)
    }

    /// Like `delete`, from a client whose clock shows this time.
    pub fn delete_by_clock(&mut self, sim: &mut Sim, clock: Timestamp) -> usize {
        self.write_change(sim, 0, tables::change(0, &Change::Delete), Some(clock))
    }

    fn write_change(
        &mut self,
        sim: &mut Sim,
        partition: u8,
        change: changes::Change,
        default_timestamp: Option<Timestamp>,
    ) -> usize {
        let (number, node, began_us) = (sim.serial.calls.all.len(), self.at, sim.now_us);
        let (request, level) = (Request::Batch(Vec::new()), Consistency::Quorum);
        sim.serial.calls.all.push(Call { request, node, level, began_us, proposed_us: None, leader: None, end: None });

        let body = WriteBody::Changes(vec![change]);
        let part = self.part(sim, (table_of(partition), partition), number as u64, level);
        let part = WriteRequest { body, key: tables::key(partition), default_timestamp, ..part };
        self.coordinate(sim, |coordinator| coordinator.serial_ops().logged_batch(vec![part], number));
        number
    }

    fn part(&self, sim: &Sim, (table, partition): (usize, u8), number: u64, level: Consistency) -> WriteRequest {
        let change = Change::Update { set: [Some(number); COLUMNS], append: Some(number) };
        let body = WriteBody::Changes(vec![tables::change(number, &change)]);
        let request = write_request(sim, tables::view(self, table), partition, body, number);
        WriteRequest { level, ..request }
    }

    pub fn replay_batches(&mut self, sim: &mut Sim) {
        self.timer(sim, REPLAY_US, Timer::ReplayBatches);
        let (own, state, now) = (self.id(), self.state.clone(), Stamp(self.wall_us(sim)));
        for open in open_batches(&self.running().store, &state, own, now) {
            self.coordinate(sim, |coordinator| coordinator.serial_ops().replay_batch(open));
        }
    }
}

impl Sim {
    /// Records the proposals that `leader` has just made.
    pub fn note_proposals(&mut self, leader: usize) {
        for number in self.serial.calls.proposed.take() {
            self.note(|| format!("n{leader} proposes call {number}"));
            self.serial.calls.all[number].proposed_us = Some(self.now_us);
            self.serial.calls.all[number].leader = Some(leader);
            self.aim_at_call(leader, number);
        }
    }

    /// A round across two regions takes up to a third of the timeout, so a few operations before a call can use up its time.
    fn has_outwaited(&self, number: usize, failure: &Failure) -> bool {
        let (calls, call) = (&self.serial.calls.all, &self.serial.calls.all[number]);
        let (Request::Read(partition) | Request::Write(partition, _)) = call.request else { return false };
        let overlaps = |other: &&Call| {
            matches!(other.request, Request::Read(it) | Request::Write(it, _) if it == partition)
                && other.end.as_ref().is_none_or(|(ended_us, _)| *ended_us > call.began_us)
        };
        self.shape.regions.iter().any(|region| *region != 0)
            && matches!(*failure.cause, Cause::DeadlineExceeded(_) | Cause::Timeout { .. })
            && calls.iter().filter(overlaps).count() > 3
    }

    pub fn on_call_ended(&mut self, number: usize, result: Result<SerialResult, Failure>) {
        let call = &self.serial.calls.all[number];
        let (node, level) = (call.node, call.level);
        // A leader that loses the vnode, or is preempted by its successor, cannot learn the outcome of its proposal.
        let has_moved = matches!(call.request, Request::Write(partition, _)
            if call.began_us < self.serial.moved_us[usize::from(partition)] + FAULTLESS_LAG_US + MARGIN_US);
        let kind = match (&call.request, &result) {
            (Request::Batch(_), Ok(_)) => "batches acknowledged",
            (Request::Batch(_), Err(Failure { effect: Effect::Unknown, .. })) => "batches unknown",
            (Request::Batch(_), Err(_)) => "batches not applied",
            (Request::Read(_), Ok(_)) => "serial reads",
            (Request::Read(_), Err(_)) => "serial reads failed",
            (Request::Write(..), Ok(SerialResult { written: Some(_), .. })) => "conditional writes applied",
            (Request::Write(..), Ok(_)) => "conditional writes rejected",
            (Request::Write(..), Err(Failure { effect: Effect::Unknown, .. })) => "conditional writes unknown",
            (Request::Write(..), Err(_)) => "conditional writes failed",
        };
        self.count(kind);
        let shown = || result.as_ref().map(|result| (result.written.clone(), tables::row_of(&result.page)));
        self.note(|| format!("n{node} ends call {number}: {:?}", shown()));
        match &result {
            Err(failure) if matches!(*failure.cause, Cause::Corrupt(_)) => {
                self.fail(format!("call {number}: {failure:?}"))
            }
            Err(failure) if self.has_outwaited(number, failure) => self.count("queues that outlast a deadline"),
            Err(failure) if !(has_moved && failure.effect == Effect::Unknown) => {
                self.check_failure(node_id(node), level, failure);
            }
            _ => {}
        }
        if self.serial.calls.all[number].end.replace((self.now_us, result)).is_some() {
            self.fail(format!("call {number} is answered twice"));
        }
    }
}
