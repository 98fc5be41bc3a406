//! Undoes a TRUNCATE or DROP by merging a removed table's final contents into the live table of its name.
//!
//! ```text
//!   UndoBegun ─► purging is suspended, and every node is pending ─► task restored, node by node
//!             ─► the replicas are merged (purging/suspension.rs) ─► purging resumes
//!
//!  undo begun   as restore begun with options | merges varint | (table 16 | version varint) ... | until zigzag
//!               | grants varint | grant entry ... | quotas varint | (subject | quota) ...
//!  section      count varint | (undo 16 | cancelled u8) ...
//! ```
//!
//! An undo is a [`CatchUp`] whose pending nodes keep serving its tables. If none of the tables exists, the entry begins
//! an ordinary restore instead.
//!
//! **Invariant:** while a node is pending, purging of the tables is suspended and no merge of their replicas counts.
//! Only the node itself, after its task has ended, or its removal from the cluster takes it out of the pending set.
//! A node that inherits or loses vnodes meanwhile is pending again: its sources may lack the old data.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::codec::wire::Wire;
use trefoil_model::cold::CollectMap;
use trefoil_model::{InertOptions, NodeId, Result, Stamp, TableId};
use uuid::Uuid;

use super::catch_up::needed_for_quorum;
use super::rewind::Rewinds;
use super::{Kind, Phase, RunningLoads, restore};
use crate::metadata::encoding::parts;
use crate::metadata::schema::{Schema, inert};
use crate::metadata::{
    Applied, CatchUp, ClusterState, Entry, Level, LimitChange, Quota, Reason, Refusal, RestoreBegun, RoleChange,
    Subject, UndoNotice, Verdict, roles,
};
use crate::ring::Ring;

/// The kind of [`Entry::UndoBegun`].
pub(in crate::metadata) const KIND: u8 = 108;

/// The body of [`Entry::UndoBegun`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndoBegun {
    /// The ID and plan of the undo, and the keyspaces, types and tables that it creates.
    pub restore: RestoreBegun,
    /// The options of the keyspaces that it creates, by name.
    pub keyspace_options: BTreeMap<String, InertOptions>,
    /// The live tables that get old data, each with the version whose columns were checked.
    pub merges: BTreeMap<TableId, u64>,
    /// Purging is suspended at least up to this HLC timestamp.
    pub until: Stamp,
    /// The grants to bring back. Every change in this list is a grant.
    pub grants: Vec<RoleChange>,
    /// The quotas to bring back.
    pub quotas: BTreeMap<Subject, Quota>,
}

impl RunningLoads {
    /// Whether a catch-up merges old data into tables that all nodes keep serving.
    pub fn is_undo(&self, restore: Uuid) -> bool {
        self.kind(restore) == Some(Kind::Undo)
    }

    /// Whether the pending nodes of an undo must stop loading.
    pub fn is_undo_cancelled(&self, restore: Uuid) -> bool {
        self.get(restore).is_some_and(|load| matches!(load.phase, Phase::Cancelled(_)))
    }

    /// The undos that some node has not finished.
    pub fn undos(&self) -> impl Iterator<Item = (Uuid, &CatchUp)> {
        self.of_kind(Kind::Undo).filter_map(|(undo, load)| Some((undo, load.catch_up()?)))
    }

    /// Whether some node may still load old data into the table.
    pub fn is_under_undo(&self, table: TableId) -> bool {
        self.of_table(table).any(|load| load.kind == Kind::Undo)
    }

    /// The IDs of the undos that may still load old data into the table.
    pub fn undos_into(&self, table: TableId) -> impl Iterator<Item = Uuid> {
        self.of_kind(Kind::Undo).filter(move |(_, load)| load.tables().contains(&table)).map(|(id, _)| id)
    }

    /// Whether `node` may still load old data into the table.
    pub fn is_loading_undo(&self, node: NodeId, table: TableId) -> bool {
        self.of_table(table).any(|load| load.kind == Kind::Undo && load.is_pending(node))
    }

    /// The tables of restores and undos that no quorum has loaded yet. A backup that overlaps this state lacks them.
    pub(in crate::metadata) fn loading_tables(&self, ring: &Ring, schema: &Schema) -> BTreeSet<TableId> {
        let loading = self.iter().filter(|(_, load)| match (load.kind, load.catch_up()) {
            (_, None) => true,
            (Kind::Restore | Kind::Rewind, Some(_)) => false,
            (Kind::Instant | Kind::Undo, Some(open)) => {
                !needed_for_quorum(ring, schema, &open.tables, &open.pending).is_empty()
            }
        });
        loading.flat_map(|(_, load)| load.tables()).copied().collect()
    }

    /// Refuses a table that a restore or an undo is loading, or that a rewind is about to replace.
    pub(in crate::metadata) fn not_loading(
        &self,
        ring: &Ring,
        schema: &Schema,
        rewinds: &Rewinds,
        id: TableId,
    ) -> Result<(), Refusal> {
        self.not_under_restore(schema, rewinds, id)?;
        let Some(table) =
            schema.table(id).filter(|_| self.is_under_undo(id) && self.loading_tables(ring, schema).contains(&id))
        else {
            return Ok(());
        };
        let explanation = "an undo is merging old rows into it; see `trefoil restore status`";
        Err(Refusal::new(Reason::InUse, format!("table {}", table.name), explanation))
    }

    fn check_merge(&self, schema: &Schema, rewinds: &Rewinds, id: TableId, version: u64) -> Result<(), Refusal> {
        let Some(table) = schema.tables.get(&id).map(|known| &known.table).filter(|it| it.version == version) else {
            let explanation = "a table was altered, truncated or dropped after the plan was made; try again";
            return Err(Refusal::new(Reason::InUse, "undo", explanation));
        };

        self.not_under_restore(schema, rewinds, id)?;
        let Some((restore, _)) = self.catch_ups().find(|(_, catch_up)| catch_up.tables.contains(&id)) else {
            return Ok(());
        };
        let explanation = format!("some nodes are still loading {restore} into it; see `trefoil restore status`");
        Err(Refusal::new(Reason::InUse, format!("table {}", table.name), explanation))
    }
}

impl ClusterState {
    pub(in crate::metadata) fn begin_undo(&mut self, undo: &UndoBegun) -> Verdict {
        let id = undo.restore.restore;
        if self.loads.get(id).is_some() {
            return Ok(Applied::AlreadySo);
        }

        let mut next = self.clone();
        undo.merges
            .iter()
            .try_for_each(|(table, version)| next.loads.check_merge(&next.schema, &next.rewinds, *table, *version))?;
        if undo.merges.keys().filter_map(|table| self.undo_notices.get(table)).any(|notice| notice.undo != id) {
            let explanation = "another undo of the same table was started meanwhile; see `trefoil restore status`";
            return Err(Refusal::new(Reason::InUse, "undo", explanation));
        }
        if self.level >= Level::FOUR && !undo.merges.keys().all(|table| self.undo_notices.contains_key(table)) {
            let explanation = "its announcement has lapsed, so it could override recent writes; run it again";
            return Err(Refusal::new(Reason::InUse, "undo", explanation));
        }

        next.begin_restore(&undo.restore, &undo.keyspace_options)?;
        if !undo.merges.is_empty() {
            next.open_for_merge(undo);
        }
        for grant in &undo.grants {
            next.edit_roles().change_role(grant)?;
        }
        for (subject, quota) in &undo.quotas {
            next.limits.apply(&next.schema, &next.roles, &LimitChange::SetQuota(subject.clone(), *quota))?;
        }

        *self = next;
        Ok(Applied::Changed)
    }

    /// Turns the restore that the entry has begun into a catch-up of all nodes.
    fn open_for_merge(&mut self, undo: &UndoBegun) {
        let id = undo.restore.restore;
        let mut tables = self.loads.get(id).map(|load| load.tables().clone()).unwrap_or_default();
        tables.extend(undo.merges.keys());
        for table in &tables {
            self.suspensions.suspend_for_undo(*table, undo.until);
        }
        for (_, notice) in self.undo_notices.iter_mut().filter(|(table, _)| tables.contains(*table)) {
            notice.until = UndoNotice::ENDED;
        }

        let pending = self.ring.data_nodes().map(|node| node.id).collect();
        self.loads.open(id, Kind::Undo, CatchUp { plan: undo.restore.plan.clone(), tables, pending });
    }
}

/// Appends kind and body of [`Entry::UndoBegun`].
pub(in crate::metadata) fn put_begun(out: &mut Vec<u8>, undo: &UndoBegun) {
    restore::put_begun(out, KIND, &undo.restore);
    put_varint(out, undo.keyspace_options.len() as u64);
    for (name, options) in &undo.keyspace_options {
        parts::put_text(out, name);
        inert::put(out, options);
    }

    undo.merges.put(out);
    undo.until.put(out);
    put_varint(out, undo.grants.len() as u64);
    for grant in &undo.grants {
        roles::put_change(out, grant);
    }
    undo.quotas.put(out);
}

pub(in crate::metadata) fn begun(reader: &mut Reader) -> Result<Entry> {
    Ok(Entry::UndoBegun(Box::new(UndoBegun {
        restore: restore::begun(reader)?,
        keyspace_options: parts::ascending(reader, |reader| Ok((reader.text()?, inert::read(reader)?)))?,
        merges: Wire::read(reader)?,
        until: Wire::read(reader)?,
        grants: parts::list(reader, grant)?,
        quotas: Wire::read(reader)?,
    })))
}

fn grant(reader: &mut Reader) -> Result<RoleChange> {
    let kind = reader.u8()?;
    let change = if roles::KINDS.contains(&kind) { Some(roles::read_change(kind, reader)?) } else { None };
    let change = change.filter(|change| change.action.granted().is_some());
    change.ok_or_else(|| reader.corrupt("an undo has a change of a role that is not a grant").into())
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    let undos = state.loads.of_kind(Kind::Undo).map(|(id, _)| (id, state.loads().is_undo_cancelled(id))).collect_map();
    if !undos.is_empty() {
        undos.put(out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let undos: BTreeMap<Uuid, bool> = Wire::read(reader)?;
    for (id, is_cancelled) in undos {
        let is_suspended =
            |undo: &CatchUp| undo.tables.iter().all(|table| state.suspensions().suspended(*table).is_some());
        let Some(undo) =
            state.loads().catch_up(id).filter(|undo| state.level >= Level::THREE && is_suspended(undo)).cloned()
        else {
            let reason = "an undo has no catch-up, or the purging of its tables is not suspended";
            return Err(reader.corrupt(reason).into());
        };

        state.loads.open(id, Kind::Undo, undo);
        if is_cancelled {
            state.loads.cancel_undo(id);
        }
    }
    Ok(())
}
