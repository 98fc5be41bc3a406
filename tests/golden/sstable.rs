//! A small SSTable, in the format that `docs/formats.md` specifies.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use sha2::{Digest, Sha256};
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::compress::read_block;
use trefoil_model::{
    Bound, Cell, CellKind, ClusteringKey, ColumnId, Deletion, Fragment, Order, PartitionHeader, PartitionKey, Row,
    Stamp, Stream, TableId, Timestamp, TokenRange, Type, VnodeBits,
};
use trefoil_storage::sstable::{BlockCache, BlockCopy, Builder, BuilderOptions, Paging, Sstable, file_name};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use crate::kept::{golden, kept};

const NEW_YEAR_S: i64 = 1_767_225_600;
const TYPES: [(Type, Order); 1] = [(Type::Int, Order::Ascending)];

fn day(day: i32) -> [Bytes; 1] {
    [Bytes::copy_from_slice(&day.to_be_bytes())]
}

fn years_ago_s(years: i64) -> i64 {
    NEW_YEAR_S - years * 365 * 86_400
}

fn row(column: u32, years_ago: i64, value: &'static [u8]) -> EncodedRow {
    let timestamp = Timestamp(years_ago_s(years_ago) * 1_000_000);
    let cell = Cell { timestamp, kind: CellKind::Live(Bytes::from_static(value)) };
    EncodedRow::encode(&Row { cells: vec![(ColumnId(column), cell)], ..Row::default() })
}

/// Partition EWR with everything, over two blocks, and JFK with a static row. Nothing in it compresses, so that it does not hang on how well lz4 does.
fn fragments() -> Vec<Fragment<EncodedRow>> {
    let deleted = |years| {
        let ldt_s = years_ago_s(years);
        Deletion { timestamp: Timestamp(ldt_s * 1_000_000), ldt_s }
    };
    let key = |number| ClusteringKey::encode(&day(number), &TYPES).expect("an int");
    let header = |key: &'static [u8], deletion, static_row| {
        let key = PartitionKey::from_bytes(Bytes::from_static(key));
        Fragment::Partition(PartitionHeader { key, deletion, static_row })
    };
    vec![
        header(b"EWR", Some(deleted(8)), Some(row(2, 0, b"Newark"))),
        Fragment::Change(Bound::before(&day(1), &TYPES).expect("an int"), Some(deleted(4))),
        Fragment::Row(key(3), row(3, 0, b"clover")),
        Fragment::Change(Bound::after(&day(5), &TYPES).expect("an int"), None),
        header(b"JFK", None, Some(row(2, 1, b"Queens"))),
    ]
}

fn options() -> BuilderOptions {
    BuilderOptions {
        directory: "data".into(),
        id: Uuid::from_u128(0x00112233_4455_6677_8899_aabbccddeeff),
        table: TableId(Uuid::from_u128(0x0f0e0d0c_0b0a_0908_0706_050403020100)),
        columns: vec![(ColumnId(2), Type::Text), (ColumnId(3), Type::Text)],
        vnode_bits: VnodeBits::DEFAULT,
        stamps: (Stamp(NEW_YEAR_S * 1_000_000), Stamp(NEW_YEAR_S * 1_000_000 + 7)),
        block_bytes: 70,
    }
}

fn read(vfs: &dyn Vfs, path: &Path) -> Vec<u8> {
    let file = vfs.open(path).expect("it was written");
    let mut bytes = vec![0; file.len().expect("a length") as usize];
    file.read_at(&mut bytes, 0).expect("all of it");
    bytes
}

/// Each entry is a block, so that the deleted partition spans two leaves.
#[test]
fn a_paged_sstable_is_written_and_read_as_it_always_was() {
    let written = written(BuilderOptions { block_bytes: 1, ..options() }, Paging::TINY, &fragments());
    reads(&golden("v3/sstable-4", &written), &fragments());
}

/// Blocks so large that the second one repeats the static row.
#[test]
fn an_sstable_that_repeats_a_static_row_is_read() {
    static LONG: LazyLock<Vec<u8>> = LazyLock::new(|| (100..200).collect());
    let mut fragments = fragments();
    fragments[2] = Fragment::Row(ClusteringKey::encode(&day(3), &TYPES).expect("an int"), row(3, 2, &LONG));
    reads(&kept("sstable-3-static", &[]), &fragments);
}

#[test]
fn an_sstable_with_a_zstd_block_is_read() {
    let mut fragments = fragments();
    let key = |number| ClusteringKey::encode(&day(number), &TYPES).expect("an int");
    fragments
        .extend((0..200).map(|number| Fragment::Row(key(number), row(3, i64::from(number * number % 53), b"leaf"))));

    let sample = kept("v4/sstable-5", &[]);
    assert!(matches!((sample[8], sample[32]), (5, 2 | 3)), "the version, and the kind of the block");
    reads(&sample, &fragments);
}

#[test]
fn an_sstable_with_a_dictionary_is_read() {
    let mut fragments = fragments();
    let key = |number| ClusteringKey::encode(&day(number), &TYPES).expect("an int");
    fragments.extend((0..20).map(|number| Fragment::Row(key(number), row(3, 2, b"a leaf of white clover"))));

    let written = written(BuilderOptions { block_bytes: 200, ..options() }, Paging::TINY_ZSTD, &fragments);
    let sample = kept("v6/sstable-6", &written);
    // Kind 4, the length of the body, and zstd's magic number.
    let has_small_block = sample.windows(6).any(|bytes| matches!(bytes, [4, _, 0x28, 0xb5, 0x2f, 0xfd]));
    assert!(sample[8] == 6 && has_small_block);
    reads(&sample, &fragments);
}

/// These samples were made from the specification, by another program.
#[test]
fn zstd_blocks_are_read() {
    let rows: Vec<String> = (0..120).map(|number| format!("leaf {number};")).collect();
    for (name, kind) in [("v4/block-zstd", 2), ("v4/block-transposed", 3)] {
        let block = kept(name, &[]);
        assert_eq!(block[0], kind);
        assert_eq!(read_block(block, None, 1_000).expect("a block"), Bytes::from(rows.concat()));
    }
}

fn written(options: BuilderOptions, paging: Paging, fragments: &[Fragment<EncodedRow>]) -> Vec<u8> {
    let vfs = MemoryVfs::new();
    vfs.create_dir(Path::new("data")).expect("a directory");
    let path = Path::new("data").join(file_name(options.id));
    let mut builder = Builder::create(&vfs, options, paging).expect("a new file");
    fragments.iter().for_each(|fragment| builder.add(fragment).expect("in order"));
    let meta = builder.finish().expect("finished");
    let bytes = read(&vfs, &path);
    assert_eq!(Sha256::digest(&bytes)[..], meta.hash);
    bytes
}

/// Format 1: the filter knows no rows, the statistics not which columns rows have. Format 2: no static row is repeated.
#[test]
fn sstables_of_older_formats_are_read() {
    for name in ["sstable", "sstable-2", "sstable-3"] {
        reads(&kept(name, &[]), &fragments());
    }
}

/// The file has these fragments, and so have the copies that a restore makes of it.
fn reads(bytes: &[u8], fragments: &[Fragment<EncodedRow>]) {
    assert_eq!(fragments_of(bytes), fragments);
    for paging in [Paging::DEFAULT, Paging::SMALL_BLOCKS] {
        assert_eq!(fragments_of(&copied(bytes, paging)), fragments, "a copy with {paging:?}");
    }
}

fn copied(bytes: &[u8], paging: Paging) -> Vec<u8> {
    let vfs = MemoryVfs::new();
    vfs.create_dir(Path::new("data")).expect("a directory");
    let copy = BlockCopy::create(&vfs, &open(bytes), &[TokenRange::ALL], options(), paging);
    let mut copy = copy.expect("a new file").expect("some data");
    for range in copy.pieces() {
        copy.add(Bytes::copy_from_slice(&bytes[range.start as usize..range.end as usize])).expect("intact blocks");
    }

    let meta = copy.finish().expect("finished");
    read(&vfs, &Path::new("data").join(file_name(meta.id)))
}

fn open(bytes: &[u8]) -> Arc<Sstable> {
    let vfs = MemoryVfs::new();
    let path = Path::new("data").join(file_name(options().id));
    vfs.create_dir(Path::new("data")).expect("a directory");
    vfs.create(&path).and_then(|file| file.write_at(bytes, 0)).expect("written");
    Arc::new(Sstable::open(&vfs, &path, Arc::new(BlockCache::new(1 << 20))).expect("readable"))
}

/// Verifies an SSTable, and returns its contents.
pub fn fragments_of(bytes: &[u8]) -> Vec<Fragment<EncodedRow>> {
    let file = open(bytes);
    let hash = Sha256::digest(bytes);
    file.verify(&hash.into()).expect("what was written");
    let mut stream = file.scan_sequentially().expect("a stream");
    let mut found = Vec::new();
    while let Some(fragment) = stream.next().expect("whole") {
        found.push(fragment);
    }
    found
}
