//! Checks two rules of a changing ring directly. Clients would see a fault in either only after a rare coincidence.
//!
//! - A replica acknowledges a write only under the placement version that it was sent with.
//! - A node that has copied a vnode again never continues a counter shard: the copy may lack its last increments.

use std::collections::BTreeMap;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::mutation::decode_mutation;
use trefoil_model::codec::{CheckedRecord, Record};
use trefoil_model::{CellKind, NodeId, Vnode};
use trefoil_storage::received::Slice;

use super::event::Return;
use super::scheduler::Sim;

/// A replica, the node that asked it, and that node's operation.
type WriteId = (usize, usize, u64, u64);

#[derive(Default)]
pub struct Fences {
    /// The vnodes and placement versions of each operation's writes. The repair of a scan has several.
    writes: BTreeMap<WriteId, Vec<(Vnode, u32)>>,
    /// How often each node has copied a slice.
    copies: BTreeMap<(NodeId, Slice), u64>,
    /// That count when a shard, given by its node and incarnation, was first used.
    shards: BTreeMap<((NodeId, u64), Slice), u64>,
}

impl Fences {
    pub fn on_copied(&mut self, node: NodeId, slice: Slice) {
        *self.copies.entry((node, slice)).or_default() += 1;
    }
}

impl Sim {
    /// A write arrives at `node`. The upper half of `version` counts suspensions.
    pub fn on_write_arrived(&mut self, node: usize, (peer, to): (usize, Return), version: u64, record: &CheckedRecord) {
        let vnode = record.slice(self.shape.schema.bits).1;
        self.fences.writes.entry((node, peer, to.run, to.id)).or_default().push((vnode, version as u32));
    }

    /// `node`, which serves `state`, acknowledges a request.
    pub fn check_acknowledgement(&mut self, node: usize, state: &ClusterState, (peer, to): (usize, Return)) {
        let Some(writes) = self.fences.writes.get(&(node, peer, to.run, to.id)) else { return };
        if writes.iter().all(|(vnode, sent)| state.ring().placement(*vnode) > u64::from(*sent)) {
            self.fail(format!("n{node} acknowledges one of {writes:?} under a later placement version"));
        }
    }

    /// A node has given an increment its first mutation ID.
    pub fn check_shard(&mut self, slice: Slice, record: &CheckedRecord) {
        let mutation = decode_mutation(Record::decode(record.bytes().clone()).unwrap().mutation).unwrap();
        let (_, cell) = mutation.rows[0].1.decode().unwrap().cells.remove(0);
        let CellKind::Counter(counter) = cell.kind else { panic!("an increment writes {cell:?}") };
        let shard = counter.shards()[0].owner();
        let copies = self.fences.copies.get(&(shard.0, slice)).copied().unwrap_or(0);
        if *self.fences.shards.entry((shard, slice)).or_insert(copies) != copies {
            self.fail(format!("the counter shard {shard:?} is continued after {slice:?} was copied again"));
        }
    }
}
