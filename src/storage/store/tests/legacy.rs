//! Puts SSTables of format 3 into a store.

use std::sync::Arc;

use trefoil_model::Stream;
use uuid::Uuid;

use super::Node;
use crate::naive::TABLE;
use crate::sstable::{BLOCK_BYTES, BuilderOptions, write_format_3};

impl Node {
    /// Flushes, and replaces the new file of the first table by one of format 3 with the same contents.
    pub(super) fn flush_in_format_3(&self) {
        let table = Arc::clone(self.store.memory.tables.load().get(&TABLE).unwrap());
        let older: Vec<Uuid> = table.view().files.iter().map(|file| file.meta.id).collect();
        self.flush();
        let flushed = table.view().files.iter().find(|file| !older.contains(&file.meta.id)).cloned().unwrap();

        let mut stream = flushed.sstable.scan_sequentially().unwrap();
        let fragments: Vec<_> = std::iter::from_fn(|| stream.next().unwrap()).collect();
        let options = BuilderOptions {
            directory: self.store.files.directory().to_owned(),
            id: Uuid::from_u128(!flushed.meta.id.as_u128()),
            table: TABLE,
            columns: table.spec().columns.clone(),
            vnode_bits: self.store.identity.vnode_bits,
            stamps: flushed.meta.stamps,
            block_bytes: BLOCK_BYTES,
        };
        let meta = write_format_3(&*self.vfs, &options, &fragments).unwrap();

        let mut new = self.store.files.begin();
        new.adopt([meta.id]);
        let outputs = self.store.files.open_new([meta]).unwrap();
        assert!(self.store.merger().replace_files(&table, &[flushed], new, outputs, None).unwrap());
    }
}
