//! The witness: a member that votes in the metadata log and owns no vnodes.
//!
//! Its membership state is `Joining`, in which a node owns nothing, and it is alone in its region.

use std::sync::Arc;

use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::cold::CollectMap;
use trefoil_model::{NodeId, Result};

use crate::metadata::{BootstrapRecord, ClusterState, Level, Reason, Refusal, Voters, initial_state};
use crate::ring::{NodeState, Ring};

/// The first state of a cluster at the newest level, in which the member `witness` is the witness.
pub fn bootstrap_with_witness(bootstrap: &BootstrapRecord, witness: NodeId) -> Result<ClusterState, Refusal> {
    let state = initial_state(bootstrap, Level::NEWEST)?;
    let mut nodes = state.ring.nodes().map(|node| (node.id, node.clone())).collect_map();
    nodes.entry(witness).and_modify(|node| node.state = NodeState::Joining);

    let ring = Ring::at_bootstrap(bootstrap.vnode_bits, nodes).and_then(|ring| ring.with_witness(witness));
    let refusal = |error: trefoil_model::Error| {
        Refusal::new(Reason::BadMembers, format!("cluster {}", bootstrap.name), error.to_string())
    };
    let ring = Arc::new(ring.map_err(refusal)?);
    Ok(ClusterState { voters: Voters::founding(&ring), ring, ..state })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if let Some(witness) = state.ring.witness() {
        put_varint(out, u64::from(witness.0));
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let ring = Ring::clone(&state.ring).with_witness(NodeId(reader.varint_u32()?));
    state.ring = Arc::new(ring.map_err(|error| reader.corrupt(error.to_string()))?);
    Ok(())
}
