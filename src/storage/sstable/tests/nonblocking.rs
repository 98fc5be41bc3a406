//! Reads from the kernel's page cache by a thread that must not block.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

use trefoil_model::codec::compress::SmallBlocks;
use trefoil_model::{Error, PointLookup};

use super::super::cache::SAMPLED_ONE_IN;
use super::*;
use crate::sstable::Point;
use crate::sstable::read::nonblocking::{BYTES_MAX, READS_MAX, with_nonblocking_reads};
use crate::vfs::File;
use crate::vfs::cached::CachedVfs;

const BLOCK: usize = 1_000;

/// A file that the kernel has in memory until it is evicted. It counts both kinds of read.
struct Kernel {
    file: Arc<dyn File>,
    is_evicted: AtomicBool,
    tried: AtomicU32,
    blocking: AtomicU32,
}

impl File for Kernel {
    fn try_read_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        self.tried.fetch_add(1, Relaxed);
        !self.is_evicted.load(Relaxed) && self.file.read_at(buffer, offset).is_ok()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.blocking.fetch_add(1, Relaxed);
        self.file.read_at(buffer, offset)
    }

    fn map(&self, offset: u64, len: usize) -> Result<Bytes> {
        self.blocking.fetch_add(1, Relaxed);
        self.file.map(offset, len)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn sync(&self) -> Result<()> {
        self.file.sync()
    }

    fn len(&self) -> Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.file.set_len(len)
    }
}

/// Partition 0 with so many rows, each in a block of its own.
fn many(rows: i32, paging: Option<Paging>) -> Data {
    let mut data = Data { paging, ..Data::default() };
    (0..rows).for_each(|b| data.at(0).put(1, b, 900));
    data
}

fn in_memory(data: &Data, cache_bytes: u64) -> (Arc<Kernel>, Arc<Sstable>) {
    let memory = disk();
    data.build(&memory, BLOCK);
    let file = memory.open(&path()).unwrap();
    let kernel = Arc::new(Kernel { file, is_evicted: false.into(), tried: 0.into(), blocking: 0.into() });
    let opened: Arc<dyn File> = kernel.clone();
    let vfs = CachedVfs::with_opener(Arc::new(memory), 64, move |_| Ok(opened.clone()));
    let sstable = Sstable::open(&vfs, &path(), Arc::new(BlockCache::new(cache_bytes))).unwrap();
    kernel.blocking.store(0, Relaxed);
    (kernel, Arc::new(sstable))
}

fn one(b: i32) -> Slice {
    Slice::one(&clustering(1, b))
}

fn on_lane(file: &Arc<Sstable>, slice: Slice) -> Result<Vec<Fragment<EncodedRow>>> {
    with_nonblocking_reads(|| read(file, &partition_key(0), &[slice], Direction::Forward, Access::CachedOnly))
}

#[test]
fn blocks_and_index_pages_in_memory_are_read_without_blocking() {
    for paging in FORMATS {
        let (data, key) = (many(40, paging), partition_key(0));
        let (kernel, file) = in_memory(&data, 1 << 20);
        for b in 0..20 {
            let expected = data.partitions[&key].fragments(&key, &[one(b)], Direction::Forward);
            assert_eq!(on_lane(&file, one(b)).unwrap(), expected);
        }
        let tried = kernel.tried.load(Relaxed);
        let without_allowance = read(&file, &key, &[one(30)], Direction::Forward, Access::CachedOnly);
        assert!(matches!(without_allowance, Err(Error::NotCached)));
        assert_eq!(kernel.tried.load(Relaxed), tried);

        kernel.is_evicted.store(true, Relaxed);
        assert!(matches!(on_lane(&file, one(30)), Err(Error::NotCached)));
        assert!(on_lane(&file, one(7)).is_ok(), "it is in the block cache");
        assert_eq!(kernel.blocking.load(Relaxed), 0);
    }
}

#[test]
fn a_request_reads_only_a_few_blocks_whatever_its_size() {
    for (rows, paging) in [(20, None), (200, None), (200, Some(Paging::TINY))] {
        let (kernel, file) = in_memory(&many(rows, paging), 1 << 20);
        assert!(matches!(on_lane(&file, Slice::all()), Err(Error::NotCached)));
        assert_eq!((kernel.tried.load(Relaxed), kernel.blocking.load(Relaxed)), (READS_MAX, 0));
    }
}

#[test]
fn a_request_reads_more_blocks_if_they_are_small() {
    let mut data = Data { paging: Some(Paging::ZSTD.with_small_blocks(SmallBlocks::TINY)), ..Data::default() };
    (0..500).for_each(|b| data.at(0).put(1, b, 30));
    let (_, file) = in_memory(&data, 1 << 20);
    let rows = |count: i32| Slice { start: before(&[1, 100]), end: before(&[1, 100 + count]) };

    assert_eq!(on_lane(&file, rows(2 * READS_MAX as i32)).unwrap().len() as u32, 1 + 2 * READS_MAX);
    assert!(matches!(on_lane(&file, rows(200)), Err(Error::NotCached)));
}

#[test]
fn large_and_damaged_blocks_are_left_to_a_thread_that_may_block() {
    let mut data = many(20, None);
    data.at(0).put(1, 5, BYTES_MAX);
    let zeros = Cell { timestamp: Timestamp(1), kind: CellKind::Live(vec![0; BYTES_MAX].into()) };
    let zeros = EncodedRow::encode(&Row { cells: vec![(ColumnId(3), zeros)], ..Row::default() });
    data.at(0).rows.insert(clustering(1, 10), zeros);
    let (kernel, file) = in_memory(&data, 1 << 20);
    let last = file.block_extents().pop().unwrap();
    kernel.write_at(b"damage", last.start + 500).unwrap();
    for (b, is_intact) in [(5, true), (10, true), (19, false)] {
        assert!(matches!(on_lane(&file, one(b)), Err(Error::NotCached)), "row {b}");
        match read(&file, &partition_key(0), &[one(b)], Direction::Forward, Access::Disk) {
            Ok(found) => assert!(is_intact && found.len() == 2, "row {b}"),
            Err(error) => assert!(!is_intact && error.damage().is_some(), "row {b}: {error}"),
        }
    }
}

/// Looks the only row of a partition up twice, and returns whether the second lookup found its block in the cache.
fn is_kept(file: &Sstable, key: u32, access: Access) -> bool {
    let key = partition_key(key);
    let point = Point { key: &key, slice: one(1), row: rows_sought(&key, &[one(1)]).pop() };
    let found =
        with_nonblocking_reads(|| file.point_lookup(&point, &PointLookup::Absent, access, &mut ReadCost::default()));
    assert!(matches!(found, Ok(PointLookup::SingleRow(_))));
    file.point_lookup(&point, &PointLookup::Absent, Access::CachedOnly, &mut ReadCost::default()).is_ok()
}

#[test]
fn a_full_cache_takes_a_sample_of_the_blocks_from_the_page_cache_and_all_from_the_disk() {
    let mut data = Data::default();
    (0..2_000).for_each(|key| data.at(key).put(1, 1, 900));
    let (_, file) = in_memory(&data, 400_000);
    let kept = |keys: Range<u32>, access| keys.filter(|key| is_kept(&file, *key, access)).count() as u64;
    assert_eq!(kept(0..100, Access::CachedOnly), 100);
    assert_eq!(kept(100..1_000, Access::Disk), 900);
    let (sampled, expected) = (kept(1_000..1_800, Access::CachedOnly), 800 / SAMPLED_ONE_IN);
    assert!((expected / 2..2 * expected).contains(&sampled), "{sampled} of 800");
    assert!((0..200).any(|_| is_kept(&file, 1_999, Access::CachedOnly)), "a block in demand gets in");
}
