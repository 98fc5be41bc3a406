//! Restores to every timestamp of a history of logged batches, and salvages of a ragged archive, split none.
//!
//! Each zone has two nodes, so no log has all entries. The first node's clock is 400 ms ahead of the second's. Batches
//! span two keyspaces, and one loses its coordinator just before a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_backup::objects::{RequiredRegions, StoredFile};
use trefoil_backup::restore::batches::{BatchParts, BatchSearch};
use trefoil_backup::restore::extra_load::ExtraLoad;
use trefoil_backup::restore::salvage::salvage_chunk;
use trefoil_backup::restore::{CheckpointFile, Owned, PointInTime, Replay, Source, TableLoad, TaskState};
use trefoil_cluster::coordinator::{Consistency, read_repair};
use trefoil_meta::metadata::Level;
use trefoil_model::{
    Direction, Fragment, Identity, InternalTable, Merge, ReadCommand, ScanRange, Slice, Stamp, TableId, Target,
    TokenRange,
};
use trefoil_storage::store::{Access, Content, Staged, Store, StoreOptions};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::bucket::Bucket;
use super::target::point;
use super::task::Task;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::node::DIRECTORY;
use crate::random::Random;
use crate::scheduler::{EPOCH_US, Sim};
use crate::schema::specs;
use crate::serial::calls::Request;
use crate::serial::tables::{self, BATCHES};
use crate::shape::{HASTY, Shape, node_id};

const SECOND_US: u64 = 1_000_000;
const SKEW_US: i64 = 200_000;
const PARTS: usize = 3;

/// The number of restored parts of each batch that has any.
type Parts = BTreeMap<u64, usize>;

/// How often the cases that matter have occurred.
#[derive(Debug, Default)]
struct Reach {
    split_without_completion: usize,
    ended_by_checkpoint: usize,
    open_at_a_cut_without_checkpoints: usize,
    gained_by_salvage: usize,
}

#[test]
fn restores_to_every_timestamp_split_no_logged_batch() {
    let mut reach = Reach::default();
    for seed in 1..=5 {
        let mut cluster = start(seed);
        send_batches(&mut cluster, &mut reach);
        let sim = &mut cluster.sim;
        let cuts: Vec<Stamp> = sim.backups.complete.iter().map(|manifest| manifest.cut).collect();
        for at in timestamps(sim).into_iter().chain(cuts.iter().copied()).filter(|at| *at >= cuts[0]) {
            let backup = cuts.iter().rposition(|cut| *cut <= at).unwrap();
            let restored = restore(sim, (backup, at), false, &mut reach);
            for (number, call) in (0..).zip(&sim.serial.calls.all) {
                let is_acknowledged = call.result().is_some_and(|result| result.page.stamp <= at);
                let is_later = EPOCH_US + call.began_us as i64 - SKEW_US > at.0;
                let is_right = if restored.contains_key(&number) { !is_later } else { !is_acknowledged };
                assert!(is_right, "seed {seed}, at {at:?}: {restored:?}, but batch {number} is {call:?}");
            }
        }
    }
    let Reach { split_without_completion, ended_by_checkpoint, open_at_a_cut_without_checkpoints, gained_by_salvage } =
        reach;
    let counts = [split_without_completion, ended_by_checkpoint, open_at_a_cut_without_checkpoints, gained_by_salvage];
    assert!(!counts.contains(&0), "{reach:?}");
}

/// Six nodes without random faults, with one complete backup. In the even seeds, chunks have no checkpoints,
/// and batches are completed as in an undo. In seed 5, one zone uploads the SSTables.
fn start(seed: u64) -> Cluster {
    let mut random = Random::new(seed);
    let shapes = std::iter::repeat_with(|| Shape::draw_serial(&mut random, Level::NEWEST, false));
    let shape = { shapes }.find(|shape| shape.zones == [0, 0, 1, 1, 2, 2]).unwrap();
    let shape =
        Shape { is_archiving: true, turmoil_us: 0, strays: 0, settling: HASTY, log_kept_bytes: 1 << 20, ..shape };
    let mut cluster = Cluster::new(seed, shape, random, false);
    cluster.nodes.iter_mut().for_each(|node| node.skew_us = skew_us(node.at));
    cluster.sim.backups.skips_checkpoints = seed.is_multiple_of(2);
    cluster.sim.backups.is_one_zone = seed == 5;
    cluster.sim.after(0, Event::Compare);
    cluster.begin_backups();
    run_until(&mut cluster, |cluster| !cluster.sim.backups.complete.is_empty());
    cluster.sim.backups.next_us = u64::MAX;
    cluster
}

fn skew_us(node: usize) -> i64 {
    if node.is_multiple_of(2) { SKEW_US } else { -SKEW_US }
}

fn run_until(cluster: &mut Cluster, is_done: impl Fn(&Cluster) -> bool) {
    let until_us = cluster.sim.now_us + 300 * SECOND_US;
    while !is_done(cluster) {
        assert!(cluster.sim.now_us < until_us, "the awaited condition never holds");
        let event = cluster.sim.next().unwrap();
        cluster.happen(event);
        assert_eq!(cluster.sim.failure, None);
    }
}

fn run_for(cluster: &mut Cluster, duration_us: u64) {
    let until_us = cluster.sim.now_us + duration_us;
    // This event does nothing here, but stops the clock at the right time.
    cluster.sim.at(until_us, Event::Trouble);
    run_until(cluster, |cluster| cluster.sim.now_us >= until_us);
}

/// The entry is in the keyspace of the first part, which alternates.
fn send(cluster: &mut Cluster, node: usize) {
    let (first, table) = (cluster.sim.random.below(8) as u8, cluster.sim.serial.calls.all.len());
    let parts = (0..PARTS).map(|part| (BATCHES + (table + part) % 2, first + part as u8)).collect();
    cluster.nodes[node].call(&mut cluster.sim, Request::Batch(parts), Consistency::Quorum);
}

fn send_batches(cluster: &mut Cluster, reach: &mut Reach) {
    // The pauses exceed the skew, so that each node's HLC is back at its own clock.
    for node in [1, 0, 3, 5, 2, 1, 3, 5] {
        send(cluster, node);
        run_for(cluster, 700_000);
        let sim = &mut cluster.sim;
        let latest = sim.backups.reach(0, Stamp(i64::MAX), &RequiredRegions::default(), None).latest();
        restore(sim, (0, latest), true, reach);
    }
    // The coordinator dies once the entry is acknowledged and a part has its timestamp.
    let stamped = |cluster: &Cluster| cluster.sim.tally.get("internal writes").copied().unwrap_or(0);
    let before = stamped(cluster);
    send(cluster, 1);
    run_until(cluster, |cluster| stamped(cluster) >= before + 2);
    cluster.kill(1);
    cluster.nodes[1].skew_us = skew_us(1);
    cluster.sim.after(100_000, Event::Start { node: 1 });
    cluster.sim.backups.next_us = 0;
    run_until(cluster, |cluster| cluster.sim.backups.complete.len() == 2);
    cluster.sim.backups.next_us = u64::MAX;
    // The replay, and its archiving.
    run_for(cluster, 40 * SECOND_US);
}

/// The HLC timestamps of all archived records.
fn timestamps(sim: &Sim) -> BTreeSet<Stamp> {
    let (bucket, mut stamps) = (&sim.backups.bucket, BTreeSet::new());
    for head in (0..sim.shape.nodes()).flat_map(|at| bucket.heads(node_id(at), 1)) {
        let read = bucket.chunk(head.node, head.number).for_each(|logged| {
            stamps.insert(logged.record.stamp());
            Ok(())
        });
        read.unwrap();
    }
    stamps
}

/// Restores both tables into one store, and checks that every batch is whole or absent.
fn restore(sim: &mut Sim, (backup, at): (usize, Stamp), salvages: bool, reach: &mut Reach) -> Parts {
    let reached = sim.backups.reach(backup, at, &RequiredRegions::default(), None);
    reached.check_complete().unwrap();
    let resolved = sim.backups.resolve(reached);
    let (point, state) = (point(&resolved), &resolved.state);
    let ids = [BATCHES, BATCHES + 1].map(|table| (tables::id(state, table), tables::id(state, table)));
    let owned = Owned { bits: state.ring().vnode_bits(), vnodes: vec![state.ring().vnodes().collect(); ids.len()] };
    let (disk, loads) = (Arc::new(MemoryVfs::new()), TableLoad::all(point, &ids, &owned).unwrap());
    let store = open(&disk, point, &ids);
    let file = CheckpointFile::new(disk, "/node/restore".into(), Uuid::nil());
    let mut task = Task::start(sim, point, &loads, &file);
    while task.progress.state != TaskState::Done {
        task.step(sim, &store, &file).unwrap();
    }
    reach.split_without_completion += parts(&store, &ids).values().filter(|count| **count != PARTS).count();

    let (bucket, mut found) = (&sim.backups.bucket, BatchParts::default());
    for source in point.sources.values() {
        found.add(search(bucket, source, at, reach), state).unwrap();
    }
    if sim.backups.skips_checkpoints && at == resolved.manifest.cut {
        reach.open_at_a_cut_without_checkpoints += found.of_table(ids[0].0).len();
    }
    let mut load = ExtraLoad::new(&store, &ids, &owned);
    if sim.backups.skips_checkpoints {
        complete_as_undo(&store, bucket, point, &loads, &found);
    } else {
        found.load(&mut load).unwrap();
        load.flush().unwrap();
    }
    let mut restored = parts(&store, &ids);
    if salvages {
        for head in point.sources.keys().flat_map(|node| bucket.heads(*node, 1)) {
            salvage_chunk(&bucket.chunk(head.node, head.number), resolved.manifest.cut, &mut load).unwrap();
        }
        load.flush().unwrap();
        let consistent = std::mem::replace(&mut restored, parts(&store, &ids));
        reach.gained_by_salvage += restored.len() - consistent.len();
    }
    assert!(restored.values().all(|count| *count == PARTS), "at {at:?}, salvage {salvages}: {restored:?}");
    restored
}

/// Stages the parts, and publishes them in a merge.
fn complete_as_undo(store: &Store, bucket: &Bucket, point: PointInTime<'_>, loads: &[TableLoad], found: &BatchParts) {
    let (mut replay, mut staged) = (Replay::new(point, loads), Staged::new(store));
    found.replay(&mut replay).unwrap();
    replay.stage(&mut staged).unwrap();
    for load in loads {
        let Some(expected) = staged.expected_with(load.table, None) else { continue };
        let no_files = Box::new(Task::merged(point, bucket, load, &[]).unwrap());
        let mut rows = staged.merged_with(load.table, TokenRange::ALL, no_files).unwrap();
        store.load(load.table, store.loader(load.table).unwrap().write(&mut rows, &expected).unwrap()).unwrap();
    }
}

fn search(bucket: &Bucket, source: &Source, at: Stamp, reach: &mut Reach) -> BatchSearch {
    let mut search = BatchSearch::new(at);
    for head in source.chunks.iter().rev() {
        if search.needs(head) && search.add_chunk(&bucket.chunk(head.node, head.number)).unwrap() {
            reach.ended_by_checkpoint += 1;
            return search;
        }
    }
    for table in source.part.tables.iter().filter(|it| it.id == TableId::internal(it.keyspace, InternalTable::Batches))
    {
        let scan = |file: &StoredFile| {
            let sstable = bucket.sstable(file).unwrap();
            sstable.scan(ScanRange::default(), &[Slice::all()], Direction::Forward, Access::Disk).unwrap()
        };
        let scans: Vec<_> = source.part.files.iter().filter(|file| file.meta.table == table.id).map(scan).collect();
        search.add_files(table.id, &mut Merge::new(scans, Direction::Forward)).unwrap();
    }
    search
}

fn open(disk: &Arc<MemoryVfs>, point: PointInTime<'_>, tables: &[(TableId, TableId)]) -> Store {
    let mut specs = specs(point.state);
    specs.retain(|spec| tables.iter().any(|(_, id)| *id == spec.id));
    specs.iter_mut().for_each(|spec| spec.content = Content::Loading);
    let options = StoreOptions {
        directory: DIRECTORY.into(),
        segment_bytes: 16 << 10,
        memtable_budget_bytes: 1 << 20,
        cache_bytes: 64 << 10,
        log_kept_bytes_max: 0,
        snapshots: Default::default(),
        opening_threads: None,
    };
    let identity =
        Identity { cluster: Uuid::from_u128(2), node: node_id(0), vnode_bits: point.state.ring().vnode_bits() };
    Store::open(disk.clone(), options, identity, &specs).unwrap()
}

fn parts(store: &Store, ids: &[(TableId, TableId)]) -> Parts {
    let mut parts = Parts::new();
    for (_, table) in ids {
        let command = ReadCommand {
            table: *table,
            target: Target::Scan(TokenRange::ALL),
            slices: vec![Slice::all()],
            direction: Direction::Forward,
            after: None,
            now_s: 0,
            limit_rows: u32::MAX,
            limit_bytes: u32::MAX,
        };
        for fragment in read_repair::decode(&store.read(&command, Access::Disk).unwrap(), &command).unwrap() {
            let Fragment::Row(_, row) = fragment else { continue };
            let list = tables::values(&row.decode().unwrap(), 0).list;
            // A part that is loaded twice appends only once.
            assert_eq!(list.len(), 1, "{list:?}");
            *parts.entry(list[0]).or_default() += 1;
        }
    }
    parts
}
