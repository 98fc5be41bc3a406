//! Scratch SSTables: written like loaded files, read by their owner alone, and never made live.
//!
//! An undo replays the archived logs into them, so that it can publish all old data of a vnode in one step. They are in
//! no manifest, so a restart removes them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_model::codec::EncodedRow;
use trefoil_model::{Direction, Merge, Result, ScanRange, Slice, Stream, TableId, TokenRange};

use crate::sstable::{Access, FragmentStream};
use crate::store::tables::view::LiveFile;
use crate::store::{Expected, Store};
use crate::vfs::File;

const SORT_BYTES_MAX: u64 = 64 << 20;

/// Scratch files of any tables. Dropping this removes them.
pub struct Staged<'a> {
    store: &'a Store,
    files: Vec<Arc<LiveFile>>,
}

impl<'a> Staged<'a> {
    /// Creates an empty set of scratch files.
    pub fn new(store: &'a Store) -> Staged<'a> {
        Staged { store, files: Vec::new() }
    }

    /// Writes a stream to new files.
    pub fn write(&mut self, table: TableId, stream: &mut impl Stream<EncodedRow>, expected: &Expected) -> Result<()> {
        let written = self.store.loader(table)?.write(stream, expected)?;
        let opened = self.store.files.open_new(written.iter().cloned());
        self.files.extend(opened.inspect_err(|_| self.store.load_publisher().discard_loaded(&written))?);
        Ok(())
    }

    /// The size of a merge of these files' data with `other` data. `None` if neither exists.
    pub fn expected_with(&self, table: TableId, other: Option<Expected>) -> Option<Expected> {
        let of_file = |file: &LiveFile| Expected { stamps: file.meta.stamps, density_bytes: file.meta.bytes as f64 };
        self.files_of(table).map(of_file).chain(other).reduce(|one, next| Expected {
            stamps: (one.stamps.0.min(next.stamps.0), one.stamps.1.max(next.stamps.1)),
            density_bytes: one.density_bytes + next.density_bytes,
        })
    }

    /// The merge of these files' data in `tokens` with `other`, which covers the same tokens.
    pub fn merged_with(&self, table: TableId, tokens: TokenRange, other: FragmentStream) -> Result<FragmentStream> {
        let range = ScanRange { after: None, tokens };
        let slices = [Slice::all()];
        let mut sources = vec![other];
        for file in self.files_of(table).filter(|file| file.sstable.may_matter_to_scan(&range, &slices)) {
            sources.push(file.sstable.scan(range.clone(), &slices, Direction::Forward, Access::Disk)?);
        }
        Ok(Box::new(Merge::new(sources, Direction::Forward)))
    }

    fn files_of(&self, table: TableId) -> impl Iterator<Item = &LiveFile> {
        self.files.iter().map(Arc::as_ref).filter(move |file| file.meta.table == table)
    }
}

impl Store {
    /// A file in the data directory that has no name, and so vanishes with its handle or the process.
    pub fn unnamed_file(&self) -> Result<Arc<dyn File>> {
        static CREATED: AtomicU64 = AtomicU64::new(0);

        let path = self.directory().join(format!("scratch-{}", CREATED.fetch_add(1, Ordering::Relaxed)));
        // A crash between the next two steps leaves it behind, empty.
        let file = if self.vfs.exists(&path)? { self.vfs.open(&path)? } else { self.vfs.create(&path)? };
        self.vfs.remove(&path)?;
        Ok(file)
    }

    /// The memory in which a job may sort, in bytes.
    pub fn sort_bytes(&self) -> usize {
        (self.options.memtable_budget_bytes / 8).min(SORT_BYTES_MAX) as usize
    }
}

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        for file in &self.files {
            self.store.files.remove(file.meta.id);
        }
    }
}
