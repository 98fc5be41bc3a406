//! The shell around [`Fill`], which repairs a vnode if no log has its missing mutations. Checks
//! each result against the mutation IDs that it adopts.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_cluster::repair::stream::{Fill, FillAction};
use trefoil_model::{Durability, NodeId};
use trefoil_storage::received::{ReceivedSet, Slice};

use super::event::Message;
use super::log::{Job, Ticket};
use super::node::Node;
use super::scheduler::Sim;
use super::shape::place_of;

/// A fill whose call or records take longer than this has failed.
const TIMEOUT_US: u64 = 5_000_000;

/// A chunk of this many bytes has a few rows, so that it ends within partitions and range tombstones.
const SMALL_CHUNK_BYTES: u64 = 200;

pub struct Filling {
    fill: Fill,
    slice: Slice,
    source: NodeId,
    /// The call, or the records, that the next step waits for.
    awaited: BTreeSet<u64>,
    until_us: u64,
    /// Such a fill is slow, and is given up when the faults end.
    has_small_chunks: bool,
}

impl Node {
    pub fn start_fill(&mut self, sim: &mut Sim, slice: Slice, source: NodeId) {
        let has_small_chunks = sim.now_us < sim.shape.turmoil_us && sim.random.one_in(3);
        let fill = Fill::new(slice, source, if has_small_chunks { SMALL_CHUNK_BYTES } else { Fill::CHUNK_BYTES });
        self.running().exchange.pin(slice);
        let filling = Filling { fill, slice, source, awaited: BTreeSet::new(), until_us: 0, has_small_chunks };
        self.step_fill(sim, filling, Bytes::new());
    }

    /// Gives up a fill that takes too long.
    pub fn expire_fill(&mut self, sim: &mut Sim) {
        let (now_us, is_calm) = (sim.now_us, sim.now_us >= sim.shape.turmoil_us);
        let is_late = |filling: &mut Filling| filling.until_us <= now_us || (filling.has_small_chunks && is_calm);
        if let Some(filling) = self.running().fetching.filling.take_if(is_late) {
            self.fail_fill(sim, filling.slice, "it takes too long");
        }
    }

    /// Takes the answer to a call, or the outcome of logging a record. Ignores those of others and of earlier fills.
    pub fn on_fill_result(&mut self, sim: &mut Sim, id: u64, result: Result<Bytes, String>) {
        let awaits = |filling: &mut Filling| filling.awaited.remove(&id);
        let Some(filling) = self.running().fetching.filling.take_if(awaits) else { return };
        match result {
            Err(reason) => self.fail_fill(sim, filling.slice, &reason),
            Ok(answer) if filling.awaited.is_empty() => {
                if !answer.is_empty() {
                    self.count_import(sim, place_of(filling.source));
                }
                self.step_fill(sim, filling, answer);
            }
            Ok(_) => self.running().fetching.filling = Some(filling),
        }
    }

    /// Runs the fill until it waits.
    fn step_fill(&mut self, sim: &mut Sim, mut filling: Filling, mut answer: Bytes) {
        let slice = filling.slice;
        filling.until_us = sim.now_us + TIMEOUT_US;
        while filling.awaited.is_empty() {
            let (before, input) = (self.running().store.received_of(slice), std::mem::take(&mut answer));
            match self.with_local(sim, &|| (), |local| filling.fill.step(local, input)) {
                Ok(FillAction::Call(body)) => {
                    let id = self.question();
                    if self.send(sim, place_of(filling.source), Message::StreamCall { id, body }).is_err() {
                        return self.fail_fill(sim, slice, "it is not linked");
                    }
                    filling.awaited.insert(id);
                }
                // As if the wait had timed out: the next step fails unless the metadata are here.
                Ok(FillAction::AwaitMetadata(_)) => {}
                Ok(FillAction::Log(records)) => {
                    for record in records {
                        let (id, deadline_us) = (self.question(), filling.until_us);
                        let ticket = Ticket::Filled(id);
                        filling.awaited.insert(id);
                        sim.count("rows copied by fills");
                        self.submit(sim, Job { record, durability: Durability::Commit, deadline_us, ticket });
                    }
                }
                Ok(FillAction::Done) => return self.finish_fill(sim, slice, &before),
                Err(reason) => {
                    // An adoption syncs the log before it can fail.
                    sim.synced(self.at);
                    return self.fail_fill(sim, slice, &reason);
                }
            }
        }
        self.running().fetching.filling = Some(filling);
    }

    /// `before` is the received set before the adoption.
    fn finish_fill(&mut self, sim: &mut Sim, slice: Slice, before: &ReceivedSet) {
        let (after, purged) = (self.running().store.received_of(slice), self.running().exchange.purged(slice));
        let adopted = after.difference(before);
        self.running().exchange.unpin(slice);
        sim.count("slices filled");
        sim.synced(self.at);
        sim.note(|| format!("n{} has filled {slice:?} with {adopted:?}", self.at));
        sim.oracle.adopted.insert((self.id(), slice), after);
        // A backdated write may outlive a later deletion.
        if !sim.shape.is_backdating && sim.oracle.is_intact(self.id(), slice) {
            self.check_copy(sim, slice, purged, Some(&adopted));
        }
        self.on_filled(sim);
    }

    /// The fetcher learns of it after the next report.
    fn fail_fill(&mut self, sim: &mut Sim, slice: Slice, reason: &str) {
        self.running().exchange.unpin(slice);
        sim.note(|| format!("n{} cannot fill {slice:?}: {reason}", self.at));
    }
}
