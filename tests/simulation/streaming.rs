//! The shell around [`trefoil_cluster::repair::stream`], which fills learners, heirs and replicas that have lost
//! data. Checks each copy against the mutation IDs that it adopts.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_cluster::repair::Demand;
use trefoil_cluster::repair::stream::{
    Action, Call, Copied, Limits, Local, Receiver, Request, Sessions, Standing, Task, answer,
};
use trefoil_model::{Durability, Instant, Stamp};
use trefoil_storage::received::reported_state::ReportedState;
use trefoil_storage::received::{ReceivedSet, Slice};
use trefoil_storage::store::{Adoption, Store};
use uuid::Uuid;

use super::event::{Message, Timer};
use super::log::{Job, Ticket};
use super::node::{Node, Process};
use super::oracle::Synced;
use super::scheduler::Sim;
use super::schema::COUNTERS;
use super::shape::place_of;

/// A call that is not answered by then has failed.
const TIMEOUT_US: u64 = 5_000_000;

#[derive(Default)]
pub struct Streaming {
    sessions: Sessions,
    receiver: Option<Receiver>,
    /// The receiver's ID of each unanswered call, by the number under which it was sent.
    calls: BTreeMap<u64, u64>,
    /// Calls of others that wait for their turn: caller, number and request.
    held: BTreeMap<u64, (usize, u64, Bytes)>,
    /// Answers that wait for this many records to be logged.
    logging: BTreeMap<u64, (usize, u64, Bytes, usize)>,
}

impl Streaming {
    pub fn is_idle(&self) -> bool {
        self.receiver.is_none()
    }
}

impl Node {
    /// Starts an attempt at the withdrawn vnodes of one keyspace.
    pub fn start_stream(&mut self, sim: &mut Sim, withdrawn: &[Slice], quarantined: BTreeSet<Uuid>) {
        let keyspace = sim.random.pick(withdrawn).0;
        let vnodes = withdrawn.iter().filter(|slice| slice.0 == keyspace).map(|slice| (slice.1, Demand::Quorum));
        let (batch_vnodes, piece_bytes) = (*sim.random.pick(&[1, 64]), *sim.random.pick(&[1, 1 << 20]));
        let limits = Limits { batch_vnodes, piece_bytes, ..Limits::default() };
        let task = Task { keyspace, vnodes: vnodes.collect(), quarantined, now_us: self.wall_us(sim), limits };
        let own = self.id();
        let streaming = &mut self.running().streaming;
        streaming.calls.clear();
        streaming.receiver = Some(Receiver::new(own, task));
        self.step_stream(sim);
    }

    /// Runs the receiver until it waits.
    pub fn step_stream(&mut self, sim: &mut Sim) {
        let Some(mut receiver) = self.running().streaming.receiver.take() else { return };
        loop {
            let action = self.with_local(sim, &|| (), |local| receiver.step(local));
            // The step may have flushed.
            sim.synced(self.at);
            match action {
                Action::Call(calls) => calls.into_iter().for_each(|call| self.call_source(sim, &mut receiver, call)),
                Action::Await => break,
                Action::Sleep(micros) => {
                    self.timer(sim, micros, Timer::StreamStep);
                    break;
                }
                Action::Commit(copied) => match self.commit_copy(sim, *copied) {
                    Ok(()) => {}
                    Err(error) => {
                        let withdrawn = self.running().store.withdrawn();
                        self.unsure_copies =
                            withdrawn.keys().map(|it| (*it, self.state.ring().placement(it.1))).collect();
                        return sim.note(|| format!("n{} cannot commit a copy: {error}", self.at));
                    }
                },
                Action::Failed(setbacks) => sim.note(|| format!("n{} cannot copy {setbacks:?}", self.at)),
                Action::Done => return,
            }
        }
        self.running().streaming.receiver = Some(receiver);
    }

    /// `meanwhile` runs whenever the protocol looks at the exchange, as another thread might.
    pub fn with_local<T>(&self, sim: &Sim, meanwhile: &dyn Fn(), call: impl FnOnce(&Local<'_>) -> T) -> T {
        let Process { store, exchange, .. } = self.process.as_ref().unwrap();
        call(&Local {
            node: self.id(),
            state: &|| self.state.clone(),
            store,
            standing: &|slice| {
                meanwhile();
                Standing::of(exchange, slice)
            },
            free_bytes: &|| u64::MAX,
            now: Instant(sim.now_us),
            wall: Stamp(self.wall_us(sim)),
        })
    }

    fn call_source(&mut self, sim: &mut Sim, receiver: &mut Receiver, Call { id, to, body }: Call) {
        let number = self.question();
        if self.send(sim, place_of(to), Message::StreamCall { id: number, body }).is_err() {
            return receiver.reply(id, Err("it is not linked".to_owned()));
        }
        self.running().streaming.calls.insert(number, id);
        self.timer(sim, TIMEOUT_US, Timer::StreamTimeout(number));
    }

    pub fn on_stream_answer(&mut self, sim: &mut Sim, number: u64, answer: Result<Bytes, String>) {
        let Streaming { calls, receiver, .. } = &mut self.running().streaming;
        if let (Some(id), Some(receiver)) = (calls.remove(&number), receiver) {
            receiver.reply(id, answer);
            self.step_stream(sim);
        }
    }

    /// Some calls wait while the log's sync hangs, so that records are ready to be inserted in the midst of them.
    pub fn on_stream_call(&mut self, sim: &mut Sim, from: usize, id: u64, body: Bytes) {
        let is_held = sim.now_us < sim.shape.turmoil_us && !sim.shape.is_faultless() && sim.random.one_in(3);
        let (number, delay) = (self.question(), sim.delay(100, if is_held { 1_500_000 } else { 1_000 }));
        let Process { streaming, log, .. } = self.running();
        if is_held {
            log.hangs_until_us = log.hangs_until_us.max(sim.now_us + delay + 1);
        }
        streaming.held.insert(number, (from, id, body));
        self.timer(sim, delay, Timer::StreamAnswer(number));
    }

    pub fn answer_stream_call(&mut self, sim: &mut Sim, number: u64) {
        let (from, id, body) = self.running().streaming.held.remove(&number).unwrap();
        let Process { store, log, streaming, .. } = self.process.as_ref().unwrap();
        let (looks, inserted) = (Cell::new(0), Cell::new(None));
        let insert_at = if log.hangs_until_us <= sim.now_us + 1 { 1 + sim.random.below(4) } else { 0 };
        let meanwhile = || {
            looks.set(looks.get() + 1);
            if looks.get() == insert_at && log.is_syncing() && store.sync().is_ok() {
                inserted.set(Some(log.insert_group(store)));
            }
        };
        let request = Request::decode(body).unwrap();
        let reply = self.with_local(sim, &meanwhile, |local| answer(local, &streaming.sessions, request));
        sim.synced(self.at);
        if let Some(outcomes) = inserted.take() {
            sim.count("records inserted while a source answers");
            self.finish_group(sim, outcomes, Synced::Already);
        }
        let answer = match reply {
            Ok(reply) if !reply.records.is_empty() => {
                self.running().streaming.logging.insert(number, (from, id, reply.body, reply.records.len()));
                for record in reply.records {
                    let (deadline_us, ticket) = (sim.now_us + TIMEOUT_US, Ticket::Streamed(number));
                    self.submit(sim, Job { record, durability: Durability::Commit, deadline_us, ticket });
                }
                return;
            }
            reply => reply.map(|reply| reply.body),
        };
        let _ = self.send(sim, from, Message::StreamAnswer { id, answer });
    }

    /// A record that a receiver has given this source is logged, or is not.
    pub fn on_stream_logged(&mut self, sim: &mut Sim, number: u64, outcome: Result<(), String>) {
        let logging = &mut self.running().streaming.logging;
        let Some((from, id, body, left)) = logging.remove(&number) else { return };
        if outcome.is_ok() && left > 1 {
            logging.insert(number, (from, id, body, left - 1));
        } else {
            let _ = self.send(sim, from, Message::StreamAnswer { id, answer: outcome.map(|()| body) });
        }
    }

    fn commit_copy(&mut self, sim: &mut Sim, copied: Copied) -> trefoil_model::Result<()> {
        let what = if copied.is_learner { "slices learned" } else { "slices streamed after a loss" };
        for Adoption { slice, reported, purged } in copied.commit(&self.running().store)? {
            self.running().exchange.rebuilt(slice, reported.clone(), purged, Instant(sim.now_us));
            self.running().watermarks.include_purged(slice, purged);
            self.unsure_copies.retain(|(unsure, _)| *unsure != slice);
            sim.count(what);
            sim.note(|| format!("n{} has copied {slice:?} with {reported:?}, purged {purged:?}", self.at));
            sim.rebuilt(self.at, slice, self.state.ring().placement(slice.1), &reported);
            // A backdated write may outlive a later deletion.
            if !sim.shape.is_backdating && sim.oracle.is_intact(self.id(), slice) {
                self.check_copy(sim, slice, purged, None);
            }
        }
        Ok(())
    }

    /// Counts the copies that a reopened store has, although their commit had failed.
    pub fn find_unsure_copies(&mut self, sim: &mut Sim, store: &Store) {
        for (slice, placement) in std::mem::take(&mut self.unsure_copies) {
            if !store.withdrawn().contains_key(&slice) && !store.marks().is_foreign(slice) {
                let watermarks = store.saved_reconciled().remove(&slice).unwrap_or_default().watermarks;
                sim.rebuilt(self.at, slice, placement, &ReportedState::new(store.received_of(slice), watermarks));
            }
        }
    }

    /// A copy has the effect of every write whose ID it has adopted, and no value that one of them has superseded.
    /// Without `ids`, these are all that the node holds.
    pub fn check_copy(&self, sim: &mut Sim, slice: Slice, purged: Stamp, ids: Option<&ReceivedSet>) {
        for table in 0..COUNTERS {
            let is_copied = sim.shape.schema.tables[table].keyspace == slice.0;
            let Some(held) = self.stored(sim, table, slice.1).filter(|_| is_copied) else { continue };
            let writes = sim.oracle.writes.get(&(table, slice.1)).into_iter().flatten();
            let mut adopted = writes.filter(|write| match ids {
                Some(ids) => ids.contains(write.name),
                None => sim.oracle.held(self.id(), slice, write.name),
            });
            let fault = adopted.find_map(|write| {
                let (change, may_be_purged) = (sim.history.change(write.number), write.stamp <= purged);
                let lacks = |row: &u8| match held.get(&(change.partition, *row)) {
                    Some((newest, shown)) => *newest < write.timestamp.0 && (shown.is_some() || !may_be_purged),
                    None => !may_be_purged,
                };
                let row = change.rows.clone().find(lacks)?;
                let has = held.get(&(change.partition, row));
                Some(format!("n{} has adopted {write:?} of {slice:?}, but row {row} of its copy is {has:?}", self.at))
            });
            fault.into_iter().for_each(|fault| sim.fail(fault));
        }
    }
}
