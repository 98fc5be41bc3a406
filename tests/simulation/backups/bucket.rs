//! The simulated bucket: encoded objects that are created once and never change.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_backup::objects::{LogChunk, LogChunkHead, Part, StoredFile, layout};
use trefoil_model::NodeId;
use trefoil_storage::sstable::{BlockCache, Sstable};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

#[derive(Default)]
pub struct Bucket {
    pub objects: BTreeMap<String, Bytes>,
    /// By the place of a node: until when it cannot reach the bucket.
    pub down_until_us: BTreeMap<usize, u64>,
}

impl Bucket {
    pub fn create(&mut self, key: String, body: Bytes) {
        self.objects.entry(key).or_insert(body);
    }

    pub fn part(&self, backup: Uuid, node: NodeId) -> Option<Part> {
        let key = layout::part(backup, node);
        Some(Part::decode(&key, self.objects.get(&key)?).unwrap())
    }

    pub fn chunk(&self, node: NodeId, number: u64) -> LogChunk {
        let key = layout::chunk(node, number);
        LogChunk::decode(&key, &self.objects[&key]).unwrap()
    }

    /// The headers of a node's chunks from number `first` on.
    pub fn heads(&self, node: NodeId, first: u64) -> impl DoubleEndedIterator<Item = LogChunkHead> {
        let chunks = self.objects.range(layout::chunk(node, first)..=layout::chunk(node, u64::MAX));
        chunks.map(|(key, bytes)| LogChunkHead::read(key, bytes).unwrap().unwrap())
    }

    pub fn sstable(&self, file: &StoredFile) -> trefoil_model::Result<Arc<Sstable>> {
        let (vfs, path) = (MemoryVfs::new(), PathBuf::from("/bucket/object"));
        vfs.create_dir(Path::new("/bucket"))?;
        vfs.create(&path)?.write_at(&self.objects[&file.key()], 0)?;
        Sstable::open(&vfs, &path, Arc::new(BlockCache::new(0))).map(Arc::new)
    }
}
