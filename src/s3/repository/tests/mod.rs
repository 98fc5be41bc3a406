//! Backups of a small cluster that was thought up: read at any time, verified, pruned, mirrored.
#![allow(clippy::unwrap_used, reason = "tests")]

mod checkpoints;
mod clocks;
mod discovering;
mod error_kinds;
mod fleet;
mod following;
mod following_mirror;
mod heap;
mod index_files;
mod locking;
mod loss_reports;
mod lost_index;
mod memory_use;
mod mirroring;
mod moments;
mod origins;
mod partitions;
mod pruning;
mod removals;
mod scaling;
mod several_buckets;
mod sizes;
mod slow;
mod summaries;
mod thinning;
mod undoing;
mod verifying;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::runtime::{Builder as RuntimeBuilder, Runtime};
use trefoil_backup::objects::mark::Retention;
use trefoil_backup::objects::{
    Chain, Index, IndexEntry, Lease, Listed, ListedChunk, ListedPart, LogChunk, LogChunkHead, Manifest, Part, Scope,
    StateAt, StoredFile, layout,
};
use trefoil_meta::metadata::{
    BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, RestoreBegun, RestoredTable, apply, encode_table,
    initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::codec::{CheckedRecord, EncodedRow, RecordKind};
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnDefinition, ColumnKind, CreateKeyspace, CreateTable, Deletion, Direction,
    Fragment, KeyspaceId, Merge, Mutation, MutationId, NodeId, PartitionKey, Row, ScanRange, Slice, Stamp, Stream,
    Table, TableId, TableOptions, Timestamp, TokenRange, Type, VnodeBits,
};
use trefoil_storage::commitlog::{Logged, Position};
use trefoil_storage::memtable::Memtable;
use trefoil_storage::received::ReceivedSets;
use trefoil_storage::snapshot::{TableInfo, TableLabel};
use trefoil_storage::sstable::{BLOCK_BYTES, Builder, BuilderOptions, Paging, file_name};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::prune::lease::LEASE_US;
use super::*;
use crate::{Call, Creation, Fault, Faulty, Memory};

const CLUSTER: Uuid = Uuid::from_u128(0xc1);
const TABLE: TableId = TableId(Uuid::from_u128(0x7a));
/// The first stamp; one mutation every 100 ms.
const BASE: i64 = 1_767_225_600_000_000;
const STEP: i64 = 100_000;
const DAY_US: i64 = 24 * 3_600 * 1_000_000;

/// Steele and Vigna's splitmix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

fn state() -> ClusterState {
    let member = |zone: &str| Member {
        zone: Zone { region: "eu".to_owned(), name: zone.to_owned() },
        peer_address: format!("{zone}:9441"),
        client_address: format!("{zone}:9440"),
    };
    let members = ["a", "b", "c"].map(member).into();
    let vnode_bits = VnodeBits::new(3).unwrap();
    let state =
        initial_state(&BootstrapRecord { cluster: CLUSTER, name: "demo".to_owned(), vnode_bits, members }, Level::ONE)
            .unwrap();
    let replication = BTreeMap::from([("eu".to_owned(), 3)]);
    let keyspace = CreateKeyspace { name: "ks".to_owned(), replication, if_not_exists: false };
    let (state, verdict) = apply(&state, Epoch { generation: 0, index: 2 }, &Entry::from(keyspace));
    verdict.unwrap();
    let column = |name: &str, kind| ColumnDefinition { name: name.to_owned(), ty: Type::Text, kind };
    let table = CreateTable {
        keyspace: "ks".to_owned(),
        name: "kv".to_owned(),
        columns: vec![column("k", ColumnKind::PartitionKey), column("v", ColumnKind::Regular)],
        options: TableOptions::default(),
        if_not_exists: false,
    };
    let (state, verdict) = apply(&state, Epoch { generation: 0, index: 3 }, &Entry::CreateTable { id: TABLE, table });
    verdict.unwrap();
    state
}

/// A cluster's history, and its backup in a bucket.
struct World {
    bucket: Arc<Memory>,
    repository: Repository,
    runtime: Runtime,
    table: Arc<Table>,
    records: Vec<CheckedRecord>,
    manifest: Manifest,
}

/// What a node has logged, in order.
struct NodeLog {
    node: NodeId,
    records: Vec<CheckedRecord>,
}

fn mutation(random: &mut Random, table: &Table, at: i64) -> Mutation {
    let key = PartitionKey::from_bytes(format!("key {}", random.below(40)).into_bytes().into());
    let mut mutation = Mutation::new(table.id, key);
    if random.below(4) == 0 {
        mutation.deletion = Some(Deletion { timestamp: Timestamp(at), ldt_s: at / 1_000_000 });
    } else {
        let kind = CellKind::Live(Bytes::from(format!("value of {at}")));
        let column = table.columns[1].id;
        let row = Row { cells: vec![(column, Cell { timestamp: Timestamp(at), kind })], ..Row::default() };
        mutation.rows.push((ClusteringKey::from_bytes(Bytes::from_static(&[0x38])).unwrap(), row));
    }
    mutation
}

/// A mutation that every node has logged right before the position of its part, and whose name is forgotten. It was deleted,
/// and the files have purged both: whoever reads it from the log brings it back.
fn gone(table: &Table) -> CheckedRecord {
    let mut random = Random(0);
    let stamp = BASE - 1;
    let mutation = loop {
        let mutation = mutation(&mut random, table, stamp);
        if mutation.deletion.is_none() {
            break Mutation { key: PartitionKey::from_bytes(Bytes::from_static(b"gone")), ..mutation };
        }
    };
    let name = MutationId { origin: NodeId(1), incarnation: 9, sequence: 1 };
    CheckedRecord::encode(RecordKind::Named(name), table.keyspace, Stamp(stamp), &mutation)
}

/// `count` mutations, each of which reaches two or three of the nodes; each node's files hold what it had logged at some time.
fn world(seed: u64, count: usize) -> World {
    let mut random = Random(seed);
    let state = state();
    let table = state.schema().table(TABLE).unwrap().clone();
    let bits = state.ring().vnode_bits();
    let mut logs: Vec<NodeLog> = (1..=3).map(|node| NodeLog { node: NodeId(node), records: Vec::new() }).collect();
    let (mut records, mut sequences) = (Vec::new(), BTreeMap::new());
    for number in 0..count {
        let stamp = BASE + number as i64 * STEP;
        let mutation = mutation(&mut random, &table, stamp);
        let origin = NodeId(1 + random.below(3) as u32);
        let sequence: &mut u64 = sequences.entry((origin, bits.vnode(mutation.key.token()))).or_default();
        *sequence += 1;
        let name = MutationId { origin, incarnation: 1, sequence: *sequence };
        let record = CheckedRecord::encode(RecordKind::Named(name), table.keyspace, Stamp(stamp), &mutation);
        let misses = (random.below(3) == 0).then(|| NodeId(1 + random.below(3) as u32));
        let reached = logs.iter_mut().filter(|log| Some(log.node) != misses);
        reached.for_each(|log| log.records.push(record.clone()));
        records.push(record);
    }
    let bucket = Arc::new(Memory::default());
    bucket.set_now_s(BASE / 1_000_000);
    let runtime = RuntimeBuilder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let repository = Repository::new(bucket.clone(), CLUSTER);
    let store = repository.store().clone();
    let backup = Uuid::from_u128(u128::from(seed) << 8 | 0xb1);
    let put = |key: &str, bytes: Bytes| assert_eq!(runtime.block_on(store.create(key, bytes)).unwrap(), Creation::New);
    let mut parts = Vec::new();
    let mut heads = Vec::new();
    for log in &logs {
        let until = count / 4 + random.below(count as u64 / 4) as usize;
        let (before, after) = log.records.split_at(until.min(log.records.len()));
        let after: Vec<_> = std::iter::once(gone(&table)).chain(after.iter().cloned()).collect();
        let (part, files) = part_of(log.node, backup, &state, &table, before);
        files.into_iter().for_each(|(key, bytes)| put(&key, bytes));
        let begin = Position { offset: part.position.offset - 1, ..part.position };
        let chunks = chunks_of(log.node, &state, &after, begin);
        chunks.iter().for_each(|chunk| put(&chunk.head.key(), chunk.encode()));
        put(&part.key(), part.encode());
        heads.push(
            chunks.into_iter().map(|chunk| (chunk.head.clone(), Listed::of(&chunk.encode()))).collect::<Vec<_>>(),
        );
        parts.push(part);
    }
    let cut = parts.iter().map(|part| part.highest).max().unwrap();
    let mut manifest = Manifest {
        cluster: CLUSTER,
        backup,
        name: "test".to_owned(),
        tag: String::new(),
        scope: Scope::All,
        began_at: Stamp(BASE),
        cut,
        state: state.encode().into(),
        parts: Vec::new(),
        chunks: Vec::new(),
        absent: Vec::new(),
    };
    for (part, heads) in parts.iter().zip(heads) {
        let object = Listed::of(&part.encode());
        let (files, file_bytes) = (part.files.len() as u64, part.bytes());
        manifest.parts.push(ListedPart { node: part.node, object, files, file_bytes });
        let only: Vec<LogChunkHead> = heads.iter().map(|(head, _)| head.clone()).collect();
        let Chain { chunks } = Chain::of(part, &only, cut).unwrap();
        let listed = heads[..chunks].iter().map(|(head, object)| (head.number, *object));
        manifest.chunks.extend(listed.map(|(number, object)| ListedChunk { node: part.node, number, object }));
    }
    put(&manifest.key(), manifest.encode());
    put(layout::INDEX, Index { cluster: CLUSTER, entries: vec![IndexEntry::of(&manifest)] }.encode());
    World { bucket, repository, runtime, table, records, manifest }
}

fn part_of(
    node: NodeId,
    backup: Uuid,
    state: &ClusterState,
    table: &Arc<Table>,
    records: &[CheckedRecord],
) -> (Part, Vec<(String, Bytes)>) {
    let bits = state.ring().vnode_bits();
    let columns: Vec<_> = table.columns.iter().map(|column| (column.id, column.ty.clone())).collect();
    let mut received = ReceivedSets::new();
    for (slice, name) in records.iter().filter_map(|record| record.name(bits)) {
        received.entry(slice).or_default().add(name);
    }
    let (mut stored, mut files) = (Vec::new(), Vec::new());
    for (at, half) in records.chunks(records.len().div_ceil(2).max(1)).enumerate() {
        let vfs = MemoryVfs::new();
        let directory = PathBuf::from("/t");
        vfs.create_dir(&directory).unwrap();
        let id = Uuid::from_u128(u128::from(node.0) << 64 | at as u128 | 1 << 100);
        let stamps = (half[0].stamp(), half[half.len() - 1].stamp());
        let options = BuilderOptions {
            directory: directory.clone(),
            id,
            table: table.id,
            columns: columns.clone(),
            vnode_bits: bits,
            stamps,
            block_bytes: BLOCK_BYTES.min(200),
        };
        // One file has a single leaf, and the other has many.
        let paging = if at == 1 { Paging::TINY } else { Paging::DEFAULT };
        let mut builder = Builder::create(&vfs, options, paging).unwrap();
        let mut rows = memtable(half).scan(ScanRange::default(), &[Slice::all()], Direction::Forward);
        while let Some(fragment) = rows.next().unwrap() {
            builder.add(&fragment).unwrap();
        }
        let meta = builder.finish().unwrap();
        let file = vfs.open(&directory.join(file_name(id))).unwrap();
        let bytes = file.map(0, meta.bytes as usize).unwrap();
        let file = StoredFile { meta, suffix: None };
        files.push((file.key(), bytes));
        stored.push(file);
    }
    let label = TableLabel {
        keyspace: "ks".to_owned(),
        table: "kv".to_owned(),
        version: table.version,
        definition: encode_table(table),
    };
    let part = Part {
        cluster: CLUSTER,
        backup,
        node,
        vnode_bits: bits,
        made_at: Stamp(BASE),
        position: Position { segment: 1, offset: records.len() as u64 + 1 },
        first_chunk: 3,
        highest: records.last().map_or(Stamp(0), CheckedRecord::stamp),
        tables: vec![TableInfo { id: table.id, keyspace: table.keyspace, label, columns }],
        files: stored,
        received,
        state: state.encode().into(),
        sections: Default::default(),
    };
    (part, files)
}

/// Pieces of seven records, and one at the end that is empty.
fn chunks_of(node: NodeId, state: &ClusterState, records: &[CheckedRecord], begin: Position) -> Vec<LogChunk> {
    let mut from = begin;
    let mut chunks = Vec::new();
    for (at, some) in records.chunks(7).chain([&records[records.len()..]]).enumerate() {
        let to = Position { offset: from.offset + some.len() as u64, ..from };
        let reported = some.last().map_or(Stamp(BASE + 100 * DAY_US), CheckedRecord::stamp);
        let head = LogChunkHead {
            cluster: CLUSTER,
            node,
            number: 3 + at as u64,
            from,
            to,
            reported,
            made_at: reported,
            records: 0,
            stamps: None,
            names: ReceivedSets::new(),
            states: vec![StateAt { applied_at: Stamp(BASE), state: state.encode().into() }],
        };
        let end = |at| Position { offset: from.offset + at, ..from };
        let logged = (1..).map(end).zip(some.iter().cloned()).map(|(end, record)| Logged { end, record });
        chunks.push(LogChunk::new(head, &logged.collect::<Vec<_>>(), state.ring().vnode_bits()));
        from = to;
    }
    chunks
}

fn memtable(records: &[CheckedRecord]) -> Arc<Memtable> {
    let memtable = Memtable::new();
    records.iter().for_each(|record| memtable.insert(record.token(), &record.mutation().unwrap()).unwrap());
    Arc::new(memtable)
}

fn all(mut stream: impl Stream<EncodedRow>) -> Vec<Fragment<EncodedRow>> {
    let mut fragments = Vec::new();
    while let Some(fragment) = stream.next().unwrap() {
        fragments.push(fragment);
    }
    fragments
}

impl World {
    /// What the history up to a time amounts to, by itself.
    fn expected(&self, at: Stamp, range: TokenRange) -> Vec<Fragment<EncodedRow>> {
        let until: Vec<_> = self.records.iter().filter(|record| record.stamp() <= at).cloned().collect();
        let scan = ScanRange { after: None, tokens: range };
        let rows = memtable(&until).scan(scan, &[Slice::all()], Direction::Forward);
        all(Merge::new(vec![rows], Direction::Forward))
    }

    fn found(&self, at: Stamp, range: TokenRange) -> Vec<Fragment<EncodedRow>> {
        let moment = self.runtime.block_on(self.repository.moment_of(&Wanted::All, When::At(at), None)).unwrap();
        let place = (self.table.keyspace, TABLE);
        let table = TableAt::new(&self.repository, &Arc::new(moment), place, self.runtime.handle().clone());
        let table = Arc::new(table);
        let found = all(table.rows(range));
        // In however many runs, it is the same: each partition is its own where there is room for one record.
        for run_bytes in [1, 700, 3_000] {
            assert_eq!(all(table.rows_in_runs(range, run_bytes)), found, "runs of {run_bytes}");
        }
        found
    }

    fn verify(&self, how: Thoroughness) -> Vec<(String, String)> {
        self.runtime.block_on(self.repository.verify(self.manifest.backup, how, &|_, _| {})).unwrap().faults
    }

    fn keys(&self) -> Vec<String> {
        let listed = self.runtime.block_on(self.repository.store().list_all("")).unwrap();
        listed.into_iter().map(|listed| listed.key).collect()
    }

    /// Damages an object, or takes it away.
    fn spoil(&self, key: &str, change: impl FnOnce(Vec<u8>) -> Option<Vec<u8>>) {
        let store = self.repository.store();
        let whole = self.runtime.block_on(store.get(key, None)).unwrap().bytes;
        self.runtime.block_on(store.delete(key)).unwrap();
        if let Some(bytes) = change(whole.to_vec()) {
            self.runtime.block_on(store.create(key, bytes.into())).unwrap();
        }
    }
}

/// Everything that the backup needs.
fn listed_keys(world: &World) -> BTreeSet<String> {
    let parts = world.runtime.block_on(world.repository.parts(&world.manifest)).unwrap();
    let files = parts.iter().flat_map(|part| part.files.iter().map(StoredFile::key));
    let chunks = world.manifest.chunks.iter().map(|chunk| layout::chunk(chunk.node, chunk.number));
    files.chain(chunks).chain(parts.iter().map(Part::key)).chain([world.manifest.key()]).collect()
}

fn prune(id: u128, retention: Retention) -> Prune {
    Prune { id: Uuid::from_u128(id), retention, grace_us: DAY_US }
}

/// Adds a second backup, later by some days, that lists nothing but what the first one's first part lists.
fn add_second(world: &World, days: i64) -> Manifest {
    let mut second = world.manifest.clone();
    second.backup = Uuid::from_u128(0xb2);
    second.cut = Stamp(second.cut.0 + days * DAY_US);
    second.parts.truncate(1);
    second.chunks.clear();
    let mut part = world.runtime.block_on(world.repository.parts(&world.manifest)).unwrap().remove(0);
    part.backup = second.backup;
    part.first_chunk = 6;
    second.parts[0].object = Listed::of(&part.encode());
    let store = world.repository.store();
    world.runtime.block_on(store.create(&part.key(), part.encode())).unwrap();
    world.runtime.block_on(store.create(&second.key(), second.encode())).unwrap();
    world.runtime.block_on(world.repository.change_index(|index| index.add(IndexEntry::of(&second)))).unwrap();
    second
}

/// Adds another backup, with all that the first one has.
fn again(world: &World, id: u128, cut: Stamp, scope: Scope) -> Manifest {
    let mut manifest = Manifest { backup: Uuid::from_u128(id), cut, scope, ..world.manifest.clone() };
    let parts = world.runtime.block_on(world.repository.parts(&world.manifest)).unwrap();
    let store = world.repository.store();
    for (listed, mut part) in manifest.parts.iter_mut().zip(parts) {
        part.backup = manifest.backup;
        listed.object = Listed::of(&part.encode());
        world.runtime.block_on(store.create(&part.key(), part.encode())).unwrap();
    }
    world.runtime.block_on(store.create(&manifest.key(), manifest.encode())).unwrap();
    manifest
}

/// A bucket that fails such a call, counted from 0, and every later one.
fn failing(bucket: Arc<Memory>, fails: Call, at: u64) -> Arc<dyn ObjectStore> {
    let mut count = 0;
    Arc::new(Faulty::new(bucket, move |call, _| {
        count += u64::from(call == fails);
        (call == fails && count > at).then_some(Fault::Unreachable)
    }))
}
