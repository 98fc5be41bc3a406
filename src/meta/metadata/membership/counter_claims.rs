//! The claims with which nodes of version 0.1.2 continue their counter shards after a clean stop. Level 5.
//!
//! Later versions never claim, because a rollback of a voter's disk can take a claim back. They still apply the claims
//! of older nodes, so that all nodes have the same state, until level 6 forgets them.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{NodeId, Result};

use crate::metadata::{Applied, ClusterState, Entry, Level, Reason, Refusal, Verdict};

/// The kind of [`Entry::CountersClaimed`].
pub(in crate::metadata) const KIND: u8 = 224;

/// The incarnation of each member's last claim.
pub(in crate::metadata) type Claims = BTreeMap<NodeId, u64>;

/// Lets the node's incarnation `started` claim the counter shards that its incarnation `stopped` left.
pub(in crate::metadata) fn claim(state: &mut ClusterState, node: NodeId, (stopped, started): (u64, u64)) -> Verdict {
    let refuse = |reason, explanation| Err(Refusal::new(reason, format!("counters of node {}", node.0), explanation));
    let last = state.counter_claims.get(&node).copied().unwrap_or(0);
    if !state.ring.is_member(node) {
        return refuse(Reason::UnknownNode, "it is not a member of the cluster");
    }
    if last == started && stopped < started {
        return Ok(Applied::AlreadySo);
    }
    if last > stopped || started <= stopped {
        return refuse(Reason::InUse, "a later run has continued them, so this data directory is an older copy");
    }

    let ClusterState { counter_claims, ring, .. } = state;
    let claims = Arc::make_mut(counter_claims);
    claims.retain(|other, _| ring.is_member(*other));
    claims.insert(node, started);
    Ok(Applied::Changed)
}

/// Forgets the claims when the level reaches 6. That also reunites nodes whose states differ only in claims.
pub(in crate::metadata) fn forget_obsolete(state: &mut ClusterState) {
    if state.level >= Level::SIX {
        state.counter_claims = Arc::default();
    }
}

pub(in crate::metadata) fn put_entry(out: &mut Vec<u8>, node: NodeId, runs: (u64, u64)) {
    out.push(KIND);
    (node, runs).put(out);
}

pub(in crate::metadata) fn read_entry(reader: &mut Reader) -> Result<Entry> {
    let (node, (stopped, started)) = Wire::read(reader)?;
    Ok(Entry::CountersClaimed { node, stopped, started })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if !state.counter_claims.is_empty() {
        Claims::put(&state.counter_claims, out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    if state.level < Level::FIVE {
        return Err(reader.corrupt("claims of counters need cluster level 5").into());
    }
    state.counter_claims = Arc::new(Claims::read(reader)?);
    Ok(())
}
