//! The entries of the metadata log.
//!
//! ```text
//!  format version u8 = 1 | kind u8 | body
//!
//!  kind  1 create keyspace   2 drop keyspace   3 create table   4 drop table   5 alter table   6 truncate table
//!       7 create type   8 alter type   9 drop type   10 restore begun   11 restored   12 restore given up
//!       13 create keyspace with options   14 alter keyspace   15 alter table with options
//!       50 create index   51 drop index   52 restore begun with options
//!       16 node started   17 node addressed   32 withdrawn   33 compared   34 purge suspended   35 replicas merged
//!       28 voters   36-44 topology   48 level raised   53-55 traffic limits   64-68 roles   81-93 repair
//!       69 created by   96 purge rule confirmed   108 undo begun   100 rewind begun
//!       112 service restored   130 view   146 settings   150-155 roles   156-159 certificates
//!       210 change streams confirmed   136 restore opened in an outage   220 recorded   221-223 history
//!       224 counters claimed   225 sizing
//!  reserved: 18-31 nodes and their states, 45-47 topology, 49 and 56-63 settings, 70-79 roles,
//!            80 generation
//! ```
//!
//! Kinds 1, 5 and 10 are the forms of kinds 13, 15 and 52 without options.
//!
//! An entry carries everything that its effect depends on, including random IDs, so that applying it is a pure
//! function.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::codec::wire::Wire;
use trefoil_model::{
    AlterTable, AlterType, ColumnDefinition, CreateIndex, CreateKeyspace, CreateTable, CreateType, DropIndex,
    DropKeyspace, DropTable, DropType, InertOptions, KeyspaceId, NodeId, Result, Stamp, TableId, TruncateTable,
    ViewChange, Vnode, VnodeBits,
};
use uuid::Uuid;

use super::encoding::{parts, sections};
use super::history::{self, HistoryChange, RecordedEntry};
use super::loads::restore::{self, RestoreBegun};
use super::loads::rewind::{self, Rewind};
use super::loads::undo::{self, UndoBegun};
use super::loads::undo_notice::{self, UndoNotice};
use super::loads::{instant, outage, service};
use super::membership::addresses::{self, NodeAddresses};
use super::membership::join::{self, JoinChange};
use super::membership::voters::{self, Voters};
use super::options::limits::{self, LimitChange};
use super::options::settings;
use super::purging::purge_rule;
use super::purging::suspension::{self, ReplicasMerged};
use super::repairs::{self, RepairChange};
use super::roles::revocations::{self, CertificateChange};
use super::roles::{self, RoleChange, creator};
use super::schema::{alter, indexes, inert, types, views};
use super::topology::sizing::{self, SizeChange};
use super::topology::{self, TopologyChange};
use super::{Epoch, Level, change_streams};
use crate::ring::Zone;

const FORMAT_VERSION: u8 = 1;

/// One entry of the metadata log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// CREATE KEYSPACE
    CreateKeyspace {
        /// The keyspace.
        keyspace: CreateKeyspace,
        /// Its inert options.
        inert: InertOptions,
    },
    /// DROP KEYSPACE, with its tables.
    DropKeyspace(DropKeyspace),
    /// CREATE TABLE
    CreateTable {
        /// The new table's ID, chosen at random by the proposer.
        id: TableId,
        /// The table.
        table: CreateTable,
    },
    /// DROP TABLE
    DropTable(DropTable),
    /// ALTER TABLE
    AlterTable {
        /// The change, without the inert options.
        alter: AlterTable,
        /// The inert options to set; others are kept.
        inert: InertOptions,
    },
    /// TRUNCATE
    TruncateTable {
        /// The table's new ID, chosen at random by the proposer.
        id: TableId,
        /// The table.
        table: TruncateTable,
    },
    /// CREATE TYPE
    CreateType(CreateType),
    /// ALTER TYPE
    AlterType(AlterType),
    /// DROP TYPE
    DropType(DropType),
    /// A restore begins. Its tables are created, but stay closed to requests until they are loaded.
    RestoreBegun {
        /// The restore.
        begun: RestoreBegun,
        /// The inert options of the keyspaces that it creates, by name.
        keyspace_options: BTreeMap<String, InertOptions>,
    },
    /// The options of an ALTER KEYSPACE. A change of the replication is a plan.
    AlterKeyspace {
        /// The keyspace's name.
        name: String,
        /// The options to set; others are kept.
        inert: InertOptions,
        /// Do nothing if the keyspace does not exist.
        if_exists: bool,
    },
    /// CREATE INDEX
    CreateIndex(CreateIndex),
    /// DROP INDEX
    DropIndex(DropIndex),
    /// All nodes have loaded a restore, and its tables become ordinary tables. With the ID of one node's task
    /// ([`Entry::task_restored`]), only that node has loaded it.
    Restored(Uuid),
    /// A restore is abandoned, and the objects that it created are removed.
    RestoreGivenUp(Uuid),
    /// A role is created, changed or dropped.
    Role(RoleChange),
    /// Certificates are revoked or reinstated.
    Certificates(CertificateChange),
    /// A quota or the adaptive limit changes.
    Limits(LimitChange),
    /// Cluster settings are set, or with `None` reset, by name. All are applied, or none.
    Settings(BTreeMap<String, Option<String>>),
    /// A repair job starts, pauses, resumes or ends, or the schedule changes.
    Repair(RepairChange),
    /// A step of a plan, or of replacing a node.
    Topology(TopologyChange),
    /// A node has started under its ID. From then on, an empty data directory that claims its address has lost data.
    NodeStarted(NodeId),
    /// A change of the voters begins, ends or is abandoned. Only the leader of the log proposes this.
    Voters(Voters),
    /// A join token is created or revoked, or admits a node.
    Join(JoinChange),
    /// A node has new addresses.
    NodeAddressed(NodeAddresses),
    /// A node has lost data that it had reported for these vnodes. Their placement versions rise, which invalidates its
    /// earlier reports, acknowledgements and closed timestamps, even those still in transit.
    Withdrawn {
        /// The node.
        node: NodeId,
        /// The vnodes, each with the placement version that the node knows. If the current version is higher, the
        /// node's reports are already invalid.
        vnodes: BTreeMap<Vnode, u64>,
    },
    /// All replicas of these vnodes were found to hold the same data of a keyspace, after one of them had lost data.
    Compared {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnodes, each with its placement version at the comparison. If the current version is higher, data was
        /// lost again since.
        vnodes: BTreeMap<Vnode, u64>,
    },
    /// Suspends tombstone purging in a table with `timestamps = 'any'`, or extends the suspension.
    PurgeSuspended {
        /// The table.
        table: TableId,
        /// Backdated writes are allowed up to this HLC timestamp.
        until: Stamp,
    },
    /// All replicas of some vnodes of a suspended table have the same tombstones. Purging resumes after the last vnode.
    ReplicasMerged(ReplicasMerged),
    /// Every node supports this level, and none can be rolled back to a build that does not.
    LevelRaised(Level),
    /// A node has applied every change of a table's `lateness` or `purge_by` up to an epoch.
    PurgeRuleConfirmed {
        /// The node.
        node: NodeId,
        /// The epoch of the metadata that the node serves by.
        epoch: Epoch,
        /// The node has used the former options for no later HLC timestamp or purge watermark.
        at: Stamp,
    },
    /// Entries that restore roles, traffic limits and the repair schedule, optionally after one that begins a restore
    /// of tables. All are applied, or none.
    ServiceRestored(Vec<Entry>),
    /// Begins to merge back the data that a TRUNCATE or DROP removed. [`Entry::Restored`] ends each node's task.
    UndoBegun(Box<UndoBegun>),
    /// Live tables get staged successors, which a restore loads. When the restore ends, they replace the live tables.
    RewindBegun {
        /// The rewind.
        rewind: Rewind,
        /// The plan of the restore.
        plan: Bytes,
    },
    /// The tables of an instant restore open, and every node has yet to load them.
    RestoreOpened(Uuid),
    /// An open instant restore reads from another bucket.
    RestoreSwitched {
        /// The restore.
        restore: Uuid,
        /// Its plan, with that bucket.
        plan: Bytes,
    },
    /// CREATE, ALTER or DROP MATERIALIZED VIEW
    View(Box<ViewChange>),
    /// An undo is about to compare these live tables with their old rows.
    UndoAnnounced(BTreeMap<TableId, UndoNotice>),
    /// A role creates a keyspace or table, and gets the rights to read, write, alter and drop it.
    CreatedBy {
        /// The role.
        role: String,
        /// The entry that creates the keyspace or table.
        creation: Box<Entry>,
    },
    /// A node stores changes as the metadata of an epoch requires, and the other replicas have all its earlier writes.
    ChangeStreamsConfirmed {
        /// The node.
        node: NodeId,
        /// The epoch of the metadata that the node serves by.
        epoch: Epoch,
        /// A time at which it did so.
        at: Stamp,
    },
    /// An entry that removes data or begins to undo that, with what the history needs to know about it.
    Recorded(Box<RecordedEntry>),
    /// Partitions are rewound, or data is lost.
    History(HistoryChange),
    /// The tables of a restore open although a region, or half of its replicas, has not loaded them.
    RestoreOpenedInOutage(Uuid),
    /// A node of version 0.1.2 continues the counter shards of an earlier run. Refused if another run has done so.
    CountersClaimed {
        /// The node.
        node: NodeId,
        /// The incarnation of the run that stopped cleanly.
        stopped: u64,
        /// The incarnation of the run that claims the shards.
        started: u64,
    },
    /// A size is declared for the ring, the ring takes a step towards it, or spares are parked.
    Sizing(Box<SizeChange>),
}

impl From<CreateKeyspace> for Entry {
    fn from(keyspace: CreateKeyspace) -> Entry {
        Entry::CreateKeyspace { keyspace, inert: InertOptions::new() }
    }
}

impl From<AlterTable> for Entry {
    fn from(alter: AlterTable) -> Entry {
        Entry::AlterTable { alter, inert: InertOptions::new() }
    }
}

impl From<RestoreBegun> for Entry {
    fn from(begun: RestoreBegun) -> Entry {
        Entry::RestoreBegun { begun, keyspace_options: BTreeMap::new() }
    }
}

/// The parameters of a cluster's bootstrap. This is not a log entry: the node that decides it sends the first state
/// itself to the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootstrapRecord {
    /// The cluster's random ID.
    pub cluster: Uuid,
    /// The cluster's human-readable name.
    pub name: String,
    /// The number of vnodes, which never changes.
    pub vnode_bits: VnodeBits,
    /// The founding nodes. They get the IDs 1, 2, ... in this order.
    pub members: Vec<Member>,
}

/// A founding node of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node's region and zone.
    pub zone: Zone,
    /// `host:port` where other nodes reach it.
    pub peer_address: String,
    /// `host:port` where clients reach it.
    pub client_address: String,
}

impl Entry {
    /// Encodes the entry.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT_VERSION];
        match self {
            Entry::CreateKeyspace { keyspace, inert } => inert::put_create_keyspace(&mut out, keyspace, inert),
            Entry::DropKeyspace(DropKeyspace { name, if_exists }) => {
                parts::put_text(begin(&mut out, 2), name);
                out.push(u8::from(*if_exists));
            }
            Entry::CreateTable { id, table } => {
                begin(&mut out, 3).extend_from_slice(id.0.as_bytes());
                put_table(&mut out, table);
            }
            Entry::DropTable(DropTable { keyspace, name, if_exists }) => {
                put_drop(&mut out, 4, keyspace, name, *if_exists)
            }
            Entry::AlterTable { alter, inert } => inert::put_alter_table(&mut out, alter, inert),
            Entry::TruncateTable { id, table } => put_truncate(&mut out, *id, table),
            Entry::CreateType(ask) => types::put_create(begin(&mut out, 7), ask),
            Entry::AlterType(ask) => types::put_alter(begin(&mut out, 8), ask),
            Entry::DropType(DropType { keyspace, name, if_exists }) => {
                put_drop(&mut out, 9, keyspace, name, *if_exists)
            }
            Entry::RestoreBegun { begun, keyspace_options } => inert::put_restore(&mut out, begun, keyspace_options),
            Entry::AlterKeyspace { name, inert, if_exists } => {
                inert::put_alter_keyspace(&mut out, name, inert, *if_exists)
            }
            Entry::CreateIndex(ask) => indexes::put_create(&mut out, ask),
            Entry::DropIndex(DropIndex { keyspace, name, if_exists }) => {
                put_drop(&mut out, 51, keyspace, name, *if_exists)
            }
            Entry::UndoBegun(begun) => undo::put_begun(&mut out, begun),
            Entry::UndoAnnounced(notices) => undo_notice::put_entry(&mut out, notices),
            Entry::RewindBegun { rewind, plan } => rewind::put_begun(&mut out, rewind, plan),
            Entry::RestoreOpened(restore) => instant::put_opened(&mut out, *restore),
            Entry::RestoreSwitched { restore, plan } => instant::put_switched(&mut out, *restore, plan),
            Entry::Restored(restore) => restore::put_end(&mut out, 11, *restore),
            Entry::RestoreGivenUp(restore) => restore::put_end(&mut out, 12, *restore),
            Entry::ServiceRestored(entries) => service::put(&mut out, entries),
            Entry::CreatedBy { role, creation } => creator::put(&mut out, role, creation),
            Entry::View(change) => views::put_change(&mut out, change),
            Entry::Role(change) => roles::put_change(&mut out, change),
            Entry::Certificates(change) => change.put(&mut out),
            Entry::Limits(change) => limits::put_change(&mut out, change),
            Entry::Settings(changes) => settings::put_entry(&mut out, changes),
            Entry::Repair(change) => repairs::put_change(&mut out, change),
            Entry::Voters(record) => voters::put_entry(&mut out, record),
            Entry::Topology(change) => change.put(&mut out),
            Entry::Sizing(change) => sizing::put_entry(&mut out, change),
            Entry::NodeStarted(node) => put_varint(begin(&mut out, 16), u64::from(node.0)),
            Entry::Join(change) => change.put(&mut out),
            Entry::NodeAddressed(moved) => addresses::put_entry(&mut out, moved),
            Entry::Withdrawn { node, vnodes } => put_placements(begin(&mut out, 32), node.0, vnodes),
            Entry::Compared { keyspace, vnodes } => put_placements(begin(&mut out, 33), keyspace.0, vnodes),
            Entry::PurgeSuspended { table, until } => suspension::put_suspended(&mut out, *table, *until),
            Entry::ReplicasMerged(merged) => suspension::put_merged(&mut out, merged),
            Entry::PurgeRuleConfirmed { node, epoch, at } => purge_rule::put_confirmed(&mut out, *node, *epoch, *at),
            Entry::ChangeStreamsConfirmed { node, epoch, at } => {
                change_streams::put_entry(&mut out, *node, *epoch, *at)
            }
            Entry::CountersClaimed { node, stopped, started } => {
                super::membership::counter_claims::put_entry(&mut out, *node, (*stopped, *started));
            }
            Entry::Recorded(recorded) => recorded.put(&mut out),
            Entry::History(change) => change.put(&mut out),
            Entry::RestoreOpenedInOutage(restore) => restore::put_end(&mut out, outage::KIND, *restore),
            Entry::LevelRaised(level) => put_varint(begin(&mut out, 48), u64::from(level.0)),
        }
        out
    }

    /// Decodes the output of [`Entry::encode`], and rejects anything else.
    pub fn decode(bytes: Bytes) -> Result<Entry> {
        let mut reader = Reader::new("metadata entry", bytes);
        let version = reader.u8()?;
        if version != FORMAT_VERSION {
            let reason = format!("format version {version} is not supported; this build reads {FORMAT_VERSION}");
            return Err(reader.corrupt(reason).into());
        }

        let entry = match reader.u8()? {
            1 => Entry::from(keyspace(&mut reader)?),
            2 => Entry::DropKeyspace(DropKeyspace { name: reader.text()?, if_exists: parts::flag(&mut reader)? }),
            3 => Entry::CreateTable { id: TableId(parts::uuid(&mut reader)?), table: table(&mut reader)? },
            4 => Entry::DropTable(DropTable {
                keyspace: reader.text()?,
                name: reader.text()?,
                if_exists: parts::flag(&mut reader)?,
            }),
            5 => Entry::from(alter::read(&mut reader)?),
            6 => Entry::TruncateTable {
                id: TableId(parts::uuid(&mut reader)?),
                table: TruncateTable { keyspace: reader.text()?, name: reader.text()? },
            },
            7 => Entry::CreateType(types::create(&mut reader)?),
            8 => Entry::AlterType(types::alter(&mut reader)?),
            9 => Entry::DropType(DropType {
                keyspace: reader.text()?,
                name: reader.text()?,
                if_exists: parts::flag(&mut reader)?,
            }),
            10 => Entry::from(restore::begun(&mut reader)?),
            rewind::KIND => rewind::begun(&mut reader)?,
            11 => Entry::Restored(parts::uuid(&mut reader)?),
            12 => Entry::RestoreGivenUp(parts::uuid(&mut reader)?),
            13 => Entry::CreateKeyspace { keyspace: keyspace(&mut reader)?, inert: inert::read_nonempty(&mut reader)? },
            14 => inert::alter_keyspace(&mut reader)?,
            15 => Entry::AlterTable { alter: alter::read(&mut reader)?, inert: inert::read_nonempty(&mut reader)? },
            50 => Entry::CreateIndex(indexes::create(&mut reader)?),
            51 => Entry::DropIndex(indexes::drop(&mut reader)?),
            52 => inert::restore(&mut reader)?,
            settings::KIND => settings::read_entry(&mut reader)?,
            service::KIND => service::read(&mut reader)?,
            creator::KIND => creator::read(&mut reader)?,
            views::KIND => Entry::View(views::read_change(&mut reader)?),
            kind if instant::KINDS.contains(&kind) => instant::read_entry(kind, &mut reader)?,
            undo::KIND => undo::begun(&mut reader)?,
            undo_notice::KIND => undo_notice::read_entry(&mut reader)?,
            16 => Entry::NodeStarted(NodeId(reader.varint_u32()?)),
            kind if join::KINDS.contains(&kind) => Entry::Join(join::read_change(kind, &mut reader)?),
            17 => Entry::NodeAddressed(addresses::read_entry(&mut reader)?),
            voters::KIND => Entry::Voters(Wire::read(&mut reader)?),
            32 => Entry::Withdrawn { node: NodeId(reader.varint_u32()?), vnodes: placements(&mut reader)? },
            33 => Entry::Compared { keyspace: KeyspaceId(reader.varint_u32()?), vnodes: placements(&mut reader)? },
            34 => suspension::suspended(&mut reader)?,
            35 => Entry::ReplicasMerged(suspension::merged(&mut reader)?),
            purge_rule::KIND => purge_rule::confirmed(&mut reader)?,
            change_streams::KIND => change_streams::read_entry(&mut reader)?,
            outage::KIND => Entry::RestoreOpenedInOutage(parts::uuid(&mut reader)?),
            super::membership::counter_claims::KIND => super::membership::counter_claims::read_entry(&mut reader)?,
            sizing::KIND => Entry::Sizing(Box::new(Wire::read(&mut reader)?)),
            history::RECORDED_KIND => RecordedEntry::read(&mut reader)?,
            kind if history::CHANGE_KINDS.contains(&kind) => history::read_change(kind, &mut reader)?,
            48 => Entry::LevelRaised(sections::level(&mut reader)?),
            kind if repairs::KINDS.contains(&kind) => Entry::Repair(repairs::read_change(kind, &mut reader)?),
            kind if topology::KINDS.contains(&kind) => Entry::Topology(topology::read_change(kind, &mut reader)?),
            kind if roles::KINDS.contains(&kind) => Entry::Role(roles::read_change(kind, &mut reader)?),
            kind if revocations::KINDS.contains(&kind) => {
                Entry::Certificates(revocations::read_change(kind, &mut reader)?)
            }
            kind if limits::KINDS.contains(&kind) => Entry::Limits(limits::read_change(kind, &mut reader)?),
            other => return Err(reader.corrupt(format!("unknown entry kind {other}")).into()),
        };

        reader.end()?;
        Ok(entry)
    }
}

/// Appends an entry's kind, and returns the buffer for its body.
fn begin(out: &mut Vec<u8>, kind: u8) -> &mut Vec<u8> {
    out.push(kind);
    out
}

pub(super) fn put_keyspace(out: &mut Vec<u8>, kind: u8, keyspace: &CreateKeyspace) {
    out.push(kind);
    parts::put_text(out, &keyspace.name);
    parts::put_replication(out, &keyspace.replication);
    out.push(u8::from(keyspace.if_not_exists));
}

fn keyspace(reader: &mut Reader) -> Result<CreateKeyspace> {
    let name = reader.text()?;
    let replication = parts::replication(reader)?;
    Ok(CreateKeyspace { name, replication, if_not_exists: parts::flag(reader)? })
}

fn put_drop(out: &mut Vec<u8>, kind: u8, keyspace: &str, name: &str, if_exists: bool) {
    out.push(kind);
    parts::put_text(out, keyspace);
    parts::put_text(out, name);
    out.push(u8::from(if_exists));
}

fn put_truncate(out: &mut Vec<u8>, id: TableId, TruncateTable { keyspace, name }: &TruncateTable) {
    begin(out, 6).extend_from_slice(id.0.as_bytes());
    parts::put_text(out, keyspace);
    parts::put_text(out, name);
}

fn put_table(out: &mut Vec<u8>, table: &CreateTable) {
    parts::put_text(out, &table.keyspace);
    parts::put_text(out, &table.name);
    put_columns(out, &table.columns);
    parts::put_options(out, &table.options);
    out.push(u8::from(table.if_not_exists));
}

pub(super) fn put_columns(out: &mut Vec<u8>, columns: &[ColumnDefinition]) {
    put_varint(out, columns.len() as u64);
    for column in columns {
        parts::put_text(out, &column.name);
        parts::put_type_and_kind(out, &column.ty, column.kind);
    }
}

pub(super) fn columns(reader: &mut Reader) -> Result<Vec<ColumnDefinition>> {
    parts::list(reader, |reader| {
        let name = reader.text()?;
        let (ty, kind) = parts::type_and_kind(reader)?;
        Ok(ColumnDefinition { name, ty, kind })
    })
}

/// Appends the ID of a node or keyspace, and then vnodes with their placement versions.
fn put_placements(out: &mut Vec<u8>, id: u32, vnodes: &BTreeMap<Vnode, u64>) {
    put_varint(out, u64::from(id));
    put_varint(out, vnodes.len() as u64);
    for (vnode, placement) in vnodes {
        put_varint(out, u64::from(vnode.0));
        put_varint(out, *placement);
    }
}

fn placements(reader: &mut Reader) -> Result<BTreeMap<Vnode, u64>> {
    parts::ascending(reader, |reader| Ok((Vnode(reader.varint_u32()?), reader.varint()?)))
}

fn table(reader: &mut Reader) -> Result<CreateTable> {
    Ok(CreateTable {
        keyspace: reader.text()?,
        name: reader.text()?,
        columns: columns(reader)?,
        options: parts::options(reader)?,
        if_not_exists: parts::flag(reader)?,
    })
}
