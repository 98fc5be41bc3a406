//! Decides from the sources' statuses which vnodes can be copied, from which node, and in which batches.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::{Replicas, Ring};
use trefoil_model::{NodeId, Stamp, TableId, Vnode};
use trefoil_storage::received::reported_state::ReportedState;

use super::Limits;
use super::error::ReplyError;
use super::message::{Scope, Status};
use crate::repair::{Demand, Found, Setback, Sources};

/// The answer of each node that was asked.
pub(super) type Statuses = BTreeMap<NodeId, Result<Status, ReplyError>>;

/// Why this node lacks a vnode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// A plan moves the vnode to this node.
    Learner,
    /// The vnode belonged to a dead node.
    Heir,
    /// This node has lost data of the vnode.
    Replica,
}

/// A vnode that has enough sources.
pub(super) struct Ready {
    pub(super) vnode: Vnode,
    pub(super) role: Role,
    pub(super) replicas: Replicas,
    /// The intact sources with their incarnations, best first.
    pub(super) sources: Vec<(NodeId, u64)>,
    /// The IDs to adopt besides those of the source whose blocks are copied.
    pub(super) reported: ReportedState,
    pub(super) purged: Stamp,
    pub(super) known_through: Stamp,
    /// The closed timestamp that this node must reach first.
    pub(super) closed: Stamp,
    /// Whether each source has the data of all of `told`, except for ties.
    pub(super) is_equalized: bool,
    /// Whether the sources kept different values under one timestamp. Only a source with all of `told` has the winners.
    pub(super) has_ties: bool,
    /// Whether equalizing the sources has failed.
    pub(super) has_failed: bool,
    bytes: u64,
}

impl Ready {
    /// The versions under which the source `node` reads or writes a table in this vnode.
    pub(super) fn scope(&self, state: &ClusterState, table: TableId, node: NodeId) -> Scope {
        let incarnation = self.sources.iter().find(|(source, _)| *source == node).map_or(0, |(_, run)| *run);
        let placement = self.replicas.placement;
        let suspensions = state.suspensions().suspension_count(table);
        Scope { table, vnode: self.vnode, placement, incarnation, suspensions }
    }

    /// Whether both have the same placement version, and the same incarnations of the same sources.
    pub(super) fn has_sources_of(&self, other: &Ready) -> bool {
        self.replicas.placement == other.replicas.placement
            && self.sources.len() == other.sources.len()
            && self.sources.iter().all(|source| other.sources.contains(source))
    }
}

/// The statuses of an attempt, and the order in which sources are preferred.
pub(super) struct Survey {
    own: NodeId,
    statuses: Statuses,
    ranked: Vec<NodeId>,
}

impl Survey {
    /// Ranks the sources: those in this node's zone first, then those in its region, then those with the most
    /// mutations.
    pub(super) fn new(own: NodeId, ring: &Ring, statuses: Statuses) -> Survey {
        let zone = |node: NodeId| ring.node(node).map(|node| &node.zone);
        let rank = |node: &NodeId| {
            let held = statuses.get(node).into_iter().flatten().flat_map(|status| status.vnodes.values());
            let ids = held
                .flat_map(|held| &held.reported)
                .fold(0, |sum, reported| reported.set().count().saturating_add(sum));
            (zone(*node) != zone(own), ring.region_of(*node) != ring.region_of(own), Reverse(ids))
        };

        let mut ranked: Vec<NodeId> = statuses.keys().copied().collect();
        // Among equals, different receivers choose different sources.
        let first = own.0 as usize % ranked.len().max(1);
        ranked.rotate_left(first);
        ranked.sort_by_cached_key(rank);
        Survey { own, statuses, ranked }
    }

    /// Decides whether a vnode has enough sources to be copied. `reconciled` is this node's reconciled watermark of the
    /// vnode.
    pub(super) fn judge(
        &self,
        replicas: Replicas,
        role: Role,
        demand: Demand,
        reconciled: Stamp,
    ) -> Result<Ready, Setback> {
        let vnode = replicas.vnode;
        let others = replicas.nodes.iter().map(|replica| replica.node).filter(|node| *node != self.own);
        let found: Vec<_> =
            others.map(|node| (node, self.found(node, vnode).map_err(|error| error.to_string()))).collect();

        let sources = match role {
            Role::Learner => Sources::at_least(1, &replicas, reconciled, found)
                .map(|(sources, _)| Sources { reported: ReportedState::default(), purged: Stamp::default(), ..sources })
                .map_err(|obstacle| Setback::Error(obstacle.to_string())),
            Role::Heir if found.is_empty() => match demand {
                Demand::WhatIsLeft => Ok(Sources::none(reconciled)),
                Demand::Quorum => Err(Setback::NoReplica),
            },
            Role::Heir | Role::Replica => {
                Sources::to_rebuild(&replicas, demand, reconciled, found).map_err(Setback::Sources)
            }
        };
        let Sources { nodes, reported, known_through, purged } = sources?;

        let intact = self.ranked.iter().filter(|node| nodes.contains(node));
        let statuses: Vec<_> = intact.filter_map(|node| Some((*node, self.status(*node).ok()?))).collect();
        // No replica's reconciled watermark exceeds the closed timestamp of any source. A replica that has lost data
        // has kept its own.
        let closed = statuses.iter().map(|(_, status)| status.closed).min().filter(|_| role != Role::Replica);
        let bytes = statuses.iter().filter_map(|(_, status)| status.vnodes.get(&vnode)).map(|held| held.bytes).max();

        Ok(Ready {
            vnode,
            role,
            replicas,
            sources: statuses.iter().map(|(node, status)| (*node, status.incarnation)).collect(),
            reported,
            purged,
            known_through,
            closed: closed.unwrap_or_default(),
            is_equalized: role == Role::Learner || nodes.len() < 2,
            has_ties: false,
            has_failed: false,
            bytes: bytes.unwrap_or(0),
        })
    }

    fn status(&self, node: NodeId) -> Result<&Status, ReplyError> {
        self.statuses.get(&node).ok_or(ReplyError::NotAsked)?.as_ref().map_err(ReplyError::clone)
    }

    fn found(&self, node: NodeId, vnode: Vnode) -> Result<Found, ReplyError> {
        let held = self.status(node)?.vnodes.get(&vnode).ok_or(ReplyError::VnodeOmitted)?.clone();
        let reconciled = held.reconciled;
        let purged = held.purged;
        Ok(Found { placement: held.placement, reported: held.reported, known_through: reconciled, reconciled, purged })
    }
}

/// Vnodes that are copied from one source, and committed together.
pub(super) struct Batch {
    /// The source and its incarnation. `None` for vnodes that start empty.
    pub(super) source: Option<(NodeId, u64)>,
    pub(super) is_learner: bool,
    pub(super) vnodes: Vec<Ready>,
    /// The approximate size of the vnodes, in bytes.
    pub(super) bytes: u64,
}

impl Batch {
    /// Takes the first vnode of `queue`, and as many with the same best source as fit into `limits`.
    pub(super) fn take(queue: &mut BTreeMap<Vnode, Ready>, limits: &Limits) -> Option<Batch> {
        let kind = |ready: &Ready| (ready.sources.first().copied(), ready.role == Role::Learner);
        let (source, is_learner) = kind(queue.values().next()?);

        let mut chosen = Vec::new();
        let mut bytes = 0_u64;
        for ready in queue.values().filter(|ready| kind(ready) == (source, is_learner)) {
            let total = bytes.saturating_add(ready.bytes);
            if !chosen.is_empty() && (chosen.len() >= limits.batch_vnodes || total > limits.batch_bytes) {
                break;
            }
            chosen.push(ready.vnode);
            bytes = total;
        }

        let vnodes = chosen.iter().filter_map(|vnode| queue.remove(vnode)).collect();
        Some(Batch { source, is_learner, vnodes, bytes })
    }

    pub(super) fn numbers(&self) -> BTreeSet<Vnode> {
        self.vnodes.iter().map(|ready| ready.vnode).collect()
    }
}
