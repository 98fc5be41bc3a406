//! Reading a paged SSTable from a bucket takes a few requests, not one for each leaf.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tokio::runtime::Runtime;
use trefoil_model::{
    Deletion, Direction, Fragment, PartitionHeader, PartitionKey, ScanRange, Slice, Stamp, Stream, TableId, Timestamp,
    TokenRange, VnodeBits,
};
use trefoil_storage::sstable::{Access, BlockCache, BlockCopy, Builder, BuilderOptions, Paging, Sstable, file_name};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use crate::{Memory, ObjectFiles, Whereabouts};

/// Each is a block of its own, which makes about 60 leaves.
const PARTITIONS: u32 = 40_000;

fn options() -> BuilderOptions {
    BuilderOptions {
        directory: "/t".into(),
        id: Uuid::from_u128(1),
        table: TableId(Uuid::from_u128(2)),
        columns: Vec::new(),
        vnode_bits: VnodeBits::DEFAULT,
        stamps: (Stamp(0), Stamp(0)),
        block_bytes: 1,
    }
}

fn disk() -> MemoryVfs {
    let vfs = MemoryVfs::new();
    vfs.create_dir(Path::new("/t")).unwrap();
    vfs
}

fn paged_file() -> Bytes {
    let key = |number: u32| PartitionKey::from_bytes(Bytes::copy_from_slice(&number.to_be_bytes()));
    let (vfs, mut keys): (_, Vec<_>) = (disk(), (0..PARTITIONS).map(key).collect());
    keys.sort();
    let mut builder = Builder::create(&vfs, options(), Paging::DEFAULT).unwrap();
    for key in keys {
        let deletion = Some(Deletion { timestamp: Timestamp(1), ldt_s: 1 });
        builder.add(&Fragment::Partition(PartitionHeader { key, deletion, static_row: None })).unwrap();
    }
    let meta = builder.finish().unwrap();
    vfs.open(&Path::new("/t").join(file_name(meta.id))).unwrap().map(0, meta.bytes as usize).unwrap()
}

#[test]
fn a_scan_and_a_copy_fetch_many_leaves_at_once() {
    let (runtime, bucket, bytes) = (Runtime::new().unwrap(), Arc::new(Memory::default()), paged_file());
    bucket.put("file", bytes.clone());
    let path = PathBuf::from("file");
    let open = || {
        let listed = [(path.clone(), Whereabouts { key: "file".to_owned(), bytes: bytes.len() as u64 })];
        let objects = ObjectFiles::new(bucket.clone(), runtime.handle().clone(), listed);
        let file = Sstable::open(&objects, &path, Arc::new(BlockCache::new(1 << 20))).unwrap();
        (objects, Arc::new(file))
    };

    let (objects, file) = open();
    assert!(file.bytes() - file.block_bytes() > 50 * (16 << 10), "too few leaves");
    let mut scan = file.scan(ScanRange::default(), &[Slice::all()], Direction::Forward, Access::Disk).unwrap();
    assert_eq!(std::iter::from_fn(|| scan.next().unwrap()).count(), PARTITIONS as usize);
    assert!(objects.fetched().1 <= 15, "{:?}", objects.fetched());

    let (objects, file) = open();
    let copy = BlockCopy::create(&disk(), &file, &[TokenRange::ALL], options(), Paging::DEFAULT);
    let mut copy = copy.unwrap().unwrap();
    for piece in objects.ahead(&path, copy.pieces()).unwrap() {
        copy.add(piece.unwrap()).unwrap();
    }
    assert_eq!(copy.finish().unwrap().bytes, file.bytes());
    assert!(objects.fetched().1 <= 15, "{:?}", objects.fetched());
}
