//! Decides where a table needs its *origin*: what a restore, rewind or undo loaded into it, which is in no log.
//!
//! A replica's copy is *loaded* if the metadata from before its snapshot shows that the node had finished the load.
//!
//! ```text
//!   the copies of a vnode   are read               the origin
//!   all loaded              as usual               is not read
//!   some loaded             all of them            is not read
//!   none loaded             as usual               is merged with them
//! ```
//!
//! A loaded copy may have purged a tombstone together with the loaded row, which the origin would bring back. A copy
//! that is not loaded has purged nothing since the load began, and with its log has every tombstone that a loaded one
//! has purged. Nodes ensure this for their parts from cluster level 3; with an older part, no origin is followed.
//!
//! **Invariant:** an origin is never merged with a loaded copy.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_meta::metadata::{ClusterState, Epoch, Level};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, KeyspaceId, NodeId, TableId, TokenRange};
use uuid::Uuid;

use super::copies::clipped;
use crate::objects::Coverage;
use crate::objects::formats::origin::running_loads;

/// The loads that the parts and logs of a backup record, and what follows from them.
#[derive(Debug, Clone, Default)]
pub struct Loads {
    loads: BTreeMap<Uuid, Load>,
    parts: BTreeMap<NodeId, PartState>,
    /// The origins that are needed.
    pub origins: Vec<NeededOrigin>,
    /// The tables that need origins, and are complete with them.
    pub recoverable: BTreeSet<TableId>,
}

/// A load whose data the backup lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NeededOrigin {
    /// The load.
    pub restore: Uuid,
    /// The load's plan.
    pub plan: Bytes,
    /// The tokens of each table for which it is read, ascending.
    pub tables: BTreeMap<TableId, Vec<TokenRange>>,
}

#[derive(Debug, Clone)]
struct Load {
    /// The newest known metadata in which it was running. The next two fields are from there.
    epoch: Epoch,
    plan: Bytes,
    /// A cancelled undo has loaded an unknown part of its origin.
    is_cancelled: bool,
    tables: BTreeMap<KeyspaceId, BTreeSet<TableId>>,
}

/// The metadata from before a snapshot.
#[derive(Debug, Clone)]
struct PartState {
    epoch: Epoch,
    level: Level,
    /// The running loads, each with whether the node had finished it.
    running: BTreeMap<Uuid, bool>,
}

impl Loads {
    /// Collects the loads in `state`, which the part of `node` records.
    pub(super) fn of_part(node: NodeId, state: &ClusterState) -> Loads {
        let running =
            running_loads(state).map(|(restore, ..)| (restore, state.loads().has_loaded(restore, node))).collect_map();
        let part = PartState { epoch: state.epoch(), level: state.level(), running };
        let mut loads = Loads { parts: BTreeMap::from([(node, part)]), ..Loads::default() };
        loads.observe(state);
        loads
    }

    /// Adds the loads that are running in `state`.
    pub(super) fn observe(&mut self, state: &ClusterState) {
        for (restore, plan, ids) in running_loads(state) {
            let mut tables: BTreeMap<KeyspaceId, BTreeSet<TableId>> = BTreeMap::new();
            for table in ids.iter().filter_map(|id| state.schema().table(*id)) {
                tables.entry(table.keyspace).or_default().insert(table.id);
            }
            // A slice would keep the whole state in memory.
            let plan = Bytes::copy_from_slice(plan);
            let is_cancelled = state.loads().is_undo_cancelled(restore);
            self.add(restore, Load { epoch: state.epoch(), plan, is_cancelled, tables });
        }
    }

    /// Adds the records of another part and log.
    pub(super) fn merge(&mut self, other: Loads) {
        self.parts.extend(other.parts);
        for (restore, load) in other.loads {
            self.add(restore, load);
        }
    }

    fn add(&mut self, restore: Uuid, mut load: Load) {
        if let Some(mut other) = self.loads.remove(&restore) {
            if other.epoch > load.epoch {
                std::mem::swap(&mut load, &mut other);
            }
            for (keyspace, tables) in other.tables {
                load.tables.entry(keyspace).or_default().extend(tables);
            }
        }
        self.loads.insert(restore, load);
    }

    /// Whether every part says exactly which loads its files hold.
    pub(super) fn are_tracked(&self) -> bool {
        !self.parts.is_empty() && self.parts.values().all(|part| part.level >= Level::THREE)
    }

    /// Whether the copy of `node` is loaded; `None` if it has no part.
    fn is_loaded(&self, node: NodeId, restore: Uuid, load: &Load) -> Option<bool> {
        let part = self.parts.get(&node)?;
        Some(part.running.get(&restore).copied().unwrap_or(part.epoch > load.epoch))
    }

    /// Whether only some of these nodes' copies of a keyspace are loaded. Mutation IDs do not show that.
    pub(super) fn differ(&self, keyspace: KeyspaceId, nodes: &[NodeId]) -> bool {
        self.loads.iter().filter(|(_, load)| load.tables.contains_key(&keyspace)).any(|(restore, load)| {
            let has = |wanted: bool| nodes.iter().any(|node| self.is_loaded(*node, *restore, load) == Some(wanted));
            has(true) && has(false) && self.are_tracked()
        })
    }

    /// Finds the needed origins, given the metadata at the point in time. Returns the tables that the backup and its
    /// logs do not hold by themselves.
    pub(super) fn settle(&mut self, state: &ClusterState, coverage: &Coverage) -> BTreeSet<TableId> {
        let mut origins = Vec::new();
        let mut lacking = BTreeSet::<TableId>::new();
        let mut lost = BTreeSet::<TableId>::new();
        for (restore, load) in &self.loads {
            let mut tables: BTreeMap<TableId, Vec<TokenRange>> = BTreeMap::new();
            for (keyspace, ids) in &load.tables {
                let Some(keyspace) = state.schema().keyspace(*keyspace) else { continue };
                let tokens = self.unloaded_tokens((*restore, load), keyspace, state, coverage);
                if !tokens.is_empty() {
                    tables.extend(ids.iter().map(|id| (*id, tokens.clone())));
                }
            }

            lacking.extend(tables.keys().copied());
            if load.is_cancelled {
                lost.extend(tables.into_keys());
            } else if !tables.is_empty() {
                origins.push(NeededOrigin { restore: *restore, plan: load.plan.clone(), tables });
            }
        }

        (self.origins, self.recoverable) = (origins, &lacking - &lost);
        lacking
    }

    /// The tokens of the vnodes that have copies, but no loaded one. After a cancelled undo, one copy that is not loaded
    /// counts: each node has stopped at another point, so no copy stands for the others.
    fn unloaded_tokens(
        &self,
        (restore, load): (Uuid, &Load),
        keyspace: &Keyspace,
        state: &ClusterState,
        coverage: &Coverage,
    ) -> Vec<TokenRange> {
        let mut tokens: Vec<TokenRange> = Vec::new();
        for vnode in state.ring().vnodes() {
            let copies = coverage.replicas(state, keyspace, vnode).into_iter().filter(|(_, is_copy)| *is_copy);
            let loaded = copies.filter_map(|(node, _)| self.is_loaded(node, restore, load));
            let is_loaded = if load.is_cancelled { loaded.min() } else { loaded.max() };
            if is_loaded != Some(false) {
                continue;
            }

            let next = state.ring().vnode_bits().range(vnode);
            match tokens.last_mut() {
                Some(last) if last.up_to == next.after => last.up_to = next.up_to,
                _ => tokens.push(next),
            }
        }
        tokens
    }
}

/// The tokens that lie in both lists of ascending ranges.
pub fn overlap(one: &[TokenRange], other: &[TokenRange]) -> Vec<TokenRange> {
    one.iter().flat_map(|range| clipped(other, *range)).collect()
}
