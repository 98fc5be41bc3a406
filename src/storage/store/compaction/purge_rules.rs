//! The watermarks and gates that decide whether tombstones may be purged. `horizon.rs` explains how they combine.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use trefoil_model::{InternalTable, KeyspaceId, PurgeBy, Result, Stamp, TableId, Vnode};

use crate::commitlog::CommitLog;
use crate::store::Store;
use crate::store::integrity::quarantine::Quarantines;
use crate::store::manifest::Manifest;
use crate::store::manifest::change::Change;
use crate::store::tables::memory::Memory;

/// Keeps the purge watermarks and gates, and holds the handles from which a compaction's purge limits are computed.
pub struct PurgeRules<'a> {
    pub(super) memory: &'a Memory,
    pub(super) log: &'a Mutex<CommitLog>,
    manifest: &'a Mutex<Manifest>,
    pub(super) quarantines: Quarantines<'a>,
}

impl Store {
    /// Borrows the store as a [`PurgeRules`].
    pub fn purge_rules(&self) -> PurgeRules<'_> {
        PurgeRules { memory: &self.memory, log: &self.log, manifest: &self.manifest, quarantines: self.quarantines() }
    }
}

impl PurgeRules<'_> {
    /// Raises the purge watermarks of keyspace vnodes: the times up to which all replicas have held everything for long
    /// enough. Tombstones that are older than that by more than their table's lateness may be purged. A watermark never
    /// decreases, and is durable when this returns.
    pub fn raise_purged_through(&self, raised: &[(KeyspaceId, Vnode, Stamp)]) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let known = &manifest.state().purged_through;
        let higher = |(keyspace, vnode, stamp): &&(KeyspaceId, Vnode, Stamp)| {
            known.get(&(*keyspace, *vnode)).is_none_or(|known| known < stamp)
        };
        let changes: Vec<_> = raised
            .iter()
            .filter(higher)
            .map(|(keyspace, vnode, stamp)| Change::PurgedThrough(*keyspace, *vnode, *stamp))
            .collect();

        if changes.is_empty() { Ok(()) } else { manifest.commit(changes) }
    }

    /// Sets each table's purge gate: its tombstones are purged only in vnodes whose purge watermark is above that.
    /// After this returns, no compaction that purged under another gate can take effect.
    ///
    /// Gates are not stored. Set them after opening the store, before anything is compacted.
    pub fn set_purge_gates(&self, gate_of: impl Fn(TableId) -> Stamp) {
        let _manifest = self.manifest.lock();
        for (id, table) in self.memory.tables.load().iter() {
            table.set_purge_gate(gate_of(*id));
        }
    }

    /// Sets each table's purge gate, like [`PurgeRules::set_purge_gates`], and what its tombstones are purged by.
    /// Neither is stored. Call it before `TableLifecycle::set_tables`, so that no new lateness is used under an old
    /// gate, and after it for new tables.
    pub fn set_purge_rules(&self, rule_of: impl Fn(TableId) -> (Stamp, PurgeBy)) {
        let _manifest = self.manifest.lock();
        for (id, table) in self.memory.tables.load().iter() {
            let (gate, purge_by) = rule_of(*id);
            table.set_purge_gate(gate);
            table.set_purge_by(purge_by);
        }
    }

    /// The purge watermarks of a keyspace's vnodes; see [`PurgeRules::raise_purged_through`]. Vnodes that await a
    /// rebuild are omitted, because nothing of them may be purged.
    pub(super) fn purged_through(&self, keyspace: KeyspaceId) -> BTreeMap<Vnode, Stamp> {
        let manifest = self.manifest.lock();
        let withdrawn = &manifest.state().withdrawn;
        let all = manifest.state().purged_through.range((keyspace, Vnode(0))..=(keyspace, Vnode(u32::MAX)));
        all.filter(|(slice, _)| !withdrawn.contains_key(slice)).map(|((_, vnode), stamp)| (*vnode, *stamp)).collect()
    }

    /// The keyspaces of which this node stores proposals of conditional writes.
    pub fn keyspaces_with_proposals(&self) -> BTreeSet<KeyspaceId> {
        let mut keyspaces = BTreeSet::new();
        keyspaces.extend(self.memory.tables.load().values().map(|table| table.spec().keyspace));
        keyspaces.retain(|keyspace| self.memory.has_rows(TableId::internal(*keyspace, InternalTable::Proposals)));
        keyspaces
    }

    /// Whether a conditional write to a table may be open, or committed on only some replicas.
    pub fn awaits_commits(&self, keyspace: KeyspaceId, table: TableId) -> bool {
        !table.is_internal() && self.memory.has_rows(TableId::internal(keyspace, InternalTable::Proposals))
    }
}
