//! Watches the writes that cross between regions: how many copies cross, and which failures of delegates occur.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_cluster::requests::Relayed;
use trefoil_model::codec::{CheckedRecord, RecordKind};

use super::event::{Return, Work};
use super::node::Node;
use super::scheduler::Sim;

/// The writes between regions that one process takes part in.
#[derive(Default)]
pub struct Crossings {
    /// When each of its own first left the region, by operation id.
    sent_us: BTreeMap<u64, u64>,
    /// The records that it relays, by the coordinator's place, run and operation id.
    relaying: BTreeMap<(usize, u64, u64), Bytes>,
}

impl Node {
    /// Checks a request that was sent to `peer`. An attempt starts with one copy.
    pub fn on_sent(&mut self, sim: &mut Sim, peer: usize, id: u64, work: &Work) {
        let is_remote = sim.shape.regions[peer] != sim.shape.regions[self.at];
        let record = match work {
            Work::Relay { .. } if !is_remote => {
                return sim.fail(format!("n{} asks n{peer} to relay within a region", self.at));
            }
            // Only a hint whose region has lost its replicas may leave it.
            Work::Hint(_) if is_remote && !sim.operator.has_changed_copies => {
                return sim.fail(format!("n{} sends a hint to n{peer} in another region", self.at));
            }
            Work::Relay { record, .. } | Work::Write(record) if is_remote => record,
            _ => return,
        };
        // Read repairs have no mutation ID.
        if !matches!(CheckedRecord::trusted(record.clone()).unwrap().kind(), RecordKind::Named(_)) {
            return;
        }
        let crossings = &mut self.running().lane.crossings.sent_us;
        match crossings.get(&id) {
            None => {
                crossings.insert(id, sim.now_us);
                sim.count("writes delegated");
            }
            Some(first_us) if *first_us == sim.now_us => {
                sim.fail(format!("n{} sends a write to another region twice at once", self.at));
            }
            Some(_) => {}
        }
    }

    pub fn on_relay_request(&mut self, (peer, to): (usize, Return), record: &Bytes) {
        self.running().lane.crossings.relaying.insert((peer, to.run, to.id), record.clone());
    }

    /// Checks that each replica whose acknowledgement is relayed has the record.
    pub fn on_relayed(&mut self, sim: &mut Sim, (peer, to): (usize, Return), relayed: &Relayed) {
        let (relaying, key) = (&mut self.running().lane.crossings.relaying, (peer, to.run, to.id));
        // The request may have been duplicated.
        let Some(record) = (if relayed.is_last { relaying.remove(&key) } else { relaying.get(&key).cloned() }) else {
            return;
        };
        let (slice, name) = CheckedRecord::trusted(record).unwrap().name(sim.shape.schema.bits).unwrap();
        for (node, answer) in &relayed.answers {
            match answer {
                Ok(()) if sim.oracle.has_had(*node, slice, name) => {}
                Ok(()) => sim.fail(format!("n{} relays an acknowledgement of {node}, which lacks {name:?}", self.at)),
                Err(_) => sim.count("failures relayed"),
            }
        }
    }

    pub fn count_interrupted_relays(&self, sim: &mut Sim) {
        if self.process.as_ref().is_some_and(|process| !process.lane.crossings.relaying.is_empty()) {
            sim.count("delegates stopped while relaying");
        }
    }
}
