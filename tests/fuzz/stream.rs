//! The decoders of streaming: requests, answers, and pieces of SSTables.

use trefoil_cluster::repair::stream::reencode;
use trefoil_model::{Stamp, TableId, TokenRange, VnodeBits};
use trefoil_storage::sstable::{BLOCK_BYTES, Builder, BuilderOptions, Import, Paging};
use uuid::Uuid;

use super::{bytes, files};

pub fn stream_message(data: &[u8]) {
    assert!(reencode(&bytes(data)).iter().all(|again| again == data), "accepted, and not as it is written");
    let blocks = &data[..data.len().saturating_sub(4)];
    is_piece(data);
    is_piece(&[blocks, &crc32fast::hash(blocks).to_le_bytes()].concat());
}

/// Whether it is a piece that makes up a whole file.
pub fn is_piece(data: &[u8]) -> bool {
    let options = BuilderOptions {
        directory: "/data".into(),
        id: Uuid::from_u128(1),
        table: TableId(Uuid::from_u128(2)),
        columns: Vec::new(),
        vnode_bits: VnodeBits::DEFAULT,
        stamps: (Stamp(0), Stamp(0)),
        block_bytes: BLOCK_BYTES,
    };
    let builder = Builder::create(&*files(&[("/data/other", &[])]), options, Paging::DEFAULT).expect("a new file");
    let mut import = Import::new(builder, &[TokenRange::ALL]);
    import.add(bytes(data)).is_ok() && import.finish().is_ok()
}
