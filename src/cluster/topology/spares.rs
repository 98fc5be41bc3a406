//! Decides when a spare replaces a silent node. This is the only case in which liveness moves data.
//!
//! A node is *due* if it does not answer the driver, and most voters have not heard it for
//! [`Limits::replace_after_ms`]. It is replaced only if that loses no data that a rebuild could otherwise keep:
//!
//! - each of its vnodes has another replica in its region, and all other replicas answer and are intact;
//! - no other replacement and no restore is unfinished, and no move that it undoes holds a last copy;
//! - a spare in its zone answers, and is not parked.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{ClusterState, Entry, TopologyChange, apply};
use trefoil_meta::ring::{Node, NodeState, Phase};
use trefoil_model::{Keyspace, NodeId};

use super::last_copies::LastCopies;
use super::{Limits, Observations, Wait, Waiting};

/// The replacement to propose, if a node is due; or why none of those that are due can be replaced. `keyspaces` has one
/// keyspace for each distinct replication.
pub(super) fn replacement(
    state: &ClusterState,
    keyspaces: &[&Keyspace],
    observations: &Observations,
    limits: &Limits,
) -> Result<Option<TopologyChange>, Vec<Waiting>> {
    let ring = state.ring();
    let is_due = |node: &&Node| {
        let is_silent = is_silent_for(state, observations, node.id, limits.replace_after_ms);
        let is_needed = || node.state != NodeState::Leaving || ring.vnodes().any(|vnode| ring.owns(node.id, vnode));
        limits.replace_after_ms > 0 && is_silent && is_needed()
    };

    let mut waiting = Vec::new();
    for node in ring.data_nodes().filter(is_due) {
        match replace(state, keyspaces, observations, node) {
            Ok(change) => return Ok(Some(change)),
            Err(reason) => waiting.push(Waiting { node: node.id, reason }),
        }
    }
    if waiting.is_empty() { Ok(None) } else { Err(waiting) }
}

/// Whether `node` does not answer, and most voters have not heard it for `duration_ms`.
pub(super) fn is_silent_for(state: &ClusterState, observations: &Observations, node: NodeId, duration_ms: u64) -> bool {
    let voters = state.voters();
    let silences = voters.iter().filter_map(|voter| observations.get(voter)?.silent_ms.get(&node));
    2 * silences.filter(|ms| **ms >= duration_ms).count() > voters.len() && !observations.contains_key(&node)
}

fn replace(
    state: &ClusterState,
    keyspaces: &[&Keyspace],
    observations: &Observations,
    dead: &Node,
) -> Result<TopologyChange, Wait> {
    let ring = state.ring();
    let partners = partners(state, keyspaces, dead.id)?;
    let is_available = |spare: &&Node| {
        spare.zone == dead.zone && observations.contains_key(&spare.id) && !state.sizing().parked().contains(&spare.id)
    };
    let size = state.sizing().regions().get(&dead.zone.region);
    let is_unwanted = |spare: &&Node| size.is_some_and(|size| !size.permits(spare));
    let spare = ring.spares().filter(is_available).min_by_key(is_unwanted).ok_or(Wait::Spare)?.id;

    // An older observation could predate a loss or an inheritance.
    let is_intact =
        |node: &NodeId| observations.get(node).is_some_and(|it| it.withdrawn == 0 && it.epoch >= state.epoch());
    // A spare that dies while it rebuilds is replaced in turn.
    let is_alone = state.topology().heirs().all(|(_, heir, _)| heir == dead.id);

    let change = TopologyChange::Remove { node: dead.id, spare: Some(spare) };
    let is_accepted = || {
        let entry = Entry::Topology(change.clone());
        let alive = observations.keys().copied().collect();
        apply(state, state.epoch(), &entry).1.is_ok()
            && LastCopies::discarded_by(state, &entry, &alive, observations).is_none()
    };
    if is_alone && partners.iter().all(is_intact) && is_accepted() { Ok(change) } else { Err(Wait::Safety) }
}

/// The replicas from which an heir of `dead` would rebuild. Its moving vnodes would first return to Pending.
fn partners(state: &ClusterState, keyspaces: &[&Keyspace], dead: NodeId) -> Result<BTreeSet<NodeId>, Wait> {
    let ring = state.ring();
    let mut partners = BTreeSet::new();
    for (keyspace, vnode) in keyspaces.iter().flat_map(|keyspace| ring.vnodes().map(move |vnode| (keyspace, vnode))) {
        let replicas = match ring.phase(vnode) {
            Phase::Done => ring.new_replicas_of(keyspace, vnode),
            _ => ring.old_replicas_of(keyspace, vnode),
        };
        let Some(own) = replicas.nodes.iter().find(|replica| replica.node == dead) else { continue };
        if replicas.count_in(own.region) == 1 {
            return Err(Wait::SoleCopy);
        }
        partners.extend(replicas.nodes.iter().map(|replica| replica.node).filter(|node| *node != dead));
    }
    Ok(partners)
}
