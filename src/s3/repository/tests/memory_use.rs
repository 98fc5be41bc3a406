//! The peak heap of verify, export and mirror at one and ten times the size, and their results under tight limits.

use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{ColumnId, Order, RangeDeletion, Token};

use super::fleet::{CHUNKS, Fleet, LIVE_FILES, NEW_FILES, backup_of, day};
use super::heap::take_peak;
use super::mirroring::mirror;
use super::*;

const KIB: i64 = 1 << 10;

/// Per node, in a [`crowded`] backup.
const MORE_FILES: u64 = 500;

fn limited(bucket: &Arc<Memory>, files_max: usize) -> Repository {
    Repository { files_max, ..Repository::new(bucket.clone(), CLUSTER) }
}

#[track_caller]
fn assert_growth(peaks: &[i64], bytes_max: i64) {
    assert!(peaks[0] > 0 && peaks[1] - peaks[0] <= bytes_max, "the peaks {peaks:?} differ by more than {bytes_max}");
}

fn table_at(world: &World, repository: &Repository, at: Stamp) -> Arc<TableAt> {
    let moment = Arc::new(world.runtime.block_on(repository.moment(at, world.manifest.backup)).unwrap());
    Arc::new(TableAt::new(repository, &moment, (world.table.keyspace, TABLE), world.runtime.handle().clone()))
}

/// A bucket with one backup, which has many SSTables.
async fn crowded(nodes: u32) -> Repository {
    let fleet = Fleet::new(nodes, 1);
    let repository = limited(&fleet.bucket, 1_500);
    let mut manifest = repository.manifest(backup_of(0)).await.unwrap();
    let parts = repository.parts(&manifest).await.unwrap();
    for (listed, mut part) in manifest.parts.iter_mut().zip(parts) {
        for number in LIVE_FILES..LIVE_FILES + MORE_FILES {
            let mut file = part.files[0].clone();
            file.meta.id = Uuid::from_u128(u128::from(number));
            file.meta.hash = Sha256::of(format!("more {} {number}", part.node));
            fleet.put(&file.key(), Bytes::from_static(b"x"));
            part.files.push(file);
        }
        listed.object = Listed::of(&part.encode());
        fleet.put(&part.key(), part.encode());
    }

    manifest.chunks.clear();
    fleet.put(&manifest.key(), manifest.encode());
    repository
}

#[tokio::test]
async fn verify_and_export_hold_a_summary_of_each_node_but_not_its_files() {
    let (mut verifying, mut exporting) = (Vec::new(), Vec::new());
    for nodes in [3, 30] {
        let repository = crowded(nodes).await;
        take_peak();
        let found = repository.verify(backup_of(0), Thoroughness::Lengths, &|_, _| {}).await.unwrap();
        verifying.push(take_peak());
        assert_eq!((found.objects, found.faults.len()), (1 + u64::from(nodes) * (1 + LIVE_FILES + MORE_FILES), 0));

        repository.lean().moment(day(1), backup_of(0)).await.unwrap();
        exporting.push(take_peak());
    }

    // The list of one node's files alone takes over 48 KiB.
    assert_growth(&verifying, 27 * 24 * KIB);
    assert_growth(&exporting, 27 * 24 * KIB);
}

#[tokio::test]
async fn an_export_holds_nothing_for_each_log_chunk() {
    let repository = Repository::new(Fleet::new(3, 20).bucket, CLUSTER).lean();
    let mut peaks = Vec::new();
    for days in [2, 20] {
        take_peak();
        let moment = repository.moment(day(days), backup_of(0)).await.unwrap();
        peaks.push(take_peak());
        assert!(moment.logs().values().all(|last| *last == days * CHUNKS));
    }
    assert_growth(&peaks, 8 * KIB);
}

/// The target has every object already, because copies would be on the same heap. Each log fills a page of a listing.
#[tokio::test]
async fn a_mirror_holds_an_outline_of_each_backup_but_not_its_objects() {
    let mut peaks = Vec::new();
    for days in [21, 210] {
        let fleet = Fleet::new(3, days);
        let source = limited(&fleet.bucket, 1_000);
        let target = Repository::new(Arc::new(Memory::default()), CLUSTER);
        for listed in source.store().list_all("").await.unwrap() {
            target.store().create(&listed.key, source.get(&listed.key).await.unwrap()).await.unwrap();
        }

        let run = Mirror { id: Uuid::from_u128(0x111), clock: &|| Stamp(BASE), progress: &|_, _| {} };
        take_peak();
        let done = source.mirror(&target, &run).await.unwrap();
        peaks.push(take_peak());
        let objects = 3 * (days * (1 + CHUNKS + NEW_FILES) + LIVE_FILES - NEW_FILES);
        assert_eq!((done.copied.0, done.there.0, done.backups), (0, objects, days));
    }

    // One listing of a day's objects alone takes over 16 KiB.
    assert_growth(&peaks, 189 * 3 * KIB);
}

#[test]
fn passes_of_one_file_give_the_same_results() {
    let mut world = world(12, 80);
    world.bucket.put(&format!("{CLUSTER}/{}.tmp", layout::chunk(NodeId(1), 3)), Bytes::from_static(b"not ours"));
    let empty = || Repository::new(Arc::new(Memory::default()), CLUSTER);
    let in_one_pass = mirror(&world, &empty()).unwrap();
    assert_eq!(in_one_pass.copied.0, world.keys().len() as u64 - 3, "all but that, the manifest and the index");
    world.repository = limited(&world.bucket, 1);
    assert_eq!(mirror(&world, &empty()).unwrap(), in_one_pass);

    let middle = TokenRange { after: Some(Token(i64::MIN / 3)), up_to: Some(Token(i64::MAX / 3)) };
    for (files_max, at) in [(1, world.manifest.cut), (100, world.records[70].stamp())] {
        let table = table_at(&world, &limited(&world.bucket, files_max).lean(), at);
        for (range, run_bytes) in [(TokenRange::ALL, 1 << 20), (TokenRange::ALL, 300), (middle, 1)] {
            assert_eq!(all(table.rows_in_runs(range, run_bytes)), world.expected(at, range), "runs of {run_bytes}");
        }
    }

    let files: Vec<String> = world.keys().into_iter().filter(|key| key.starts_with(layout::OBJECTS)).collect();
    files.iter().for_each(|key| world.spoil(key, |_| None));
    let missing: Vec<String> = world.verify(Thoroughness::Bytes).into_iter().map(|(key, _)| key).collect();
    assert_eq!(missing, files);
}

#[test]
fn a_mirror_leaves_out_a_backup_whose_listed_chunk_is_missing() {
    let world = world(12, 40);
    let key = layout::chunk(NodeId(2), 3);
    world.spoil(&key, |_| None);

    let copy = Repository::new(Arc::new(Memory::default()), CLUSTER);
    assert_eq!(mirror(&world, &copy).unwrap_err().place, key);
    assert!(world.runtime.block_on(copy.index()).unwrap().entries.is_empty());
}

/// One of `count` writes to a partition. Each also overwrites a static cell, and a few delete.
fn wide_write(world: &World, key: &PartitionKey, number: u64, count: u64) -> CheckedRecord {
    let at = world.manifest.cut.0 + 1 + number as i64;
    let row = |bytes: usize| {
        let cell = Cell { timestamp: Timestamp(at), kind: CellKind::Live(vec![number as u8; bytes].into()) };
        Row { cells: vec![(world.table.columns[1].id, cell)], ..Row::default() }
    };
    let clustering = |place: u64| {
        ClusteringKey::encode(&[Bytes::from(format!("{place:04}"))], &[(Type::Text, Order::Ascending)]).unwrap()
    };

    let deletion = Deletion { timestamp: Timestamp(at - 1), ldt_s: at / 1_000_000 };
    let mut mutation = Mutation::new(TABLE, key.clone());
    mutation.deletion = (number == 20).then_some(deletion);
    mutation.static_row = Some(row(8));
    mutation.rows.push((clustering(number * 7 % (count - 10)), row(1_000)));
    if number == count / 2 {
        mutation.ranges.push(RangeDeletion {
            start: clustering(5).before(),
            end: clustering(number).after(),
            deletion,
        });
    }

    let name = MutationId { origin: NodeId(1), incarnation: 5, sequence: number + 1 };
    CheckedRecord::encode(RecordKind::Named(name), world.table.keyspace, Stamp(at), &mutation)
}

#[test]
fn a_partition_that_exceeds_a_run_is_read_in_passes() {
    let key = PartitionKey::from_bytes(Bytes::from_static(b"wide"));
    let range = TokenRange { after: Some(Token(key.token().0 - 1)), up_to: Some(key.token()) };
    let mut peaks = Vec::new();
    for count in [60, 600] {
        let mut world = world(12, 40);
        world.records = (0..count).map(|number| wide_write(&world, &key, number, count)).collect();
        for part in world.runtime.block_on(world.repository.parts(&world.manifest)).unwrap() {
            for chunk in chunks_of(part.node, &state(), &world.records, part.position) {
                world.bucket.put(&format!("{CLUSTER}/{}", chunk.head.key()), chunk.encode());
            }
        }
        let at = world.records.last().unwrap().stamp();
        let table = table_at(&world, &world.repository.clone().lean(), at);
        let expected = world.expected(at, range);
        assert!(expected.len() as u64 > count / 2);

        take_peak();
        let mut rows = table.rows_in_runs(range, 48 << 10);
        for fragment in &expected {
            assert_eq!(rows.next().unwrap().as_ref(), Some(fragment));
        }
        assert_eq!(rows.next().unwrap(), None);
        peaks.push(take_peak());
    }

    // The further writes have over 500 KiB.
    assert_growth(&peaks, 64 * KIB);
}

#[test]
fn a_row_with_many_updates_takes_the_memory_of_a_run() {
    let key = PartitionKey::from_bytes(Bytes::from_static(b"hot"));
    let range = TokenRange { after: Some(Token(key.token().0 - 1)), up_to: Some(key.token()) };
    let mut world = world(12, 40);
    let clustering = ClusteringKey::encode(&[Bytes::from("row")], &[(Type::Text, Order::Ascending)]).unwrap();
    let write = |number: u64| {
        let at = world.manifest.cut.0 + 1 + number as i64;
        let (column, bytes) = if number == 0 { (ColumnId(40), 100_000) } else { (ColumnId(41), 4) };
        let cell = Cell { timestamp: Timestamp(at), kind: CellKind::Live(vec![number as u8; bytes].into()) };
        let row = Row { cells: vec![(column, cell)], ..Row::default() };
        let mutation = Mutation { rows: vec![(clustering.clone(), row)], ..Mutation::new(TABLE, key.clone()) };
        let name = MutationId { origin: NodeId(1), incarnation: 5, sequence: number + 1 };
        CheckedRecord::encode(RecordKind::Named(name), world.table.keyspace, Stamp(at), &mutation)
    };
    world.records = (0..2_000).map(write).collect();
    for part in world.runtime.block_on(world.repository.parts(&world.manifest)).unwrap() {
        for chunk in chunks_of(part.node, &state(), &world.records, part.position) {
            world.bucket.put(&format!("{CLUSTER}/{}", chunk.head.key()), chunk.encode());
        }
    }

    let at = world.records.last().unwrap().stamp();
    let table = table_at(&world, &world.repository, at);
    let expected = world.expected(at, range);
    for run_bytes in [256 << 10, 4 << 20] {
        take_peak();
        assert!(all(table.rows_in_runs(range, run_bytes)) == expected);

        let mut reader = PartitionReader::new(table.clone(), vec![key.clone()]);
        reader.run_bytes = run_bytes;
        assert!(all(reader.next_group(&|| Ok(())).unwrap()[0].read().unwrap()) == expected);

        // A copy for each update would take 200 MB.
        let peak = take_peak();
        assert!(peak < 4_096 * KIB, "{peak} bytes in runs of {run_bytes}");
    }
}
