//! Changes of a table's *purge rule*: its `lateness` and `purge_by`. `docs/replication.md` explains why they
//! are safe.
//!
//! ```text
//!   purging ──ALTER TABLE──► pending: no purging ──PurgeRuleConfirmed, by every member──► purging by the new rule
//!                              ▲      │ another ALTER, or an awaited node leaves: all confirm again
//!                              └──────┘
//!
//!  purge rule confirmed   node varint | epoch | at zigzag
//!  section                (table 16 | at zigzag | floor zigzag | pending u8
//!                         | [epoch | lowest lateness varint | by timestamp u8 | count varint | node varint ...]) ...
//!  epoch                  generation varint | index varint
//! ```

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::codec::CheckedRecord;
use trefoil_model::codec::varint::{Reader, put_varint, put_zigzag};
use trefoil_model::{NodeId, PurgeBy, Result, Stamp, Table, TableId, TableOptions, Timestamp, Timestamps};

use crate::metadata::encoding::parts;
use crate::metadata::schema::Schema;
use crate::metadata::{Applied, ClusterState, Entry, Epoch, Level, Verdict};
use crate::ring::Ring;

/// The kind of [`Entry::PurgeRuleConfirmed`].
pub(in crate::metadata) const KIND: u8 = 96;

/// The tables whose purge rule has ever changed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PurgeRules {
    pub(super) changes: BTreeMap<TableId, RuleChange>,
}

/// The record of the changes of one table's purge rule. It stays in the state after they are confirmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RuleChange {
    /// The latest time in any confirmation. Once all nodes have confirmed, no mutation after this time was admitted
    /// under a former rule.
    at: Stamp,
    /// Former rules have purged nothing above this timestamp.
    floor: Timestamp,
    pending: Option<Pending>,
}

/// A change that some nodes have not confirmed. They may use any rule since the last confirmed one.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Pending {
    /// Only confirmations of this or later metadata count.
    since: Epoch,
    /// The lowest lateness of these rules.
    lowest_s: u32,
    /// Whether any of them purges by timestamp.
    is_by_timestamp: bool,
    /// Never empty.
    awaited: BTreeSet<NodeId>,
}

impl PurgeRules {
    /// The tables whose purging waits for a change of `lateness` or `purge_by`, each with the nodes that must confirm
    /// it.
    pub fn unconfirmed(&self) -> impl Iterator<Item = (TableId, &BTreeSet<NodeId>)> {
        self.changes.iter().filter_map(|(table, change)| Some((*table, &change.pending.as_ref()?.awaited)))
    }

    /// Whether a confirmation by `node` of the metadata at `epoch` would count.
    pub fn awaits_confirmation(&self, node: NodeId, epoch: Epoch) -> bool {
        let mut pending = self.changes.values().filter_map(|change| change.pending.as_ref());
        pending.any(|pending| pending.since <= epoch && pending.awaited.contains(&node))
    }

    /// How far a timestamp may lie before `stamp` without reaching tombstones that any node may have purged, in
    /// seconds. After the table's lateness was raised, this grows with the clock until it reaches the new value.
    pub(in crate::metadata) fn lateness_at(&self, schema: &Schema, table: &Table, stamp: Stamp) -> u32 {
        let table = self.with_current_rule(schema, table);
        let Some(change) = self.changes.get(&table.id) else { return table.options.lateness_s };
        let lateness_s = change.pending.as_ref().map_or(table.options.lateness_s, |pending| pending.lowest_s);
        let above_floor_s = (stamp.0.saturating_sub(change.floor.0) / 1_000_000).max(0);
        lateness_s.min(u32::try_from(above_floor_s).unwrap_or(u32::MAX))
    }

    /// A mutation at `stamp` is backdated if it has a timestamp below this. `None` if all nodes purge the table by
    /// deletion time.
    pub(in crate::metadata) fn backdated_below(
        &self,
        schema: &Schema,
        table: &Table,
        stamp: Stamp,
    ) -> Option<Timestamp> {
        let table = self.with_current_rule(schema, table);
        let pending = self.changes.get(&table.id).and_then(|change| change.pending.as_ref());
        let is_by_timestamp = pending.map_or(table.options.purge_by == PurgeBy::Timestamp, |it| it.is_by_timestamp);
        is_by_timestamp.then(|| behind(stamp, self.lateness_at(schema, table, stamp)))
    }

    /// Whether a record may get a new mutation ID at `stamp`: no tombstone that covers it can have been purged. If the
    /// table purges by deletion time, the record's age is judged by its HLC timestamp, because its cell timestamps may
    /// have any unit.
    pub(in crate::metadata) fn allows_new_id(
        &self,
        schema: &Schema,
        table: &Table,
        record: &CheckedRecord,
        stamp: Stamp,
    ) -> Result<bool> {
        let options = &self.with_current_rule(schema, table).options;
        let lateness_s = self.lateness_at(schema, table, stamp);
        if options.purge_by == PurgeBy::DeletionTime && record.stamp().timestamp() < behind(stamp, lateness_s) {
            return Ok(false);
        }
        let limits_cells =
            options.timestamps == Timestamps::Bounded || self.backdated_below(schema, table, stamp).is_some();
        Ok(!limits_cells || record.may_be_named_at(stamp, lateness_s)?)
    }

    /// The bound of digests for a watermark above the purge gate. Tombstones below it are on every replica, unless
    /// they were purged there.
    pub(in crate::metadata) fn digest_bound(&self, schema: &Schema, table: &Table, watermark: Stamp) -> Timestamp {
        let table = self.with_current_rule(schema, table);
        let horizon = behind(watermark, table.options.lateness_s);
        let floor = self.changes.get(&table.id).map_or(horizon, |change| change.floor);
        table.options.purge_by.digest_bound(horizon.max(floor))
    }

    /// The table's current definition if its purge rule has ever changed, or else `table`. A request keeps the
    /// definition of its table while it waits, and may outlast the confirmation of a change.
    fn with_current_rule<'a>(&self, schema: &'a Schema, table: &'a Table) -> &'a Table {
        match self.changes.get(&table.id).and_then(|_| schema.table(table.id)) {
            Some(present) => present,
            None => table,
        }
    }

    /// Whether a mutation at `stamp` may have been admitted under a former rule. No backdated mutation whose suspension
    /// this state lacks is that old.
    pub fn precedes_purge_rule(&self, table: TableId, stamp: Stamp) -> bool {
        self.changes.get(&table).is_some_and(|change| stamp <= change.at)
    }

    /// The part of the purge gate that comes from changes of the rule.
    pub(super) fn gate(&self, table: TableId) -> Stamp {
        match self.changes.get(&table) {
            None => Stamp::default(),
            Some(RuleChange { pending: Some(_), .. }) => Stamp(i64::MAX),
            Some(RuleChange { at, .. }) => *at,
        }
    }

    /// Begins a change of the purge rule if `before` and `after` differ in it.
    pub(in crate::metadata) fn begin_change(
        &mut self,
        epoch: Epoch,
        ring: &Ring,
        table: TableId,
        before: &TableOptions,
        after: &TableOptions,
    ) {
        if (before.lateness_s, before.purge_by) == (after.lateness_s, after.purge_by) {
            return;
        }

        let first = RuleChange { at: Stamp::default(), floor: Timestamp(i64::MIN), pending: None };
        let change = self.changes.entry(table).or_insert(first);
        let (lowest_s, is_by_timestamp) = match &change.pending {
            Some(pending) => (pending.lowest_s, pending.is_by_timestamp),
            None => (before.lateness_s, before.purge_by == PurgeBy::Timestamp),
        };

        change.pending = Some(Pending {
            since: epoch,
            lowest_s: lowest_s.min(after.lateness_s),
            is_by_timestamp: is_by_timestamp || after.purge_by == PurgeBy::Timestamp,
            awaited: ring.members().map(|node| node.id).collect(),
        });
    }

    pub(in crate::metadata) fn confirm(&mut self, node: NodeId, epoch: Epoch, at: Stamp) -> Verdict {
        let mut applied = Applied::AlreadySo;
        for change in self.changes.values_mut() {
            let Some(pending) = &mut change.pending else { continue };
            if epoch < pending.since || !pending.awaited.remove(&node) {
                continue;
            }

            (change.at, applied) = (change.at.max(at), Applied::Changed);
            if pending.awaited.is_empty() {
                change.floor = change.floor.max(behind(change.at, pending.lowest_s));
                change.pending = None;
            }
        }
        Ok(applied)
    }

    /// Forgets dropped tables, and starts over where a node has left without confirming. The others may have received
    /// its mutations after their own confirmation.
    ///
    /// A parked spare counts as having left. Like a new node, it gets vnodes only under later metadata.
    pub(in crate::metadata) fn update(
        &mut self,
        epoch: Epoch,
        ring: &Ring,
        parked: &BTreeSet<NodeId>,
        schema: &Schema,
    ) {
        let is_present = |node: &NodeId| ring.is_member(*node) && !parked.contains(node);
        self.changes.retain(|table, _| schema.tables.contains_key(table));
        for pending in self.changes.values_mut().filter_map(|change| change.pending.as_mut()) {
            if !pending.awaited.iter().all(is_present) {
                pending.since = epoch;
                pending.awaited = ring.members().map(|node| node.id).filter(is_present).collect();
            }
        }
    }
}

impl ClusterState {
    /// The purge gate of a table and its `purge_by`, as the store needs them. The gate of a dropped table is closed.
    ///
    /// The gate is also closed for an open table that some node has yet to load. The store never purges a table that is
    /// not open.
    pub fn purge_rule(&self, table: TableId) -> (Stamp, PurgeBy) {
        let closed = (Stamp(i64::MAX), PurgeBy::Timestamp);
        let is_loading = self.loads.may_write(table) && !self.loads.may_purge(table);
        let gate = if is_loading { closed.0 } else { self.purge_gate(table) };
        self.schema.table(table).map_or(closed, |known| (gate, known.options.purge_by))
    }

    /// Like `digest_bound`, but `None` unless the watermark is above the purge gate.
    pub fn purged_below(&self, table: &Table, watermark: Stamp) -> Option<Timestamp> {
        (watermark > self.purge_gate(table.id)).then(|| self.digest_bound(table, watermark))
    }
}

fn behind(stamp: Stamp, seconds: u32) -> Timestamp {
    Timestamp(stamp.0.saturating_sub(i64::from(seconds) * 1_000_000))
}

/// Appends kind and body of [`Entry::PurgeRuleConfirmed`].
pub(in crate::metadata) fn put_confirmed(out: &mut Vec<u8>, node: NodeId, epoch: Epoch, at: Stamp) {
    out.push(KIND);
    put_varint(out, u64::from(node.0));
    put_epoch(out, epoch);
    put_zigzag(out, at.0);
}

pub(in crate::metadata) fn confirmed(reader: &mut Reader) -> Result<Entry> {
    Ok(Entry::PurgeRuleConfirmed {
        node: NodeId(reader.varint_u32()?),
        epoch: read_epoch(reader)?,
        at: Stamp(reader.zigzag()?),
    })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    for (table, RuleChange { at, floor, pending }) in &state.purge_rules.changes {
        out.extend_from_slice(table.0.as_bytes());
        put_zigzag(out, at.0);
        put_zigzag(out, floor.0);
        out.push(u8::from(pending.is_some()));

        if let Some(Pending { since, lowest_s, is_by_timestamp, awaited }) = pending {
            put_epoch(out, *since);
            put_varint(out, u64::from(*lowest_s));
            out.push(u8::from(*is_by_timestamp));
            put_varint(out, awaited.len() as u64);
            for node in awaited {
                put_varint(out, u64::from(node.0));
            }
        }
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    while reader.remaining() > 0 {
        let table = TableId(parts::uuid(reader)?);
        let change = RuleChange {
            at: Stamp(reader.zigzag()?),
            floor: Timestamp(reader.zigzag()?),
            pending: if parts::flag(reader)? { Some(read_pending(reader)?) } else { None },
        };

        let awaits_nobody = change.pending.as_ref().is_some_and(|pending| pending.awaited.is_empty());
        if state.level < Level::THREE || !state.schema.tables.contains_key(&table) || awaits_nobody {
            return Err(reader.corrupt(format!("the purge rule change of table {table} is invalid")).into());
        }
        state.purge_rules.changes.insert(table, change);
    }
    Ok(())
}

fn read_pending(reader: &mut Reader) -> Result<Pending> {
    Ok(Pending {
        since: read_epoch(reader)?,
        lowest_s: reader.varint_u32()?,
        is_by_timestamp: parts::flag(reader)?,
        awaited: parts::ascending(reader, |reader| Ok((NodeId(reader.varint_u32()?), ())))?.into_keys().collect(),
    })
}

fn put_epoch(out: &mut Vec<u8>, epoch: Epoch) {
    put_varint(out, u64::from(epoch.generation));
    put_varint(out, epoch.index);
}

fn read_epoch(reader: &mut Reader) -> Result<Epoch> {
    Ok(Epoch { generation: reader.varint_u32()?, index: reader.varint()? })
}
