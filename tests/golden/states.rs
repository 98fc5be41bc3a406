#![allow(clippy::unwrap_used, reason = "tests")]
//! A store in every state in which data can be once it was written: what is read never depends on which it is.
//!
//! ```text
//! all at once    memtable ─► the log, read back ─► a file ─► compacted, later and later ─► opened again
//! one by one     what came before, in a file, compacted ─► the last in memory ─► in a file of its own ─► one file
//! ```

use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::{Assembler, Extent, Next, PageLimits, ReadAnswer, ResultRow};
use trefoil_model::codec::entry::{Entries, Trust};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::reconcile::expire_row;
use trefoil_model::{
    Bound, ClusteringKey, ColumnId, CompactionOptions, Deletion, Direction, Durability, Fragment, Identity, KeyspaceId,
    Mutation, MutationId, NodeId, Order, PartitionKey, RangeDeletion, ReadCommand, Slice, Stamp, Stream, TableId,
    Target, Type, VnodeBits,
};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::store::{Access, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

/// `(p text, c int, d int, v int, w int, s int static, m map<text, int>, PRIMARY KEY (p, c, d))`
pub const TABLE: TableId = TableId(Uuid::from_u128(1));
/// The same key, and `v counter`.
pub const COUNTERS: TableId = TableId(Uuid::from_u128(2));

pub const V: ColumnId = ColumnId(1);
pub const W: ColumnId = ColumnId(2);
pub const S: ColumnId = ColumnId(3);
pub const M: ColumnId = ColumnId(4);

/// Their names, in the order of their numbers.
const NAMES: [&str; 4] = ["v", "w", "s", "m"];

const CLUSTERING: [(Type, Order); 2] = [(Type::Int, Order::Ascending), (Type::Int, Order::Ascending)];
const KEYSPACE: KeyspaceId = KeyspaceId(3);

/// Of both tables.
const LATENESS_S: u32 = 100;

/// The one partition that is written.
pub fn partition() -> PartitionKey {
    PartitionKey::from_bytes(Bytes::from_static(b"p"))
}

fn ints(values: &[i32]) -> Vec<Bytes> {
    values.iter().map(|value| Bytes::copy_from_slice(&value.to_be_bytes())).collect()
}

/// The row of these values of `c` and `d`.
pub fn key(place: [i32; 2]) -> ClusteringKey {
    ClusteringKey::encode(&ints(&place), &CLUSTERING).unwrap()
}

pub fn before(prefix: &[i32]) -> Bound {
    Bound::before(&ints(prefix), &CLUSTERING).unwrap()
}

pub fn after(prefix: &[i32]) -> Bound {
    Bound::after(&ints(prefix), &CLUSTERING).unwrap()
}

/// A store that holds one partition of one table.
pub struct Held {
    vfs: MemoryVfs,
    store: Store,
    table: TableId,
    sequence: u64,
    /// The latest second at which any of it was compacted.
    pub compacted_s: i64,
}

fn identity() -> Identity {
    Identity { cluster: Uuid::from_u128(7), node: NodeId(5), vnode_bits: VnodeBits::DEFAULT }
}

fn open(vfs: &MemoryVfs) -> Store {
    let options = StoreOptions {
        directory: "node".into(),
        segment_bytes: 16 << 10,
        log_kept_bytes_max: 0,
        memtable_budget_bytes: 1 << 20,
        cache_bytes: 1 << 20,
        snapshots: Default::default(),
        opening_threads: None,
    };
    let spec = |id, columns| TableSpec {
        id,
        keyspace: KEYSPACE,
        durability: Durability::Commit,
        lateness_s: LATENESS_S,
        compaction: CompactionOptions::default(),
        space: Default::default(),
        content: Default::default(),
        live: None,
        clustering: CLUSTERING.to_vec(),
        columns,
        label: Default::default(),
    };
    let map = Type::Map { key: Arc::new(Type::Text), value: Arc::new(Type::Int), frozen: false };
    let columns = vec![(V, Type::Int), (W, Type::Int), (S, Type::Int), (M, map)];
    let tables = [spec(TABLE, columns), spec(COUNTERS, vec![(V, Type::Counter)])];
    Store::open(Arc::new(vfs.clone()), options, identity(), &tables).unwrap()
}

impl Held {
    /// Nothing of this table yet.
    pub fn new(table: TableId) -> Held {
        let vfs = MemoryVfs::new();
        Held { store: open(&vfs), vfs, table, sequence: 0, compacted_s: 0 }
    }

    /// Ends without closing anything, as a killed process does, and is opened again.
    pub fn restart(self) -> Held {
        let Held { vfs, store, table, sequence, compacted_s } = self;
        drop(store);
        Held { store: open(&vfs), vfs, table, sequence, compacted_s }
    }

    pub fn write(&mut self, mutation: &Mutation) {
        self.sequence += 1;
        let name = MutationId { origin: NodeId(5), incarnation: 1, sequence: self.sequence };
        let stamp = Stamp(self.sequence as i64);
        let record = CheckedRecord::encode(RecordKind::Named(name), KEYSPACE, stamp, mutation);
        let mut ends = Vec::new();
        self.store.append(std::slice::from_ref(&record), &mut ends).unwrap();
        self.store.sync().unwrap();
        self.store.insert(&record, ends[0]).unwrap();
    }

    pub fn flush(&self) {
        self.store.flush(None).unwrap();
    }

    /// Makes one file of all there are, at this second; what is in memory stays there.
    pub fn compact(&mut self, now_s: i64) {
        self.store.merger().compact_table(self.table, now_s, &Unpaced).unwrap();
        self.compacted_s = self.compacted_s.max(now_s);
    }

    /// Every replica has had for long what was stamped by then.
    pub fn reconcile(&self, through: Stamp) {
        let vnode = identity().vnode_bits.vnode(partition().token());
        self.store.purge_rules().raise_purged_through(&[(KEYSPACE, vnode, through)]).unwrap();
    }

    /// The partition as a replica answers it.
    fn read(&self, now_s: i64) -> ReadAnswer {
        let command = ReadCommand {
            table: self.table,
            target: Target::Partition(partition()),
            slices: vec![Slice::all()],
            direction: Direction::Forward,
            after: None,
            now_s,
            limit_rows: u32::MAX,
            limit_bytes: u32::MAX,
        };
        let page = self.store.read(&command, Access::Disk).unwrap();
        let mut entries = Entries::new(page.entries, Trust::Checked);
        let fragments = std::iter::from_fn(|| entries.next().unwrap()).collect();
        ReadAnswer { fragments, end: page.end, repaired: false }
    }

    /// All of it, deletions too, as the one write that would bring it about.
    pub fn content(&self) -> Mutation {
        let mut content = Mutation::new(self.table, partition());
        let mut opened: Option<(Bound, Deletion)> = None;
        for fragment in self.read(0).fragments {
            match fragment {
                Fragment::Partition(header) => {
                    content.deletion = header.deletion;
                    content.static_row = header.static_row.map(|row| row.decode().unwrap());
                }
                Fragment::Row(key, row) => content.rows.push((key, row.decode().unwrap())),
                Fragment::Change(end, next) => {
                    if let Some((start, deletion)) = opened.take() {
                        content.ranges.push(RangeDeletion { start, end: end.clone(), deletion });
                    }
                    opened = next.map(|deletion| (end, deletion));
                }
            }
        }
        content
    }

    /// Fails unless this is all there is. What had expired when it was compacted may have lost its value.
    pub fn holds(&self, expected: &Mutation, what: &str) {
        let found = expired(self.content(), self.compacted_s);
        assert_eq!(found, expired(expected.clone(), self.compacted_s), "{what}, compacted at {} s", self.compacted_s);
    }

    /// What a client is shown at a second: of each row its clustering key and what is not null.
    pub fn shown(&self, now_s: i64) -> String {
        let limits = PageLimits { rows: u32::MAX, bytes: u64::MAX, rows_per_partition: None };
        let mut page = Assembler::new(limits, now_s, [V, W, S, M].into_iter().collect(), None);
        page.begin_target(Extent::WholePartitions);
        assert_eq!(page.take(self.read(now_s)).unwrap(), Next::Complete);
        let rows: Vec<String> = page.into_rows().iter().map(|row| words(row, now_s)).collect();
        rows.join(" | ")
    }
}

/// The same write, with what has expired by then marked so.
fn expired(mut write: Mutation, now_s: i64) -> Mutation {
    write.static_row = write.static_row.map(|row| expire_row(row, now_s));
    write.rows = write.rows.into_iter().map(|(key, row)| (key, expire_row(row, now_s))).collect();
    write
}

fn words(row: &ResultRow, now_s: i64) -> String {
    let place = row.clustering.as_ref().map_or(Vec::new(), |key| key.decode(&CLUSTERING).unwrap());
    let place: Vec<String> = place.iter().map(|value| number(value).to_string()).collect();
    let mut words = if place.is_empty() { "-".to_owned() } else { place.join(",") };
    for part in row.static_row.as_deref().into_iter().chain([&row.row]) {
        for (column, cell) in &part.cells {
            words.extend(cell.bytes_at(now_s).map(|value| format!(" {}={}", name(*column), number(&value))));
        }
        for (column, map) in &part.complex {
            for (key, value) in map.values_at(now_s) {
                words += &format!(" {}[{}]={}", name(*column), str::from_utf8(key).unwrap(), number(value));
            }
        }
    }
    words
}

fn name(column: ColumnId) -> &'static str {
    NAMES[column.0 as usize - 1]
}

/// An int or a counter.
fn number(bytes: &[u8]) -> i64 {
    match <[u8; 4]>::try_from(bytes) {
        Ok(int) => i64::from(i32::from_be_bytes(int)),
        Err(_) => i64::from_be_bytes(bytes.try_into().unwrap()),
    }
}

/// Makes the writes, all to one table, in this order and in the other, and calls `check` in each state in which they
/// are then, with a name for it. `times_s`, which ascend, are the seconds at which they are compacted.
pub fn in_every_state(writes: &[Mutation], times_s: &[i64], check: impl Fn(&Held, &str)) {
    let forth: Vec<&Mutation> = writes.iter().collect();
    let back: Vec<&Mutation> = writes.iter().rev().collect();
    for writes in [forth, back] {
        all_at_once(&writes, times_s, &check);
        times_s.iter().for_each(|now_s| one_by_one(&writes, *now_s, &check));
    }
}

fn all_at_once(writes: &[&Mutation], times_s: &[i64], check: &impl Fn(&Held, &str)) {
    let mut held = Held::new(writes[0].table);
    writes.iter().for_each(|write| held.write(write));
    check(&held, "in memory");
    held = held.restart();
    check(&held, "read back from the log");
    held.flush();
    check(&held, "in a file");
    for now_s in times_s {
        held.compact(*now_s);
        check(&held, "in a file that was compacted");
    }
    check(&held.restart(), "in a file that was opened again");
}

/// A replica that has compacted what it had before the last one came.
fn one_by_one(writes: &[&Mutation], now_s: i64, check: &impl Fn(&Held, &str)) {
    let mut held = Held::new(writes[0].table);
    let (last, before) = writes.split_last().unwrap();
    for write in before {
        held.write(write);
        held.flush();
        held.compact(now_s);
    }
    held.write(last);
    check(&held, "the last in memory");
    held.flush();
    check(&held, "the last in a file of its own");
    held.compact(now_s);
    check(&held, "all in one file");
}
