//! The changes recorded in the manifest, and the state that results from them.
//!
//! ```text
//! edit     change ...                                    one frame of the manifest, applied atomically
//! change   kind u8 | length varint | body                unknown kinds from 80 on may be skipped
//!   01 file added      id 16 | table 16 | bytes varint | sha-256 32 | first stamp i64 | last stamp i64
//!   02 file removed    id 16
//!   03 flushed         table 16 | position                the table's records up to there are in SSTables
//!   04 table gone      table 16                           after its files were removed
//!   05 received set    keyspace varint | vnode varint | set (received)             replaces the one before
//!   06 replay from     position                           earlier records are flushed, or of dropped tables
//!   07 next file       number varint                      lower numbers have been used
//!   08 reconciled      keyspace varint | vnode varint | reconciled (received)       rises only
//!   09 purged through  keyspace varint | vnode varint | stamp i64                    rises only
//!   0a withdrawn        keyspace varint | vnode varint | placement varint    the vnode awaits a rebuild
//!   0b quarantined      id 16 | vnodes | reason bytes    a listed file is out of service until it is removed
//!   0c rebuilt          keyspace varint | vnode varint | position           ends that; earlier IDs are ignored
//!   0d keyspace gone    keyspace varint                   after its tables; drops the state of its vnodes
//!   0e foreign          keyspace varint | vnodes         replaces the previous list and drops their state
//!   0f acquired         keyspace varint | vnode varint | placement varint   follows 0a for a new holder
//!   81 table known     table (snapshot/manifest.rs)       replaces the previous one; removed with the table
//!   82 loading         table 16 | 1 or 0                  whether a restore fills it; removed with the table
//! position segment varint | offset varint
//! ```

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::{Corrupt, KeyspaceId, Result, Stamp, TableId, Vnode};
use uuid::Uuid;

use super::vnode_runs;
use crate::commitlog::Position;
use crate::received::reported_state::{IncarnationWatermarks, Reconciled};
use crate::received::{ReceivedSet, ReceivedSets, Slice};
use crate::snapshot::TableInfo;
use crate::sstable::SstableMeta;
use crate::store::integrity::quarantine::Quarantine;
use crate::store::replication::ownership::Marks;

const FILE_ADDED: u8 = 1;
const FILE_REMOVED: u8 = 2;
const FLUSHED: u8 = 3;
const TABLE_GONE: u8 = 4;
const RECEIVED: u8 = 5;
const REPLAY_FROM: u8 = 6;
const NEXT_FILE: u8 = 7;
const RECONCILED: u8 = 8;
const PURGED_THROUGH: u8 = 9;
const WITHDRAWN: u8 = 10;
const FILE_QUARANTINED: u8 = 11;
const REBUILT: u8 = 12;
const KEYSPACE_GONE: u8 = 13;
const FOREIGN: u8 = 14;
const ACQUIRED: u8 = 15;
const TABLE_KNOWN: u8 = 0x81;
const LOADING: u8 = 0x82;

/// A build that does not know a kind with this bit set may skip the change, and keeps it.
const OPTIONAL: u8 = 0x80;

/// One change to the manifest's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::store) enum Change {
    FileAdded(SstableMeta),
    FileRemoved(Uuid),
    Flushed(TableId, Position),
    TableGone(TableId),
    Received(KeyspaceId, Vnode, ReceivedSet),
    ReplayFrom(Position),
    NextFile(u64),
    Reconciled(KeyspaceId, Vnode, Reconciled),
    PurgedThrough(KeyspaceId, Vnode, Stamp),
    Withdrawn(KeyspaceId, Vnode, u64),
    FileQuarantined(Uuid, Quarantine),
    Rebuilt(KeyspaceId, Vnode, Position),
    KeyspaceGone(KeyspaceId),
    Foreign(KeyspaceId, Vec<(Vnode, Vnode)>),
    Acquired(KeyspaceId, Vnode, u64),
    TableKnown(TableInfo),
    Loading(TableId, bool),
    /// An optional change that a later version has written.
    Unknown(u8, Bytes),
}

impl Change {
    /// The changes that end the quarantine of a listed file.
    pub(in crate::store) fn back_in_service(meta: &SstableMeta) -> [Change; 2] {
        [Change::FileRemoved(meta.id), Change::FileAdded(meta.clone())]
    }

    fn put(&self, out: &mut Vec<u8>) {
        let mut body = Vec::new();
        let kind = self.put_body(&mut body);
        out.push(kind);
        put_bytes(out, &body);
    }

    fn put_body(&self, body: &mut Vec<u8>) -> u8 {
        match self {
            Change::FileAdded(meta) => {
                meta.put(body);
                FILE_ADDED
            }
            Change::FileRemoved(id) => put_id(body, id, FILE_REMOVED),
            Change::Flushed(table, position) => {
                body.extend(table.0.as_bytes());
                position.put(body);
                FLUSHED
            }
            Change::TableGone(table) => put_id(body, &table.0, TABLE_GONE),
            Change::Received(keyspace, vnode, set) => {
                put_slice(body, *keyspace, *vnode);
                set.encode(body);
                RECEIVED
            }
            Change::ReplayFrom(position) => {
                position.put(body);
                REPLAY_FROM
            }
            Change::NextFile(number) => put_number(body, *number, NEXT_FILE),
            Change::FileQuarantined(id, quarantine) => {
                body.extend(id.as_bytes());
                quarantine.put(body);
                FILE_QUARANTINED
            }
            Change::TableKnown(info) => {
                info.put(body);
                TABLE_KNOWN
            }
            Change::Loading(table, is_loading) => {
                body.extend(table.0.as_bytes());
                put_number(body, u64::from(*is_loading), LOADING)
            }
            Change::Reconciled(keyspace, vnode, reconciled) => {
                put_slice(body, *keyspace, *vnode);
                reconciled.encode(body);
                RECONCILED
            }
            Change::PurgedThrough(keyspace, vnode, stamp) => {
                put_slice(body, *keyspace, *vnode);
                body.extend(stamp.0.to_le_bytes());
                PURGED_THROUGH
            }
            Change::Withdrawn(keyspace, vnode, placement) => {
                put_slice(body, *keyspace, *vnode);
                put_number(body, *placement, WITHDRAWN)
            }
            Change::Acquired(keyspace, vnode, placement) => {
                put_slice(body, *keyspace, *vnode);
                put_number(body, *placement, ACQUIRED)
            }
            Change::Foreign(keyspace, runs) => put_foreign(body, *keyspace, runs),
            Change::Rebuilt(keyspace, vnode, position) => {
                put_slice(body, *keyspace, *vnode);
                position.put(body);
                REBUILT
            }
            Change::KeyspaceGone(keyspace) => put_number(body, u64::from(keyspace.0), KEYSPACE_GONE),
            Change::Unknown(kind, bytes) => {
                body.extend(bytes);
                *kind
            }
        }
    }

    fn read(kind: u8, body: Bytes) -> Result<Change> {
        let mut reader = Reader::new("manifest change", body);
        let change = match kind {
            FILE_ADDED => Change::FileAdded(SstableMeta::read(&mut reader)?),
            FILE_REMOVED => Change::FileRemoved(Uuid::from_bytes(reader.array()?)),
            FLUSHED => Change::Flushed(read_table(&mut reader)?, Position::read(&mut reader)?),
            TABLE_GONE => Change::TableGone(read_table(&mut reader)?),
            RECEIVED => {
                let keyspace = KeyspaceId(reader.varint_u32()?);
                let vnode = Vnode(reader.varint_u32()?);
                Change::Received(keyspace, vnode, ReceivedSet::decode(&mut reader)?)
            }
            REPLAY_FROM => Change::ReplayFrom(Position::read(&mut reader)?),
            NEXT_FILE => Change::NextFile(reader.varint()?),
            FILE_QUARANTINED => {
                Change::FileQuarantined(Uuid::from_bytes(reader.array()?), Quarantine::read(&mut reader)?)
            }
            TABLE_KNOWN => Change::TableKnown(TableInfo::read(&mut reader)?),
            LOADING => match (read_table(&mut reader)?, reader.u8()?) {
                (table, flag @ (0 | 1)) => Change::Loading(table, flag == 1),
                (_, flag) => return Err(Corrupt::new("manifest", format!("invalid loading flag {flag}")).into()),
            },
            RECONCILED => {
                let (keyspace, vnode) = read_slice(&mut reader)?;
                Change::Reconciled(keyspace, vnode, Reconciled::decode(&mut reader)?)
            }
            PURGED_THROUGH => {
                let (keyspace, vnode) = read_slice(&mut reader)?;
                Change::PurgedThrough(keyspace, vnode, Stamp(reader.i64()?))
            }
            WITHDRAWN => {
                let (keyspace, vnode) = read_slice(&mut reader)?;
                Change::Withdrawn(keyspace, vnode, reader.varint()?)
            }
            REBUILT => {
                let (keyspace, vnode) = read_slice(&mut reader)?;
                Change::Rebuilt(keyspace, vnode, Position::read(&mut reader)?)
            }
            KEYSPACE_GONE => Change::KeyspaceGone(KeyspaceId(reader.varint_u32()?)),
            FOREIGN => Change::Foreign(KeyspaceId(reader.varint_u32()?), vnode_runs::read(&mut reader)?),
            ACQUIRED => {
                let (keyspace, vnode) = read_slice(&mut reader)?;
                Change::Acquired(keyspace, vnode, reader.varint()?)
            }
            optional if optional & OPTIONAL != 0 => Change::Unknown(optional, reader.rest()),
            required => {
                let reason = format!("unknown change kind {required}; a newer build is required");
                return Err(Corrupt::new("manifest", reason).into());
            }
        };
        reader.end()?;
        Ok(change)
    }
}

fn read_table(reader: &mut Reader) -> Result<TableId> {
    Ok(TableId(Uuid::from_bytes(reader.array()?)))
}

/// Writes a body that ends with a number, and returns `kind`.
fn put_number(body: &mut Vec<u8>, number: u64, kind: u8) -> u8 {
    put_varint(body, number);
    kind
}

fn put_id(body: &mut Vec<u8>, id: &Uuid, kind: u8) -> u8 {
    body.extend(id.as_bytes());
    kind
}

fn put_foreign(body: &mut Vec<u8>, keyspace: KeyspaceId, runs: &vnode_runs::Runs) -> u8 {
    put_varint(body, u64::from(keyspace.0));
    vnode_runs::put(runs, body);
    FOREIGN
}

fn put_slice(body: &mut Vec<u8>, keyspace: KeyspaceId, vnode: Vnode) {
    put_varint(body, u64::from(keyspace.0));
    put_varint(body, u64::from(vnode.0));
}

fn read_slice(reader: &mut Reader) -> Result<Slice> {
    Ok((KeyspaceId(reader.varint_u32()?), Vnode(reader.varint_u32()?)))
}

/// Encodes the payload of one edit.
pub(in crate::store) fn encode_edit(changes: &[Change]) -> Vec<u8> {
    let mut out = Vec::new();
    for change in changes {
        change.put(&mut out);
    }
    out
}

/// Decodes the output of [`encode_edit`].
pub(in crate::store) fn decode_edit(payload: Bytes) -> Result<Vec<Change>> {
    let mut reader = Reader::new("manifest edit", payload);
    let mut changes = Vec::new();
    while reader.remaining() > 0 {
        let kind = reader.u8()?;
        changes.push(Change::read(kind, reader.bytes()?)?);
    }
    Ok(changes)
}

/// The state of the manifest: the result of all its edits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::store) struct State {
    /// Live files.
    pub(in crate::store) files: BTreeMap<Uuid, SstableMeta>,
    /// The listed files that are quarantined, and therefore not read.
    pub(in crate::store) quarantined: BTreeMap<Uuid, Quarantine>,
    /// The flushed position of each table: every record that ends at or before it is in an SSTable. A table without an
    /// entry was never flushed (B098).
    pub(in crate::store) flushed: BTreeMap<TableId, Position>,
    /// The received sets as of `replay_from`: the mutation IDs that were reported, or may be.
    pub(in crate::store) received: ReceivedSets,
    /// The reconciled watermarks: every mutation at or below one that any replica has reported is on all replicas.
    pub(in crate::store) reconciled: BTreeMap<Slice, Reconciled>,
    /// The purge watermarks, from which purge limits are computed. Every older mutation has long been on all replicas.
    pub(in crate::store) purged_through: BTreeMap<(KeyspaceId, Vnode), Stamp>,
    /// The keyspace vnodes that await a rebuild, each with the placement version under which it was reported.
    pub(in crate::store) withdrawn: BTreeMap<Slice, u64>,
    /// The commit log position recorded when each keyspace vnode was rebuilt. Mutation IDs in the log up to there do
    /// not count as received.
    pub(in crate::store) named_from: BTreeMap<Slice, Position>,
    /// Foreign and acquired vnodes.
    pub(in crate::store) marks: Marks,
    /// The position at which replay starts.
    pub(in crate::store) replay_from: Position,
    /// The number of the next file.
    pub(in crate::store) next_file: u64,
    /// The definitions of the tables whose data has not been removed, if more than their ID is known.
    pub(in crate::store) tables: BTreeMap<TableId, TableInfo>,
    /// Tables that a restore has not filled yet.
    pub(in crate::store) loading: BTreeSet<TableId>,
    /// Optional changes that a later version has written, in their original order.
    unknown: Vec<(u8, Bytes)>,
}

impl State {
    /// Applies one edit. Fails if the edit contradicts the state, which may leave it partly applied.
    pub(in crate::store) fn apply(&mut self, changes: Vec<Change>) -> Result<()> {
        changes
            .into_iter()
            .try_for_each(|change| if self.is_foreign(&change) { Ok(()) } else { self.apply_one(change) })
    }

    /// Whether [`State::apply`] is certain to succeed. It decides only the frequent kinds of edit, in time proportional
    /// to their size.
    pub(super) fn surely_accepts(&self, changes: &[Change]) -> bool {
        let mut edited: BTreeMap<Uuid, bool> = BTreeMap::new();
        let mut was_listed =
            |id: Uuid, is_listed: bool| edited.insert(id, is_listed).unwrap_or_else(|| self.files.contains_key(&id));
        changes.iter().all(|change| match change {
            Change::FileAdded(meta) => !was_listed(meta.id, true),
            Change::FileRemoved(id) => was_listed(*id, false),
            Change::Flushed(..)
            | Change::Received(..)
            | Change::ReplayFrom(_)
            | Change::Reconciled(..)
            | Change::PurgedThrough(..)
            | Change::Withdrawn(..)
            | Change::Rebuilt(..)
            | Change::Loading(..)
            | Change::TableKnown(_) => true,
            _ => false,
        })
    }

    /// Whether a change is about a foreign vnode. It was prepared before the vnode was released, and is ignored.
    fn is_foreign(&self, change: &Change) -> bool {
        match change {
            Change::Received(keyspace, vnode, _)
            | Change::Reconciled(keyspace, vnode, _)
            | Change::PurgedThrough(keyspace, vnode, _)
            | Change::Withdrawn(keyspace, vnode, _)
            | Change::Rebuilt(keyspace, vnode, _) => self.marks.is_foreign((*keyspace, *vnode)),
            _ => false,
        }
    }

    fn apply_one(&mut self, change: Change) -> Result<()> {
        match change {
            Change::FileAdded(meta) => match self.files.entry(meta.id) {
                Entry::Occupied(_) => return Err(contradiction(format!("file {} is added twice", meta.id))),
                Entry::Vacant(vacant) => {
                    vacant.insert(meta);
                }
            },
            Change::FileRemoved(id) => {
                if self.files.remove(&id).is_none() {
                    return Err(contradiction(format!("file {id} is removed but was not listed")));
                }
                self.quarantined.remove(&id);
            }
            Change::Flushed(table, position) => {
                let held = self.flushed.entry(table).or_default();
                *held = position.max(*held);
            }
            Change::TableGone(table) => {
                if let Some(left) = self.files.values().find(|meta| meta.table == table) {
                    return Err(contradiction(format!("table {table} is dropped but still has file {}", left.id)));
                }
                self.flushed.remove(&table);
                self.tables.remove(&table);
                self.loading.remove(&table);
            }
            // A flush that started before the vnode was withdrawn carries a set that is obsolete.
            Change::Received(keyspace, vnode, _) if self.withdrawn.contains_key(&(keyspace, vnode)) => {}
            Change::Received(keyspace, vnode, set) => {
                self.received.insert((keyspace, vnode), set);
            }
            Change::ReplayFrom(position) => self.replay_from = position.max(self.replay_from),
            Change::Withdrawn(keyspace, vnode, placement) => {
                let slice = (keyspace, vnode);
                self.withdrawn.insert(slice, placement);
                self.received.remove(&slice);
                if let Some(held) = self.reconciled.get_mut(&slice) {
                    held.watermarks = IncarnationWatermarks::default();
                }
            }
            Change::Rebuilt(keyspace, vnode, position) => {
                self.withdrawn.remove(&(keyspace, vnode));
                self.named_from.insert((keyspace, vnode), position);
            }
            Change::KeyspaceGone(keyspace) => self.forget_keyspace(keyspace)?,
            Change::Foreign(keyspace, runs) => self.set_foreign(keyspace, runs),
            Change::Acquired(keyspace, vnode, since) => {
                self.marks.acquired.insert((keyspace, vnode), since);
            }
            Change::Reconciled(keyspace, vnode, reconciled) => {
                let held = self.reconciled.entry((keyspace, vnode)).or_default();
                held.through = reconciled.through.max(held.through);
                held.watermarks.join(&reconciled.watermarks);
            }
            Change::PurgedThrough(keyspace, vnode, stamp) => {
                let held = self.purged_through.entry((keyspace, vnode)).or_insert(stamp);
                *held = stamp.max(*held);
            }
            Change::NextFile(number) => self.next_file = number.max(self.next_file),
            Change::FileQuarantined(id, quarantine) => {
                if !self.files.contains_key(&id) {
                    return Err(contradiction(format!("file {id} is quarantined but was not listed")));
                }
                self.quarantined.insert(id, quarantine);
            }
            Change::TableKnown(info) => {
                self.tables.insert(info.id, info);
            }
            Change::Loading(table, true) => {
                self.loading.insert(table);
            }
            Change::Loading(table, false) => {
                self.loading.remove(&table);
            }
            Change::Unknown(kind, body) => self.unknown.push((kind, body)),
        }
        Ok(())
    }

    fn forget_keyspace(&mut self, gone: KeyspaceId) -> Result<()> {
        if let Some(left) = self.tables.values().find(|table| table.keyspace == gone) {
            return Err(contradiction(format!("keyspace {} is dropped but still has table {}", gone.0, left.id)));
        }
        self.marks.foreign.0.remove(&gone);
        self.forget_slices(|(keyspace, _)| *keyspace == gone);
        Ok(())
    }

    fn set_foreign(&mut self, keyspace: KeyspaceId, runs: Vec<(Vnode, Vnode)>) {
        self.forget_slices(|(of, vnode)| *of == keyspace && vnode_runs::covers(&runs, *vnode, *vnode));
        match runs.is_empty() {
            true => self.marks.foreign.0.remove(&keyspace),
            false => self.marks.foreign.0.insert(keyspace, runs.into()),
        };
    }

    fn forget_slices(&mut self, is_gone: impl Fn(&Slice) -> bool) {
        self.received.retain(|slice, _| !is_gone(slice));
        self.reconciled.retain(|slice, _| !is_gone(slice));
        self.purged_through.retain(|slice, _| !is_gone(slice));
        self.withdrawn.retain(|slice, _| !is_gone(slice));
        self.named_from.retain(|slice, _| !is_gone(slice));
        self.marks.acquired.retain(|slice, _| !is_gone(slice));
    }

    /// The keyspaces that have any state other than tables.
    pub(in crate::store) fn keyspaces_with_state(&self) -> BTreeSet<KeyspaceId> {
        let sets = self.received.keys().chain(self.reconciled.keys()).chain(self.purged_through.keys());
        let slices = sets.chain(self.withdrawn.keys()).chain(self.named_from.keys());
        slices.map(|(keyspace, _)| *keyspace).chain(self.marks.foreign.0.keys().copied()).collect()
    }

    /// The edit that removes a table and all its files. It is empty if the table is unknown.
    pub(in crate::store) fn without_table(&self, table: TableId) -> Vec<Change> {
        let files = self.files.values().filter(|meta| meta.table == table);
        let mut changes: Vec<_> = files.map(|meta| Change::FileRemoved(meta.id)).collect();
        if !changes.is_empty() || self.flushed.contains_key(&table) || self.tables.contains_key(&table) {
            changes.push(Change::TableGone(table));
        }
        changes
    }

    /// The edit that recreates this state from an empty one.
    pub(in crate::store) fn as_edit(&self) -> Vec<Change> {
        let files = self.files.values().cloned().map(Change::FileAdded);
        let flushed = self.flushed.iter().map(|(table, position)| Change::Flushed(*table, *position));

        let rebuilt = self.named_from.iter();
        let rebuilt = rebuilt.map(|((keyspace, vnode), from)| Change::Rebuilt(*keyspace, *vnode, *from));
        let withdrawn = self.withdrawn.iter();
        let withdrawn =
            withdrawn.map(|((keyspace, vnode), placement)| Change::Withdrawn(*keyspace, *vnode, *placement));

        let received =
            self.received.iter().map(|((keyspace, vnode), set)| Change::Received(*keyspace, *vnode, set.clone()));
        let reconciled = self.reconciled.iter();
        let reconciled =
            reconciled.map(|((keyspace, vnode), held)| Change::Reconciled(*keyspace, *vnode, held.clone()));
        let purged = self.purged_through.iter();
        let purged = purged.map(|((keyspace, vnode), stamp)| Change::PurgedThrough(*keyspace, *vnode, *stamp));

        let unknown = self.unknown.iter().map(|(kind, body)| Change::Unknown(*kind, body.clone()));
        let quarantined = self.quarantined.iter().map(|(id, file)| Change::FileQuarantined(*id, file.clone()));
        let known = self.tables.values().cloned().map(Change::TableKnown);
        let foreign = self.marks.foreign.0.iter().map(|(keyspace, runs)| Change::Foreign(*keyspace, runs.to_vec()));
        let acquired = self.marks.acquired.iter();
        let acquired = acquired.map(|((keyspace, vnode), since)| Change::Acquired(*keyspace, *vnode, *since));
        let numbers = [Change::ReplayFrom(self.replay_from), Change::NextFile(self.next_file)];

        files
            .chain(quarantined)
            .chain(flushed)
            .chain(known)
            .chain(self.loading.iter().map(|table| Change::Loading(*table, true)))
            .chain(foreign)
            .chain(acquired)
            .chain(rebuilt)
            .chain(withdrawn)
            .chain(received)
            .chain(reconciled)
            .chain(purged)
            .chain(unknown)
            .chain(numbers)
            .collect()
    }
}

fn contradiction(reason: String) -> trefoil_model::Error {
    Corrupt::new("manifest", reason).into()
}
