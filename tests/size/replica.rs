//! The only replica of a keyspace, without threads: a store, and the calls that the server makes to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::entry::{Trust, read_entry};
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Direction, Fragment, Identity, Instant, KeyspaceId, Mutation, NodeId, Page, ReadCommand, Stamp, Table, Target,
    Vnode, VnodeBits,
};
use trefoil_storage::received::exchange::{Exchange, PURGE_AFTER_US};
use trefoil_storage::received::id_allocator::{CLOSED_BEHIND_US, MutationIdAllocator};
use trefoil_storage::store::Store;
use trefoil_storage::vfs::Vfs;

use crate::tables::{self, KEYSPACE, SECOND_US, START_US};

pub const DIRECTORY: &str = "/node";

const NODE: NodeId = NodeId(1);
const SEGMENT_BYTES: u64 = 64 << 10;

/// What a node starts from.
pub struct Node {
    pub vfs: Arc<dyn Vfs>,
    pub tables: Vec<Table>,
    identity: Identity,
    keyspace: KeyspaceId,
}

impl Node {
    pub fn new(vfs: impl Vfs, vnode_bits: VnodeBits, statements: &[String]) -> Node {
        let state = tables::cluster_state(&["a"], vnode_bits, statements);
        Node {
            vfs: Arc::new(vfs),
            tables: state.schema().stored_tables().map(|table| Table::clone(table)).collect(),
            identity: Identity { cluster: state.cluster(), node: NODE, vnode_bits },
            keyspace: state.schema().keyspace_named(KEYSPACE).unwrap().id,
        }
    }

    pub fn open(&self) -> Store {
        tables::open(self.vfs.clone(), DIRECTORY.into(), SEGMENT_BYTES, self.identity, &self.tables)
    }
}

pub struct Replica {
    pub store: Store,
    keyspace: KeyspaceId,
    vnode_bits: VnodeBits,
    id_allocator: MutationIdAllocator,
    exchange: Exchange,
    /// The purge watermarks that the next save makes durable.
    raising: Vec<(KeyspaceId, Vnode, Stamp)>,
}

impl Replica {
    /// Starts at [`START_US`], on a store that has not taken writes before.
    pub fn start(node: &Node) -> Replica {
        let (keyspace, vnode_bits) = (node.keyspace, node.identity.vnode_bits);
        let id_allocator = MutationIdAllocator::new(NODE, Stamp(START_US)).unwrap();
        let mut exchange = Exchange::new(NODE, id_allocator.incarnation(), Stamp(0), PURGE_AFTER_US);
        for vnode in (0..vnode_bits.count()).map(Vnode) {
            exchange.place((keyspace, vnode), 1, &[NODE], Instant(0));
        }
        Replica { store: node.open(), keyspace, vnode_bits, id_allocator, exchange, raising: Vec::new() }
    }

    /// Logs, syncs and inserts one mutation.
    pub fn write(&mut self, mutation: &Mutation, at_us: i64) {
        let name = self.id_allocator.name(self.keyspace, self.vnode_bits.vnode(mutation.key.token()));
        let record = CheckedRecord::encode(RecordKind::Named(name), self.keyspace, Stamp(at_us), mutation);
        assert!(self.store.begin_append(record.stamp()) < record.stamp(), "the write is below the closed timestamp");
        let mut ends = Vec::new();
        self.store.append(std::slice::from_ref(&record), &mut ends).unwrap();
        self.store.sync().unwrap();
        self.store.insert(&record, ends[0]).unwrap();
    }

    /// Advances the closed timestamp, saves the reconciled and purge watermarks, and releases the log, in the order of
    /// `server/src/replication`.
    pub fn save_watermarks(&mut self, now_us: i64) {
        let Replica { store, exchange, raising, .. } = self;
        let now = Instant((now_us - START_US) as u64);
        let closed = store.close_through(exchange.publish(Stamp(now_us - CLOSED_BEHIND_US)));
        for (slice, set) in store.replication_state().take_grown() {
            exchange.own_changed(slice, &set, now);
        }
        exchange.close(closed);
        store.purge_rules().raise_purged_through(raising).unwrap();
        let reconciled = exchange.raised();
        store.replication_state().save_reconciled(&reconciled).unwrap();
        exchange.saved(&reconciled, now);
        store.replication_log().held_everywhere(BTreeMap::new()).unwrap();
        let raised = exchange.purgeable(&BTreeSet::new(), &BTreeSet::new(), now);
        *raising = raised.into_iter().map(|((keyspace, vnode), to)| (keyspace, vnode, to)).collect();
    }
}

/// A read of everything in `target`, in one page.
pub fn read_command(table: &Table, target: Target, now_us: i64) -> ReadCommand {
    ReadCommand {
        table: table.id,
        target,
        slices: Vec::new(),
        direction: Direction::Forward,
        after: None,
        now_s: now_us / SECOND_US,
        limit_rows: u32::MAX,
        limit_bytes: u32::MAX,
    }
}

/// The `p`, `c` and `v` of each row of a page. A deleted or expired row has no value.
pub fn rows_of(table: &Table, page: &Page, now_us: i64) -> Vec<(i64, i64, Option<Bytes>)> {
    let number = |bytes: &[u8]| i64::from_be_bytes(bytes.try_into().unwrap());
    let (types, now_s) = (table.clustering_types(), now_us / SECOND_US);
    let (mut entries, mut p, mut rows) = (Reader::new("page", page.entries.clone()), None, Vec::new());
    while entries.remaining() > 0 {
        match read_entry(&mut entries, Trust::Checked).unwrap() {
            Fragment::Partition(header) => p = Some(number(header.key.bytes())),
            Fragment::Row(key, row) => {
                let row = row.decode().unwrap();
                let value = row.cells.first().and_then(|(_, cell)| cell.value_at(now_s)).cloned();
                assert_eq!(value.is_some(), row.is_visible_at(now_s), "{row:?}");
                rows.push((p.unwrap(), number(&key.decode(&types).unwrap()[0]), value));
            }
            Fragment::Change(..) => panic!("no range was deleted"),
        }
    }
    rows
}
