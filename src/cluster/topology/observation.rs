//! A node's answer to the topology driver and the planner.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::codec::wire::Wire;
use trefoil_model::{NodeId, Result, Stamp, Vnode, wire_struct};
use trefoil_storage::received::Slice;

/// The answers of the nodes that could be reached.
pub type Observations = BTreeMap<NodeId, Observation>;

/// One node's view of its own progress.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Observation {
    /// The state by which the node serves requests.
    pub epoch: Epoch,
    /// The node's HLC, read after it began to serve by that state.
    pub clock: Stamp,
    /// The node's progress in each of its [`observed_vnodes`].
    pub vnodes: BTreeMap<Vnode, VnodeProgress>,
    /// The number of keyspace vnodes on the node that await a rebuild, not counting those that it is learning.
    pub withdrawn: u64,
    /// The bytes of hints that the node has yet to deliver.
    pub hints: u64,
    /// The size on disk of each keyspace vnode that the node holds, in bytes. Empty unless sizes were asked for.
    pub bytes: BTreeMap<Slice, u64>,
    /// The free space on the node's data disk, in bytes.
    pub disk_free: u64,
    /// The size of the node's data disk in bytes; 0 if unknown.
    pub disk_total: u64,
    /// The bytes that the node has received as a learner or an heir since it started.
    pub streamed: u64,
    /// The members that the node considers dead, each with the milliseconds since it last heard from them or started.
    pub silent_ms: BTreeMap<NodeId, u64>,
}

/// A holder's progress in one vnode, over all keyspaces in which it holds the vnode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VnodeProgress {
    /// The placement version under which the other fields were observed.
    pub placement: u64,
    /// Whether the holder has copied the vnode in all those keyspaces, awaits no rebuild, lacks no old mutation, and
    /// has no pending merge that the move must wait for.
    pub is_filled: bool,
    /// The lowest reconciled watermark in those keyspaces. The driver ignores a node that holds the vnode in no
    /// keyspace.
    pub reconciled: Stamp,
    /// Whether the move must not end yet, because the newest backup lacks this holder's copy.
    pub awaits_backup: bool,
}

/// The vnodes that `node` reports: those that it owns while they move, and those that it has inherited.
pub fn observed_vnodes(state: &ClusterState, node: NodeId) -> BTreeSet<Vnode> {
    let ring = state.ring();
    let moving = ring.vnodes().filter(|vnode| ring.phase(*vnode).is_moving() && ring.owns(node, *vnode));
    moving.chain(state.topology().heirs().filter(|(_, heir, _)| *heir == node).map(|(vnode, _, _)| vnode)).collect()
}

wire_struct!(VnodeProgress { placement, is_filled, reconciled, awaits_backup });
wire_struct!(Observation { epoch, clock, vnodes, withdrawn, hints, bytes, disk_free, disk_total, streamed, silent_ms });

impl Observation {
    /// The bytes of the answer.
    pub fn encode(&self) -> Vec<u8> {
        self.to_wire()
    }

    /// Reads the output of [`Observation::encode`].
    pub fn decode(bytes: Bytes) -> Result<Observation> {
        Observation::from_wire("observation", bytes)
    }
}
