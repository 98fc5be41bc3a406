//! Lets a load end while a region is down, or half of an even number of replicas.
//!
//! ```text
//!  136 restore opened in an outage   restore 16
//! ```
//!
//! Half of a region's replicas intersect every quorum there, and the other half cannot acknowledge a quorum write. A
//! region that is down stays pending as a whole, so it serves no reads of new tables until it has loaded them. If it is
//! only cut off, it keeps writing to the tables that a rewind replaces or an undo fills, so these need the operator's
//! consent.

use std::collections::BTreeSet;

use trefoil_model::{KeyspaceId, NodeId, TableId};
use uuid::Uuid;

use super::Kind;
use crate::metadata::{Applied, ClusterState, Reason, Refusal, Verdict};
use crate::ring::Replica;

/// The kind of [`crate::metadata::Entry::RestoreOpenedInOutage`].
pub(in crate::metadata) const KIND: u8 = 136;

/// The nodes that are down, and how far one load may do without them.
#[derive(Debug, Clone, Default)]
pub struct Outage {
    down: BTreeSet<NodeId>,
    /// The regions in which the load may lack a quorum.
    dispensable: BTreeSet<String>,
}

impl Outage {
    /// The outage as it affects the load `id`. `chosen` lists the regions that the operator has chosen, if any.
    pub fn of(state: &ClusterState, id: Uuid, chosen: &[String], is_alive: impl Fn(NodeId) -> bool) -> Outage {
        let needs_consent = matches!(state.loads.kind(id), Some(Kind::Rewind | Kind::Undo));
        let is_dispensable = |name: &String| !needs_consent || (!chosen.is_empty() && !chosen.contains(name));
        Outage {
            down: state.ring.nodes().map(|node| node.id).filter(|node| !is_alive(*node)).collect(),
            dispensable: state.ring.region_names().map(str::to_owned).filter(is_dispensable).collect(),
        }
    }

    /// The nodes that are down.
    pub fn down(&self) -> &BTreeSet<NodeId> {
        &self.down
    }

    /// The `absent` nodes without which the load of these `tables` cannot end.
    pub fn needed(
        &self,
        state: &ClusterState,
        tables: &BTreeSet<TableId>,
        absent: &BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        let for_quorums = state.needed_for_quorum(tables, absent);
        if for_quorums.is_empty() {
            return for_quorums;
        }

        let keyspaces: BTreeSet<KeyspaceId> =
            tables.iter().filter_map(|id| Some(state.schema().table(*id)?.keyspace)).collect();
        let mut needed = BTreeSet::new();
        for keyspace in keyspaces.into_iter().filter_map(|id| state.schema().keyspace(id)) {
            for vnode in state.ring.vnodes() {
                needed.extend(self.needed_among(state, &state.ring.replicas_of(keyspace, vnode).nodes, absent));
            }
        }
        needed
    }

    /// Like `needed`, for the replicas of one vnode. At least one region must have the data.
    fn needed_among(&self, state: &ClusterState, replicas: &[Replica], absent: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let is_gone = |node: &NodeId| !state.ring.is_member(*node);
        let mut needed = Vec::new();
        let mut excused = Vec::new();
        let mut has_copy = false;
        for region in replicas.chunk_by(|one, next| one.region == next.region) {
            let nodes = region.iter().map(|replica| replica.node);
            let missing: Vec<NodeId> = nodes.filter(|node| absent.contains(node) || is_gone(node)).collect();
            let dead = missing.iter().filter(|node| self.down.contains(node) || is_gone(node)).count();
            let name = missing.first().and_then(|node| state.ring.node(*node)).map(|node| &node.zone.region);

            if 2 * missing.len() < region.len() || (2 * missing.len() == region.len() && dead == missing.len()) {
                has_copy = true;
            } else if 2 * dead > region.len() && name.is_some_and(|name| self.dispensable.contains(name)) {
                excused.extend(missing);
            } else {
                needed.extend(missing);
            }
        }

        if !has_copy {
            needed.append(&mut excused);
        }
        needed
    }
}

/// Opens the tables of a restore. The proposer has checked that the pending nodes are down, and that it has consent.
pub(in crate::metadata) fn open(state: &mut ClusterState, restore: Uuid) -> Verdict {
    let Some(load) = state.loads.get(restore).filter(|load| !load.is_open()) else { return Ok(Applied::AlreadySo) };
    let progress = load.progress_among(state.ring.data_nodes().map(|node| node.id).collect());

    let dispensable = state.ring.region_names().map(str::to_owned).collect();
    let outage = Outage { down: progress.pending.clone(), dispensable };
    if !outage.needed(state, &progress.tables, &progress.pending).is_empty() {
        return Err(Refusal::new(Reason::InUse, format!("restore {restore}"), "too few nodes have loaded its tables"));
    }

    state.loads.open(restore, Kind::Restore, progress);
    Ok(Applied::Changed)
}
