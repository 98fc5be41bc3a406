//! Backups from one zone, on three real stores: what each replica uploads, and what a restore then shows.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use trefoil_meta::metadata::{
    BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, RestoreBegun, RestoredTable, apply, initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    ColumnDefinition, ColumnId, ColumnKind, CompactionOptions, CreateKeyspace, CreateTable, Direction, Durability,
    Identity, KeyspaceId, LiveColumns, Merge, Mutation, MutationId, NodeId, ScanRange, Slice, Stamp, Table, TableId,
    TableOptions, Timestamps, TokenRange, Type, Vnode, VnodeBits,
};
use trefoil_storage::commitlog::{Logged, Position};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::memtable::Memtable;
use trefoil_storage::received::ReceivedSets;
use trefoil_storage::sstable::{Access, BlockCache, FragmentStream, Sstable};
use trefoil_storage::store::{Content, SnapshotScope, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use crate::archive::{Mark, part_of};
use crate::naive::{CLUSTERING, TABLE, delete_rows, partition_key, row_key, rows, value};
use crate::objects::formats::sections::PartSections;
use crate::objects::{LogChunk, LogChunkHead, Manifest, Part, RequiredRegions, Scope};
use crate::restore::partitions::VisibleRows;
use crate::restore::{LogTail, PointInTime, Reached, Span, TableCopies};

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
const ALL: [NodeId; 3] = [A, B, C];
const SECOND_US: i64 = 1_000_000;

/// Zones a, b and c with one node each, and a table as a driver creates it. All rows are in one partition.
struct World {
    state: Arc<ClusterState>,
    keyspace: KeyspaceId,
    partition: u8,
    now: Stamp,
    sequence: u64,
    stores: BTreeMap<NodeId, Store>,
    logs: BTreeMap<NodeId, Vec<Logged>>,
    marks: BTreeMap<NodeId, Mark>,
    parts: Vec<Part>,
    /// The uploaded SSTables, by key.
    objects: BTreeMap<String, Vec<u8>>,
}

fn applied(state: &ClusterState, entry: &Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    verdict.unwrap();
    next
}

fn cluster(copies: u32) -> ClusterState {
    let member = |name: &str| Member {
        zone: Zone { region: "eu".to_owned(), name: name.to_owned() },
        peer_address: format!("{name}:1"),
        client_address: format!("{name}:2"),
    };
    let (vnode_bits, members) = (VnodeBits::new(2).unwrap(), ["a", "b", "c"].map(member).to_vec());
    let bootstrap = BootstrapRecord { cluster: Uuid::from_u128(1), name: "c".to_owned(), vnode_bits, members };
    let replication = BTreeMap::from([("eu".to_owned(), copies)]);
    let keyspace = CreateKeyspace { name: "ks".to_owned(), replication, if_not_exists: false };
    let table = CreateTable {
        keyspace: "ks".to_owned(),
        name: "t".to_owned(),
        columns: vec![ColumnDefinition { name: "k".to_owned(), ty: Type::Blob, kind: ColumnKind::PartitionKey }],
        options: TableOptions { timestamps: Timestamps::Any, ..TableOptions::default() },
        if_not_exists: false,
    };
    let entries = [Entry::from(keyspace), Entry::CreateTable { id: TABLE, table }];
    entries.iter().fold(initial_state(&bootstrap, Level::NEWEST).unwrap(), |state, entry| applied(&state, entry))
}

fn open(state: &ClusterState, node: NodeId, keyspace: KeyspaceId) -> Store {
    let options = StoreOptions {
        directory: "/node".into(),
        segment_bytes: 16 << 10,
        log_kept_bytes_max: 0,
        memtable_budget_bytes: 1 << 20,
        cache_bytes: 1 << 20,
        snapshots: Default::default(),
        opening_threads: None,
    };
    let spec = TableSpec {
        id: TABLE,
        keyspace,
        durability: Durability::Commit,
        lateness_s: 1,
        compaction: CompactionOptions::default(),
        space: Default::default(),
        content: Content::Whole,
        live: None,
        clustering: CLUSTERING.to_vec(),
        columns: vec![(ColumnId(1), Type::Blob)],
        label: Default::default(),
    };
    let identity = Identity { cluster: state.cluster(), node, vnode_bits: state.ring().vnode_bits() };
    Store::open(Arc::new(MemoryVfs::new()), options, identity, &[spec]).unwrap()
}

impl World {
    fn new(copies: u32) -> World {
        let state = Arc::new(cluster(copies));
        let keyspace = state.schema().table(TABLE).unwrap().keyspace;
        World {
            stores: ALL.into_iter().map(|node| (node, open(&state, node, keyspace))).collect(),
            state,
            keyspace,
            partition: 0,
            now: Stamp(1_000 * SECOND_US),
            sequence: 0,
            logs: BTreeMap::new(),
            marks: BTreeMap::new(),
            parts: Vec::new(),
            objects: BTreeMap::new(),
        }
    }

    fn vnode(&self) -> Vnode {
        self.state.ring().vnode_bits().vnode(partition_key(self.partition).token())
    }

    fn tick(&mut self) -> Stamp {
        self.now.0 += 10 * SECOND_US;
        self.now
    }

    fn change(&mut self, entry: &Entry) {
        self.state = Arc::new(applied(&self.state, entry));
    }

    fn deliver(&mut self, record: &CheckedRecord, nodes: &[NodeId]) {
        for node in nodes {
            let (store, mut ends) = (&self.stores[node], Vec::new());
            store.append(std::slice::from_ref(record), &mut ends).unwrap();
            store.sync().unwrap();
            store.insert(record, ends[0]).unwrap();
            self.logs.entry(*node).or_default().push(Logged { end: ends[0], record: record.clone() });
        }
    }

    fn row(&self, row: i32, timestamp: Stamp) -> Mutation {
        rows(self.partition, [(row, value("v", timestamp.0))])
    }

    fn send(&mut self, mutation: &Mutation, nodes: &[NodeId]) -> CheckedRecord {
        self.sequence += 1;
        let name = MutationId { origin: B, incarnation: 1, sequence: self.sequence };
        let record = CheckedRecord::encode(RecordKind::Named(name), self.keyspace, self.now, mutation);
        self.deliver(&record, nodes);
        record
    }

    fn write(&mut self, row: i32, nodes: &[NodeId]) -> CheckedRecord {
        let now = self.tick();
        let mutation = self.row(row, now);
        self.send(&mutation, nodes)
    }

    /// Returns the tombstone.
    fn delete(&mut self, row: i32) -> Mutation {
        let now = self.tick();
        let mutation = delete_rows(self.partition, row, row, now.0);
        self.send(&mutation, &ALL);
        mutation
    }

    fn repair(&mut self, mutation: &Mutation, known_through: Stamp, node: NodeId) {
        let (kind, now) = (RecordKind::Nameless { composer: C, known_through }, self.tick());
        let record = CheckedRecord::encode(kind, self.keyspace, now, mutation);
        self.deliver(&record, &[node]);
    }

    /// Purges all tombstones of one replica, and returns its purge watermark.
    fn purge(&mut self, node: NodeId) -> Stamp {
        let (through, now) = (self.tick(), self.tick());
        let store = &self.stores[&node];
        store.purge_rules().raise_purged_through(&[(self.keyspace, self.vnode(), through)]).unwrap();
        store.flush(None).unwrap();
        store.merger().compact_table(TABLE, now.seconds(), &Unpaced).unwrap();
        through
    }

    fn mark(&mut self) -> Stamp {
        let now = self.tick();
        for (node, store) in &self.stores {
            self.marks.insert(*node, Mark::take(*node, store, self.state.clone(), Scope::All, now.0, || now));
        }
        now
    }

    /// Makes the part of a node that has these watermarks. Returns the number of SSTables that it uploads.
    fn upload(&mut self, node: NodeId, (reconciled, purged): (Stamp, Stamp)) -> usize {
        let now = self.tick();
        let (store, mark, state) = (&self.stores[&node], &self.marks[&node], &*self.state);
        let before = mark.before_snapshot(|_| reconciled);
        let snapshot =
            store.snapshotter().create_backup_snapshot(Uuid::nil(), SnapshotScope::All, now.0, None).unwrap();
        let mut sections = PartSections { token_bounds: store.token_bounds(), ..PartSections::default() };
        let mut parts = self.parts.clone();
        parts.retain(|part| mark.suppliers().contains(&part.node));
        let share = mark.share(&snapshot, state, before, |_| purged, &parts, &mut sections).unwrap();
        let mut part = part_of(snapshot.owner, Uuid::nil(), &share.snapshot, state, 1, |_| None, now);
        for file in &part.files {
            let mut bytes = vec![0; file.meta.bytes as usize];
            store.open_sealed(file.meta.id).unwrap().unwrap().read_at(&mut bytes, 0).unwrap();
            self.objects.insert(file.key(), bytes);
        }
        share.complete(&mut part);
        part.sections = sections;
        self.parts.push(Part::decode(&part.key(), &part.encode()).unwrap());
        share.snapshot.files.len()
    }

    fn upload_all(&mut self, reconciled: Stamp) -> [usize; 3] {
        ALL.map(|node| self.upload(node, (reconciled, Stamp::default())))
    }

    /// The whole log of a node.
    fn chunk(&self, node: NodeId) -> LogChunk {
        let head = LogChunkHead {
            cluster: self.state.cluster(),
            node,
            number: 1,
            from: Position::default(),
            to: Position { segment: u64::MAX, offset: 0 },
            reported: self.now,
            made_at: self.now,
            records: 0,
            stamps: None,
            names: ReceivedSets::new(),
            states: Vec::new(),
        };
        let log = self.logs.get(&node).map_or(&[][..], Vec::as_slice);
        LogChunk::new(head, log, self.state.ring().vnode_bits())
    }

    /// The rows that a restore to the present shows if the manifest lists `nodes`, and whose SSTables it reads.
    fn restore(&self, nodes: &[NodeId]) -> (Vec<i32>, Vec<NodeId>) {
        let manifest = Manifest {
            cluster: self.state.cluster(),
            backup: Uuid::nil(),
            name: String::new(),
            tag: String::new(),
            scope: Scope::All,
            began_at: Stamp::default(),
            cut: self.now,
            state: self.state.encode().into(),
            parts: Vec::new(),
            chunks: Vec::new(),
            absent: Vec::new(),
        };
        let mut tails = Vec::new();
        for part in self.parts.iter().filter(|part| nodes.contains(&part.node)) {
            let mut tail = LogTail::new(part.clone()).unwrap();
            tail.take(vec![self.chunk(part.node).head], Span::new(&manifest, self.now)).unwrap();
            tails.push(tail);
        }
        let reached = Reached::new(manifest, self.now, tails, RequiredRegions::default()).unwrap();
        reached.check_complete().unwrap();
        let found = reached.resolve();
        let point =
            PointInTime { at: found.at, state: &found.state, sources: &found.sources, findings: &found.findings };
        assert!(point.logs().keys().eq(nodes));
        let copies = TableCopies::new(point, (self.keyspace, TABLE));
        (self.read(point, &copies), copies.of(self.vnode()).to_vec())
    }

    fn read(&self, point: PointInTime<'_>, copies: &TableCopies) -> Vec<i32> {
        let (memtable, all) = (Arc::new(Memtable::new()), [Slice::all()]);
        for (node, log) in &self.logs {
            let Some(part) = self.parts.iter().find(|part| part.node == *node) else { continue };
            // Earlier records may be in chunks before the part's first.
            for logged in log.iter().filter(|it| it.end > part.position && copies.includes(point, *node, it)) {
                memtable.insert(logged.record.token(), &logged.record.mutation().unwrap()).unwrap();
            }
        }
        let mut streams: Vec<FragmentStream> = Vec::new();
        streams.extend(memtable.partition(&partition_key(self.partition), &all, Direction::Forward).unwrap());
        for file in copies.files(point, self.vnode(), TokenRange::ALL) {
            let (vfs, path) = (MemoryVfs::new(), Path::new("/bucket/object"));
            vfs.create_dir(Path::new("/bucket")).unwrap();
            vfs.create(path).unwrap().write_at(&self.objects[&file.key()], 0).unwrap();
            let sstable = Arc::new(Sstable::open(&vfs, path, Arc::new(BlockCache::new(0))).unwrap());
            streams.push(sstable.scan(ScanRange::default(), &all, Direction::Forward, Access::Disk).unwrap());
        }
        let columns: LiveColumns = [ColumnId(1)].into_iter().collect();
        let visible = VisibleRows::new(Merge::new(streams, Direction::Forward), &columns, self.now.seconds());
        let keys: Vec<_> = visible.map(|row| row.unwrap().0).collect();
        (0..10).filter(|row| keys.contains(&Some(row_key(*row)))).collect()
    }
}

#[test]
fn writes_that_the_supplier_missed_are_restored_although_it_died_during_the_backup() {
    let mut world = World::new(3);
    world.write(1, &ALL);
    let marked = world.mark();
    world.write(2, &[B, C]);
    assert_eq!(world.upload_all(marked), [1, 0, 0]);
    world.write(3, &[B, C]);
    assert_eq!(world.restore(&ALL), (vec![1, 2, 3], vec![A]));
    assert_eq!(world.restore(&[B, C]), (vec![1, 2, 3], vec![A]));
    // A prune keeps what the parts of the manifest list.
    assert!(world.parts.iter().all(|part| part.files == world.parts[0].files));
}

#[test]
fn nothing_is_borrowed_from_a_supplier_that_may_lack_a_write_before_the_mark() {
    let mut world = World::new(3);
    let reconciled = world.write(1, &ALL).stamp();
    world.write(2, &[B, C]);
    let marked = world.mark();
    let (supplier, nobody) = (&world.marks[&A], BTreeSet::new());
    assert!(!supplier.can_supply(None, &nobody, |_| marked));
    assert!(!supplier.can_supply(Some(marked), &nobody, |_| reconciled));
    assert!(supplier.can_supply(Some(marked), &nobody, |_| marked));
    assert!(supplier.can_supply(Some(marked), &BTreeSet::from([C]), |_| reconciled), "waiting would not help");
    assert_eq!(world.upload_all(reconciled), [1, 1, 1]);
    assert_eq!(world.restore(&[A, C]).0, [1, 2]);
}

#[test]
fn late_duplicates_and_old_repair_data_do_not_revive_rows_that_the_supplier_has_purged() {
    let mut world = World::new(3);
    let (duplicate, repaired) = (world.write(1, &ALL), world.write(2, &ALL));
    world.write(3, &ALL);
    world.delete(1);
    world.delete(2);
    let purged = world.purge(A);
    let marked = world.mark();
    world.deliver(&duplicate, &[B]);
    let (old, new) = (world.row(2, repaired.stamp()), world.row(4, marked));
    world.repair(&old, repaired.stamp(), C);
    world.repair(&new, purged, C);
    assert_eq!(ALL.map(|node| world.upload(node, (marked, purged))), [1, 0, 0]);
    assert_eq!(world.restore(&[B, C]).0, [3, 4]);
}

#[test]
fn a_vnode_without_a_replica_in_the_first_zone_is_supplied_by_the_next() {
    let mut world = World::new(2);
    while world.state.ring().is_replica(world.state.schema().keyspace(world.keyspace).unwrap(), world.vnode(), A) {
        world.partition += 1;
    }
    world.write(1, &[B, C]);
    let marked = world.mark();
    assert_eq!(ALL.map(|node| Vec::from_iter(world.marks[&node].suppliers())), [vec![], vec![A], vec![A, B]]);
    assert_eq!(world.upload_all(marked), [0, 1, 0]);
    world.write(2, &[C]);
    assert_eq!(world.restore(&ALL), (vec![1, 2], vec![B]));
}

/// Only B and C still have the tombstone that hides a backdated write to row 1.
fn backdate(world: &mut World) {
    let until = Stamp(world.now.0 + 3_600 * SECOND_US);
    world.change(&Entry::PurgeSuspended { table: TABLE, until });
    let backdated = world.row(1, Stamp(1));
    world.tick();
    world.send(&backdated, &ALL);
}

#[test]
fn every_replica_uploads_a_table_whose_backdated_writes_are_not_merged_yet() {
    let mut world = World::new(3);
    world.write(2, &ALL);
    world.delete(1);
    world.purge(A);
    backdate(&mut world);
    let marked = world.mark();
    assert!(!world.upload_all(marked).contains(&0));
    assert_eq!(world.restore(&ALL), (vec![2], ALL.to_vec()));
}

#[test]
fn a_table_is_not_borrowed_if_a_suspension_began_and_ended_during_the_upload_of_its_supplier() {
    let mut world = World::new(3);
    world.write(2, &ALL);
    world.delete(1);
    let purged = world.purge(A);
    let marked = world.mark();
    world.upload(A, (marked, purged));
    backdate(&mut world);
    let until = world.state.suspensions().suspended(TABLE).unwrap().until;
    let vnodes = world.state.ring().vnodes().collect();
    world.change(&Entry::ReplicasMerged(trefoil_meta::metadata::ReplicasMerged {
        table: TABLE,
        until,
        at: until,
        vnodes,
    }));
    assert!(world.state.suspensions().suspended(TABLE).is_none());
    assert!(![B, C].map(|node| world.upload(node, (marked, purged))).contains(&0));
    assert_eq!(world.restore(&[B, C]).0, [2]);
}

/// Any replica could have purged that tombstone, so both outcomes are allowed until a repair or the merge spreads it.
#[test]
fn after_a_later_suspension_a_restore_follows_the_supplier_and_the_repairs_in_all_logs() {
    let mut world = World::new(3);
    world.write(2, &ALL);
    let tombstone = world.delete(1);
    let purged = world.purge(A);
    let marked = world.mark();
    assert_eq!(ALL.map(|node| world.upload(node, (marked, purged))), [1, 0, 0]);
    backdate(&mut world);
    assert_eq!(world.restore(&ALL), (vec![1, 2], vec![A]), "the backdated write is not lost");
    world.repair(&tombstone, marked, C);
    assert_eq!(world.restore(&ALL).0, [2]);
}

#[test]
fn uncompared_vnodes_and_tables_under_restore_are_not_borrowed() {
    let mut world = World::new(3);
    world.write(1, &ALL);
    let marked = world.mark();
    let vnodes = world.state.ring().vnodes().map(|vnode| (vnode, 1)).collect();
    world.change(&Entry::Withdrawn { node: C, vnodes });
    assert_eq!(world.upload_all(marked), [1, 1, 1], "the placement has changed since the marks");
    world.mark();
    assert!(world.marks[&B].suppliers().is_empty());

    let (mut world, id) = (World::new(3), TableId(Uuid::from_u128(8)));
    let table = Table { id, name: "again".to_owned(), ..Table::clone(world.state.schema().table(TABLE).unwrap()) };
    let next_column = world.state.schema().next_column(TABLE).unwrap().0;
    let tables = vec![RestoredTable { keyspace: "ks".to_owned(), table, next_column }];
    let (restore, plan) = (Uuid::from_u128(9), Default::default());
    world.change(&Entry::from(RestoreBegun { restore, plan, keyspaces: vec![], types: vec![], tables }));
    world.write(1, &ALL);
    let marked = world.mark();
    world.change(&Entry::Restored(restore));
    assert_eq!(world.upload_all(marked), [1, 0, 0], "other tables of the keyspace are borrowed");
    assert_eq!(world.parts[1].sections.sharing.own_tables, BTreeSet::from([id]));
}
