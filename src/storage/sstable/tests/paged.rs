//! Format 4: reads across leaves, leaves that are unavailable, and what a file costs in reads and memory.

use trefoil_model::{Class, Error, PointLookup, Vnode};

use super::super::format::{self, BLOCK_CRC_BYTES, HEADER_BYTES};
use super::damage::{bytes_of, extent, with_bytes};
use super::law::telling;
use super::*;
use crate::sstable::{BlockCopy, Export, PartitionProbes, Point};
use crate::vfs::faulty::{Fault, FaultyVfs, Operation};

/// Partition 0, with the even rows below 100. In blocks of `BLOCK` bytes it spans about ten leaves.
fn wide() -> Data {
    let mut data = Data { paging: Some(Paging::TINY), ..Data::default() };
    (0..50).for_each(|b| data.at(0).put(1, 2 * b, 20));
    data
}

const BLOCK: usize = 120;

/// So many partitions of one row, for the even keys.
fn narrow(partitions: u32) -> Data {
    let mut data = Data { paging: Some(Paging::TINY), ..Data::default() };
    (0..partitions).for_each(|key| data.at(2 * key).put(1, 1, 60));
    data
}

fn one(b: i32) -> Slice {
    Slice::one(&clustering(1, b))
}

/// A file whose reads are counted.
fn counted(data: &Data, cache_bytes: u64) -> (FaultyVfs, Arc<Sstable>) {
    let memory = disk();
    data.build(&memory, BLOCK);
    let vfs = FaultyVfs::new(Arc::new(memory));
    let file = Sstable::open(&vfs, &path(), Arc::new(BlockCache::new(cache_bytes))).unwrap();
    (vfs, Arc::new(file))
}

fn reads(vfs: &FaultyVfs) -> u64 {
    vfs.calls(Operation::Read) + vfs.calls(Operation::Map)
}

fn assert_read_as_written(file: &Arc<Sstable>, data: &Data, slices: &[Slice]) {
    let key = partition_key(0);
    for direction in BOTH {
        let expected = telling(data.partitions[&key].fragments(&key, slices, direction));
        let found = telling(read(file, &key, slices, direction, Access::Disk).unwrap());
        assert_eq!(found, expected, "{slices:?} {direction:?}");
    }
}

/// The rows asked for are absent, so only the repeated "beyond rows" hash keeps a lookup from skipping the file.
#[test]
fn a_deletion_or_static_row_is_seen_from_every_leaf_of_its_partition() {
    let changes: [fn(&mut Contents); 3] = [
        |contents| contents.deletion = Some(deletion(1)),
        |contents| contents.static_row = Some(row(4, 40)),
        |contents| contents.delete(before(&[1, 3]), after(&[1, 95]), 3),
    ];
    for (has_header, change) in [true, true, false].into_iter().zip(changes) {
        let mut data = wide();
        change(data.at(0));
        let (file, key) = (data.file(BLOCK), partition_key(0));
        assert!(file.leaf_extents().len() > 5);
        assert_eq!(file.may_have_header(&key, Access::Disk).unwrap(), has_header);
        for b in (3..96).step_by(2) {
            assert_read_as_written(&file, &data, &[one(b)]);
            let point = Point { key: &key, slice: one(b), row: rows_sought(&key, &[one(b)]).pop() };
            let found =
                file.point_lookup(&point, &PointLookup::Absent, Access::Disk, &mut ReadCost::default()).unwrap();
            assert!(!matches!(found, PointLookup::Absent), "row {b}");
        }
    }
}

#[test]
fn rows_ranges_and_lists_are_found_in_every_leaf_and_in_both_directions() {
    let data = wide();
    let file = data.file(BLOCK);
    for b in 0..100 {
        assert_read_as_written(&file, &data, &[one(b)]);
        assert_read_as_written(&file, &data, &[Slice { start: before(&[1, b]), end: after(&[1, b + 2]) }]);
        // The other rows of the list are absent, and would be in the first and in the last leaf.
        assert_read_as_written(&file, &data, &[one(-1), one(b), one(101)]);
    }
}

#[test]
fn a_lookup_reads_one_leaf_and_no_block_for_a_row_that_is_absent() {
    let (data, key) = (wide(), partition_key(0));
    let mut blocks_for_absent = 0;
    for b in 0..99 {
        let file = data.file(BLOCK);
        read(&file, &key, &[one(b)], Direction::Forward, Access::Disk).unwrap();
        assert_eq!(file.cache.page_usage().1, 2, "the root and one leaf for row {b}");
        blocks_for_absent += if b % 2 == 1 { file.cache_usage().2 } else { 0 };
    }
    assert!(blocks_for_absent < 5, "{blocks_for_absent}");
}

#[test]
fn a_read_that_must_not_block_never_touches_the_file() {
    let (vfs, file) = counted(&wide(), 1 << 20);
    let (key, opened) = (partition_key(0), reads(&vfs));
    let not_cached = |outcome: Result<()>| assert!(matches!(outcome, Err(Error::NotCached)), "{outcome:?}");
    let (access, cost) = (Access::CachedOnly, &mut ReadCost::default());
    for b in [50, 51] {
        let points = [Point { key: &key, slice: one(b), row: rows_sought(&key, &[one(b)]).pop() }];
        file.prefetch(&points);
        not_cached(file.point_lookup(&points[0], &PointLookup::Absent, access, cost).map(drop));
        not_cached(file.plain_rows(&key, &one(b), &[], Direction::Reverse, access, cost).map(drop));
        not_cached(read(&file, &key, &[one(b)], Direction::Forward, access).map(drop));
    }
    let mut scan = file.scan(ScanRange::default(), &[Slice::all()], Direction::Forward, access).unwrap();
    not_cached(collect(&mut scan).map(drop));
    assert_eq!(reads(&vfs), opened);

    let expected = read(&file, &key, &[one(50)], Direction::Forward, Access::Disk).unwrap();
    let warmed = reads(&vfs);
    assert_eq!(read(&file, &key, &[one(50)], Direction::Forward, access).unwrap(), expected);
    not_cached(read(&file, &key, &[one(1)], Direction::Forward, access).map(drop));
    assert_eq!(file.cached_blocks(&[Point { key: &key, slice: one(50), row: None }]).len(), 1);
    assert_eq!(reads(&vfs), warmed);
}

#[test]
fn opening_reads_no_root_or_leaf_and_an_unreadable_one_never_means_absent() {
    let vfs = disk();
    narrow(20).build(&vfs, BLOCK);
    let intact = bytes_of(&vfs);
    let (root_start, root_end) = extent(&intact, 0);
    for end in [root_start, root_end] {
        let mut bytes = intact.clone();
        bytes[HEADER_BYTES..end].fill(0);
        let file = open(&with_bytes(&bytes)).unwrap();
        for key in (0..20).map(|key| partition_key(2 * key)) {
            assert!(file.may_hold_partition(&key));
            let probed = PartitionProbes::default().may_hold(&file, &key).unwrap_err();
            let looked_up = read(&file, &key, &[one(1)], Direction::Forward, Access::Disk).unwrap_err();
            assert!([probed, looked_up].iter().all(|error| error.damage().unwrap().file == Some(path())));
        }
    }
}

#[test]
fn verifying_finds_a_leaf_whose_filter_is_wrong_under_a_right_checksum() {
    let vfs = disk();
    wide().build(&vfs, BLOCK);
    for leaf in open(&vfs).unwrap().leaf_extents() {
        let (mut bytes, start, crc_at) = (bytes_of(&vfs), leaf.start as usize, leaf.end as usize - BLOCK_CRC_BYTES);
        assert_eq!(bytes[start], 64, "a filter of one line");
        bytes[start + 1..][..64].fill(0);
        let crc = format::block_crc(Uuid::from_u128(7), leaf.start, &bytes[start..crc_at]);
        bytes[crc_at..][..BLOCK_CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
        let error = open(&with_bytes(&bytes)).unwrap().verify_unlisted().unwrap_err();
        assert!(error.class() == Class::Corrupt && error.to_string().contains("bloom filter"), "{error}");
    }
}

#[test]
fn a_file_of_ten_times_the_size_takes_no_more_memory_to_write_or_to_keep_open() {
    for partitions in [300, 3_000] {
        let (vfs, data) = (disk(), narrow(partitions));
        let options = BuilderOptions { vnode_bits: VnodeBits::DEFAULT, ..options(BLOCK) };
        let mut builder = Builder::create(&vfs, options, Paging::TINY).unwrap();
        data.all().iter().for_each(|fragment| builder.add(fragment).unwrap());
        builder.finish().unwrap();
        let file = open(&vfs).unwrap();
        assert!(file.index_bytes() <= 1_200, "{} bytes for {partitions} partitions", file.index_bytes());
        // Leaves that a builder has held together are adjacent in the file.
        let leaves = file.leaf_extents();
        assert!(leaves.len() > 50 && leaves.chunk_by(|a, b| a.end == b.start).all(|run| run.len() <= 4));

        let (held, spans) = (file.held_vnodes(), &file.vnodes().spans);
        assert!(held.iter().eq(spans.iter().map(|span| span.vnode)));
        assert_eq!(held.bounds(), Some((spans[0].vnode, spans[spans.len() - 1].vnode)));
        assert!(held.contents().all(|vnode| vnode.partitions > 0));
        assert_eq!(held.contents().map(|vnode| vnode.rows).sum::<u64>(), u64::from(partitions));
    }
}

#[test]
fn a_directory_that_cannot_be_read_again_still_names_every_vnode() {
    let (vfs, file) = counted(&narrow(40), 1 << 20);
    let vnodes = |file: &Sstable| file.vnodes().spans.iter().map(|span| (span.vnode, span.rows)).collect::<Vec<_>>();
    vfs.fail(Operation::Map, 1, Fault::Device);
    assert_eq!(vnodes(&file), vnodes(&narrow(40).file(BLOCK)));
    file.verify_unlisted().unwrap();
}

#[test]
fn pages_and_blocks_share_the_budget_and_blocks_do_not_evict_pages() {
    let data = narrow(500);
    let look_up_all = |file: &Arc<Sstable>, budget: u64| {
        for key in (0..500).map(|key| partition_key(2 * key)) {
            assert_eq!(read(file, &key, &[one(1)], Direction::Forward, Access::Disk).unwrap().len(), 2);
            assert!(file.cache_usage().0 <= budget, "{} bytes of {budget}", file.cache_usage().0);
        }
    };
    let (_, roomy) = counted(&data, 1 << 20);
    look_up_all(&roomy, 1 << 20);
    let (page_bytes, pages) = roomy.cache.page_usage();
    let block_bytes = roomy.cache_usage().0 - page_bytes;

    for budget in [0, page_bytes / 4] {
        look_up_all(&counted(&data, budget).1, budget);
    }
    let budget = 2 * page_bytes + page_bytes / 8;
    assert!(budget < page_bytes + block_bytes, "everything would fit");
    let (_, file) = counted(&data, budget);
    (0..2).for_each(|_| look_up_all(&file, budget));
    assert_eq!(file.cache.page_usage(), (page_bytes, pages));

    let cache = Arc::clone(&file.cache);
    drop(file);
    assert_eq!(cache.page_usage().0, 0);
}

#[test]
fn a_root_that_is_too_large_for_the_cache_is_read_only_once() {
    let mut data = Data { paging: Some(Paging::TINY), ..Data::default() };
    let keys: Vec<_> = (0..72).map(|byte| PartitionKey::from_bytes(vec![byte; 60_000].into())).collect();
    keys.iter().for_each(|key| data.partitions.entry(key.clone()).or_default().deletion = Some(deletion(1)));
    let (vfs, file) = counted(&data, 4 << 20);
    let opened = reads(&vfs);
    for access in [Access::Disk, Access::CachedOnly] {
        assert!(file.may_have_header(&keys[0], access).unwrap());
    }
    assert_eq!(reads(&vfs) - opened, 2, "the root and one leaf");
    assert!(file.index_bytes() > 4 << 20);
}

#[test]
fn background_work_reads_each_leaf_once_and_leaves_the_cache_alone() {
    let (vfs, file) = counted(&narrow(300), 1 << 20);
    let pages = file.leaf_extents().len() as u64 + 1;
    let pages_read_by = |work: &dyn Fn()| {
        let before = vfs.calls(Operation::Map);
        work();
        vfs.calls(Operation::Map) - before
    };
    let probe = || {
        let (mut keys, mut probes): (Vec<_>, _) = ((0..600).map(partition_key).collect(), PartitionProbes::default());
        keys.sort();
        let admitted = keys.iter().filter(|key| probes.may_hold(&file, key).unwrap()).count();
        assert!((300..310).contains(&admitted), "{admitted}");
    };
    // The last leaf may have no header.
    assert!((pages - 1..=pages).contains(&pages_read_by(&probe)));
    assert_eq!(pages_read_by(&|| drop(collect(&mut file.scan_sequentially().unwrap()).unwrap())), pages);
    file.verify_unlisted().unwrap();

    let tokens = [VnodeBits::new(3).unwrap().range(Vnode(5))];
    assert!(pages_read_by(&|| assert!(Export::new(&file, &tokens, 1).unwrap().pieces() > 0)) < pages / 3);
    let export = Export::new(&file, &tokens, 1).unwrap();
    assert_eq!(pages_read_by(&|| assert!(export.read(0).unwrap().is_some())), 1, "a piece reads only its leaf");
    let copy =
        || assert!(BlockCopy::create(&disk(), &file, &tokens, options(BLOCK), Paging::DEFAULT).unwrap().is_some());
    assert!(pages_read_by(&copy) < pages / 3);
    assert_eq!((file.cache_usage(), file.cache.page_usage()), ((0, 0, 0), (0, 0)));
}
