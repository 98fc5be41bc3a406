//! The terms of one audit, which the driver chooses and every replica follows: the vnodes and tables, their versions,
//! one time for expiry, and one purge bound per vnode.

use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::cold::ColdSort;
use trefoil_model::{
    KeyspaceId, NodeId, Stamp, Table, TableId, Timestamp, TokenRange, Vnode, fingerprint, wire_struct,
};
use trefoil_storage::received::Slice;

use super::wire::{Body, Hash, Runs, Vnodes};
use crate::coordinator::Unseen;
use crate::repair::outcome::{AUDIT_UNITS_MAX, AuditTask, Finding, Unproven};

/// One table in one vnode, as an index into the plan: all vnodes of the first table, then of the second, and so on.
pub(super) type Unit = u32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    /// The epoch of the driver's metadata. A replica waits until it has applied that epoch.
    pub(super) epoch: Epoch,
    pub(super) keyspace: KeyspaceId,
    pub(super) vnodes: Vnodes,
    /// The placement version of each vnode.
    pub(super) placements: Runs<u64>,
    /// For each vnode, a reconciled watermark from before the audit.
    pub(super) reconciled: Runs<Stamp>,
    /// The tables, each with its [`table_version`].
    pub(super) tables: Vec<(TableId, Hash)>,
    pub(super) now_s: i64,
    pub(super) heal: bool,
}

wire_struct!(Plan { epoch, keyspace, vnodes, placements, reconciled, tables, now_s, heal });

/// How one unit is read and compared.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scope {
    pub(super) table: TableId,
    pub(super) slice: Slice,
    pub(super) tokens: TokenRange,
    pub(super) reconciled: Stamp,
    /// The expired values and purgeable tombstones that the hashes leave out.
    pub(super) unseen: Unseen,
    /// Whether the purge gate is closed. All tombstones count then, and nothing is healed.
    pub(super) is_gated: bool,
}

impl Scope {
    /// The bound below which this watermark lets tombstones be purged. In a table that purges by deletion time, no
    /// write timestamp is below it: the age of live data is unknown there.
    pub(super) fn purge_limit(&self, state: &ClusterState, watermark: Stamp) -> Option<Timestamp> {
        state.schema().table(self.table).filter(|_| watermark.0 > 0).map(|table| state.digest_bound(table, watermark))
    }
}

impl Plan {
    pub(super) fn units(&self) -> usize {
        self.tables.len() * self.vnodes.0.len()
    }

    /// The index of a unit's table.
    pub(super) fn table_index(&self, unit: Unit) -> usize {
        unit as usize / self.vnodes.0.len()
    }

    /// The table and the vnode of a unit, which must be in the plan.
    pub(super) fn locate(&self, unit: Unit) -> (TableId, Vnode) {
        (self.tables[self.table_index(unit)].0, self.vnodes.0[unit as usize % self.vnodes.0.len()])
    }

    /// Whether a plan from another node is consistent and fits this cluster.
    pub(super) fn is_valid(&self, state: &ClusterState) -> bool {
        let vnodes = &self.vnodes.0;
        (1..=AUDIT_UNITS_MAX).contains(&self.units())
            && [self.placements.0.len(), self.reconciled.0.len()] == [vnodes.len(); 2]
            && vnodes.last() < Some(&Vnode(state.ring().vnode_bits().count()))
    }

    /// The scope of a unit, unless `state` has changed in a way that voids its result. The unit must be in the plan.
    pub(super) fn scope(&self, state: &ClusterState, unit: Unit) -> Result<Scope, Unproven> {
        let at = unit as usize % self.vnodes.0.len();
        let (id, version) = self.tables[self.table_index(unit)];
        let vnode = self.vnodes.0[at];
        let reconciled = self.reconciled.0[at];

        let table = auditable(state, self.keyspace, id)?;
        if table_version(state, table) != version {
            return Err(Unproven::Altered);
        }
        if state.ring().placement(vnode) != self.placements.0[at] {
            return Err(Unproven::PlacementChanged);
        }

        let gate = state.purge_gate(id);
        let mut scope = Scope {
            table: id,
            slice: (self.keyspace, vnode),
            tokens: state.ring().vnode_bits().range(vnode),
            reconciled,
            unseen: Unseen { now_s: self.now_s, below: None },
            is_gated: gate.0 > 0 && reconciled <= gate,
        };
        scope.unseen.below = scope.purge_limit(state, reconciled).filter(|_| !scope.is_gated);
        Ok(scope)
    }
}

/// The table, if it exists and all its replicas have loaded it.
fn auditable(state: &ClusterState, keyspace: KeyspaceId, id: TableId) -> Result<&Table, Unproven> {
    let table = state.schema().table(id).filter(|table| table.keyspace == keyspace).ok_or(Unproven::Dropped)?;
    if !state.loads().is_settled(id) {
        return Err(Unproven::Restoring);
    }
    Ok(table)
}

/// A hash that changes with the table's definition, its suspension count and its purge gate. Data moves only between
/// nodes that agree on it, so backdated data never reaches a node that still purges.
fn table_version(state: &ClusterState, table: &Table) -> Hash {
    Hash(fingerprint(
        &(table.version, (state.suspensions().suspension_count(table.id), state.purge_gate(table.id))).encode(),
    ) as u64)
}

/// The plan for the part of a task that can be audited, its replicas, and a finding for every table and vnode: first
/// the plan's units, then the rest with the reason.
pub(super) fn plan(state: &ClusterState, task: &AuditTask, wall: Stamp) -> (Plan, Vec<NodeId>, Vec<Finding>) {
    let ring = state.ring();
    let mut vnodes = task.vnodes.clone();
    let mut tables = task.tables.clone();
    vnodes.sort_unstable();
    vnodes.dedup();
    tables.sort_unstable();
    tables.dedup();

    let exists = |vnode: Vnode| vnode.0 < ring.vnode_bits().count();
    let is_requested =
        |region| task.regions.is_empty() || task.regions.iter().any(|it| ring.region(it) == Some(region));
    let replicas_of = |vnode: Vnode| {
        let replicas = state
            .schema()
            .keyspace(task.keyspace)
            .filter(|_| exists(vnode))
            .map(|it| state.compared_replicas(it, vnode));
        let replicas = replicas.iter().flat_map(|replicas| &replicas.nodes).filter(|it| is_requested(it.region));
        let mut nodes: Vec<NodeId> = replicas.map(|replica| replica.node).collect();
        nodes.sort_unstable();
        nodes
    };
    let replicas = vnodes.first().map(|vnode| replicas_of(*vnode)).unwrap_or_default();

    let invalid = if vnodes.len() * tables.len() > AUDIT_UNITS_MAX {
        Some(format!("one audit covers at most {AUDIT_UNITS_MAX} pairs of a vnode and a table"))
    } else {
        replicas.is_empty().then(|| "the keyspace has no replicas in the requested regions".to_owned())
    };

    let placed: Vec<bool> = vnodes.iter().map(|vnode| replicas_of(*vnode) == replicas).collect();
    let placement = |vnode: Vnode| if exists(vnode) { ring.placement(vnode) } else { 0 };

    let mut findings = Vec::new();
    let mut versions = Vec::new();
    for table in tables {
        let found = auditable(state, task.keyspace, table);
        let found = found.and_then(|found| invalid.clone().map_or(Ok(found), |reason| Err(Unproven::Invalid(reason))));
        versions.extend(found.as_ref().ok().map(|found| (table, table_version(state, found))));
        findings.extend(vnodes.iter().zip(&placed).map(|(vnode, is_placed)| Finding {
            table,
            vnode: *vnode,
            placement: placement(*vnode),
            partitions: 0,
            compared: 0,
            differing: 0,
            differing_partitions: 0,
            healed: 0,
            unproven: found.clone().err().or((!is_placed).then_some(Unproven::PlacementChanged)),
        }));
    }

    findings.cold_sort_by_key(|finding| finding.unproven.is_some());
    let vnodes: Vec<Vnode> = vnodes.into_iter().zip(placed).filter_map(|(vnode, is)| is.then_some(vnode)).collect();
    let plan = Plan {
        epoch: state.epoch(),
        keyspace: task.keyspace,
        placements: Runs(vnodes.iter().map(|vnode| placement(*vnode)).collect()),
        reconciled: Runs(vec![Stamp::default(); vnodes.len()]),
        vnodes: Vnodes(vnodes),
        tables: versions,
        now_s: wall.seconds(),
        heal: task.heal,
    };
    (plan, replicas, findings)
}
