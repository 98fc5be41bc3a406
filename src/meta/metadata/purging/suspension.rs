//! Suspensions of tombstone purging, which let a table take *backdated* writes: those with a timestamp further back
//! than its lateness. `docs/replication.md` explains why this is safe.
//!
//! ```text
//!   purging ──PurgeSuspended──► suspended until T ──ReplicasMerged, for every vnode──► purging
//!                                  ▲      │ PurgeSuspended with a later T: merging starts over
//!                                  └──────┘
//!
//!  purge suspended   table 16 | until zigzag
//!  replicas merged   table 16 | until zigzag | at zigzag | vnodes
//!  section           (table 16 | count varint | until zigzag | merged at zigzag | suspended u8 | [vnodes]) ...
//!  vnodes            count varint | vnode varint ...
//! ```

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::codec::varint::{Reader, put_varint, put_zigzag};
use trefoil_model::{Result, Stamp, TableId, Timestamps, Vnode};

use super::purge_rule::PurgeRules;
use crate::metadata::encoding::parts;
use crate::metadata::loads::RunningLoads;
use crate::metadata::schema::Schema;
use crate::metadata::{Applied, ClusterState, Entry, Level, Verdict};
use crate::ring::Ring;

/// The bits of a request's version that hold the placement version. The others hold the suspension count.
const PLACEMENT_BITS: u32 = 32;

/// The latest suspension of each table that has had one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Suspensions {
    by_table: BTreeMap<TableId, Suspension>,
}

/// The latest suspension of one table. It stays in the state after purging has resumed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Suspension {
    /// How many suspensions have begun, and how often an undo has fenced the table.
    count: u32,
    /// No backdated mutation has a later HLC timestamp.
    until: Stamp,
    /// When the last merge of a vnode ended.
    merged_at: Stamp,
    /// While purging is suspended: the vnodes whose replicas have been merged.
    merged: Option<BTreeSet<Vnode>>,
}

/// A table whose purging is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SuspendedTable<'a> {
    /// The table.
    pub table: TableId,
    /// Backdated writes are accepted up to this HLC timestamp.
    pub until: Stamp,
    /// The vnodes whose replicas have been merged since.
    pub merged: &'a BTreeSet<Vnode>,
}

/// The body of [`Entry::ReplicasMerged`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicasMerged {
    /// The table.
    pub table: TableId,
    /// The end of the suspension, as the merge knew it. If it has been extended since, the entry has no effect.
    pub until: Stamp,
    /// Above every reconciled watermark of these vnodes that existed before the merge ended.
    pub at: Stamp,
    /// The vnodes.
    pub vnodes: BTreeSet<Vnode>,
}

impl Suspensions {
    /// The tables whose purging is suspended.
    pub fn suspended_tables(&self) -> impl Iterator<Item = SuspendedTable<'_>> {
        self.by_table.keys().filter_map(|table| self.suspended(*table))
    }

    /// The suspension of a table, if one is in force.
    pub fn suspended(&self, table: TableId) -> Option<SuspendedTable<'_>> {
        let suspension = self.by_table.get(&table)?;
        Some(SuspendedTable { table, until: suspension.until, merged: suspension.merged.as_ref()? })
    }

    /// How often the table's purging has been suspended, or an undo announced. Nodes exchange its data only if they
    /// agree on this number.
    pub fn suspension_count(&self, table: TableId) -> u32 {
        self.by_table.get(&table).map_or(0, |suspension| suspension.count)
    }

    /// The entry to propose, if any, so that backdated writes can continue from `now`. A suspension lasts `lease_us`,
    /// and is extended when half of that is left.
    pub fn suspension_needed(&self, table: TableId, now: Stamp, lease_us: i64) -> Option<Entry> {
        let is_covered = self.is_suspended_at(table, Stamp(now.0.saturating_add(lease_us / 2)));
        (!is_covered).then(|| Entry::PurgeSuspended { table, until: Stamp(now.0.saturating_add(lease_us)) })
    }

    /// The part of the purge gate that comes from suspensions.
    fn gate(&self, table: TableId) -> Stamp {
        match self.by_table.get(&table) {
            None => Stamp::default(),
            Some(Suspension { merged: Some(_), .. }) => Stamp(i64::MAX),
            Some(Suspension { merged_at, .. }) => *merged_at,
        }
    }

    fn is_suspended_at(&self, table: TableId, stamp: Stamp) -> bool {
        self.suspended(table).is_some_and(|suspended| stamp <= suspended.until)
    }

    /// Whether this state includes the suspension that allowed a backdated mutation with this HLC timestamp.
    pub fn knows_backdated(&self, table: TableId, stamp: Stamp) -> bool {
        self.by_table.get(&table).is_some_and(|suspension| stamp <= suspension.until)
    }

    /// The version that a request to a replica carries: the placement version, and above it the suspension count.
    pub fn request_version(&self, table: TableId, placement: u64) -> u64 {
        u64::from(self.suspension_count(table)) << PLACEMENT_BITS | placement
    }

    pub(in crate::metadata) fn suspend_purging(
        &mut self,
        level: Level,
        schema: &Schema,
        purge_rules: &PurgeRules,
        table: TableId,
        until: Stamp,
    ) -> Verdict {
        // From level 4 on, the late replay of a logged batch is a backdated write in any table.
        let takes_any = schema
            .tables
            .get(&table)
            .is_some_and(|known| level >= Level::FOUR || known.table.options.timestamps == Timestamps::Any);
        if !(takes_any || purge_rules.changes.contains_key(&table)) || self.knows_backdated(table, until) {
            return Ok(Applied::AlreadySo);
        }

        self.suspend(table, until);
        Ok(Applied::Changed)
    }

    /// Suspends the purging of a table, whatever its options. The end of the suspension always advances, which voids
    /// the merges that are not yet recorded.
    pub(in crate::metadata) fn suspend_for_undo(&mut self, table: TableId, until: Stamp) {
        let later = self.by_table.get(&table).map_or(until, |known| Stamp(known.until.0.saturating_add(1)));
        self.suspend(table, until.max(later));
    }

    fn suspend(&mut self, table: TableId, until: Stamp) {
        let suspension = self.by_table.entry(table).or_default();
        if suspension.merged.replace(BTreeSet::new()).is_none() {
            suspension.count = suspension.count.saturating_add(1);
        }
        suspension.until = until;
    }

    pub(in crate::metadata) fn replicas_merged(
        &mut self,
        ring: &Ring,
        loads: &RunningLoads,
        entry: &ReplicasMerged,
    ) -> Verdict {
        if loads.is_under_undo(entry.table) {
            return Ok(Applied::AlreadySo);
        }

        let vnodes = ring.vnode_bits().count();
        let current = self.by_table.get_mut(&entry.table).filter(|suspension| suspension.until == entry.until);
        let Some(suspension) = current else { return Ok(Applied::AlreadySo) };
        let Some(merged) = &mut suspension.merged else { return Ok(Applied::AlreadySo) };

        let before = merged.len();
        merged.extend(entry.vnodes.range(..Vnode(vnodes)));
        if merged.len() == before {
            return Ok(Applied::AlreadySo);
        }

        if merged.len() == vnodes as usize {
            suspension.merged = None;
        }
        suspension.merged_at = suspension.merged_at.max(entry.at);
        Ok(Applied::Changed)
    }

    pub(in crate::metadata) fn forget_dropped(&mut self, schema: &Schema) {
        self.by_table.retain(|table, _| schema.tables.contains_key(table));
    }

    /// Raises the suspension count alone, so that replicas refuse the requests of nodes with earlier metadata.
    pub(in crate::metadata) fn fence(&mut self, table: TableId) {
        let suspension = self.by_table.entry(table).or_default();
        suspension.count = suspension.count.saturating_add(1);
    }
}

impl ClusterState {
    /// The *purge gate*: tombstones of the table may be purged, or left out of digests, only by a watermark above it.
    pub fn purge_gate(&self, table: TableId) -> Stamp {
        let gate = self.suspensions.gate(table);

        // Watermarks trail the clock, so none passes this gate before the announcement of the undo has lapsed.
        let announced = self.undo_notices.get(&table).map_or(gate, |notice| notice.until);
        gate.max(announced).max(self.purge_rules.gate(table))
    }

    /// Whether a backdated mutation may be given this HLC timestamp.
    pub fn allows_backdated(&self, table: TableId, stamp: Stamp) -> bool {
        self.suspensions.is_suspended_at(table, stamp) && !self.purge_rules.precedes_purge_rule(table, stamp)
    }

    /// The amount that a read adds to its request version: the table's dropped columns count like suspensions.
    pub fn read_version_offset(&self, table: TableId) -> u64 {
        let Some(known) = self.schema.tables.get(&table) else { return 0 };
        u64::from(known.next_column).saturating_sub(known.table.columns.len() as u64 + 1) << PLACEMENT_BITS
    }

    /// The version of a read or a search.
    pub fn read_version(&self, table: TableId, placement: u64) -> u64 {
        self.suspensions().request_version(table, placement).saturating_add(self.read_version_offset(table))
    }

    /// The placement version within a request's version.
    pub fn placement_of_version(version: u64) -> u64 {
        version & ((1 << PLACEMENT_BITS) - 1)
    }

    /// Whether the sender of a request with this version knows of a suspension that this state lacks.
    pub fn lacks_suspension(&self, table: TableId, version: u64) -> bool {
        !self.is_dropped(table) && version >> PLACEMENT_BITS > u64::from(self.suspensions().suspension_count(table))
    }
}

/// Appends kind and body of [`Entry::PurgeSuspended`].
pub(in crate::metadata) fn put_suspended(out: &mut Vec<u8>, table: TableId, until: Stamp) {
    out.push(34);
    out.extend_from_slice(table.0.as_bytes());
    put_zigzag(out, until.0);
}

pub(in crate::metadata) fn suspended(reader: &mut Reader) -> Result<Entry> {
    Ok(Entry::PurgeSuspended { table: TableId(parts::uuid(reader)?), until: Stamp(reader.zigzag()?) })
}

/// Appends kind and body of [`Entry::ReplicasMerged`].
pub(in crate::metadata) fn put_merged(out: &mut Vec<u8>, ReplicasMerged { table, until, at, vnodes }: &ReplicasMerged) {
    out.push(35);
    out.extend_from_slice(table.0.as_bytes());
    put_zigzag(out, until.0);
    put_zigzag(out, at.0);
    put_vnodes(out, vnodes);
}

pub(in crate::metadata) fn merged(reader: &mut Reader) -> Result<ReplicasMerged> {
    Ok(ReplicasMerged {
        table: TableId(parts::uuid(reader)?),
        until: Stamp(reader.zigzag()?),
        at: Stamp(reader.zigzag()?),
        vnodes: vnodes(reader)?,
    })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    for (table, Suspension { count, until, merged_at, merged }) in &state.suspensions.by_table {
        out.extend_from_slice(table.0.as_bytes());
        put_varint(out, u64::from(*count));
        put_zigzag(out, until.0);
        put_zigzag(out, merged_at.0);
        out.push(u8::from(merged.is_some()));
        if let Some(merged) = merged {
            put_vnodes(out, merged);
        }
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let vnode_count = state.ring.vnode_bits().count();
    let is_partial = |merged: &BTreeSet<Vnode>| {
        merged.len() < vnode_count as usize && merged.last().is_none_or(|last| last.0 < vnode_count)
    };

    while reader.remaining() > 0 {
        let table = TableId(parts::uuid(reader)?);
        let suspension = Suspension {
            count: reader.varint_u32()?,
            until: Stamp(reader.zigzag()?),
            merged_at: Stamp(reader.zigzag()?),
            merged: if parts::flag(reader)? { Some(vnodes(reader)?) } else { None },
        };

        if state.schema().table(table).is_none() || suspension.count == 0 || !suspension.merged.iter().all(is_partial) {
            return Err(reader.corrupt(format!("the purge suspension of table {table} is invalid")).into());
        }
        state.suspensions.by_table.insert(table, suspension);
    }
    Ok(())
}

fn put_vnodes(out: &mut Vec<u8>, vnodes: &BTreeSet<Vnode>) {
    put_varint(out, vnodes.len() as u64);
    for vnode in vnodes {
        put_varint(out, u64::from(vnode.0));
    }
}

fn vnodes(reader: &mut Reader) -> Result<BTreeSet<Vnode>> {
    Ok(parts::ascending(reader, |reader| Ok((Vnode(reader.varint_u32()?), ())))?.into_keys().collect())
}
