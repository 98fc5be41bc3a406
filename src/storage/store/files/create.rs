//! Creates SSTables, and removes them again unless they are published.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{Result, Stamp, TokenRange};
use uuid::Uuid;

use super::{Age, Files};
use crate::sstable::{BlockCopy, Builder, BuilderOptions, Import, Sstable};
use crate::store::TableSpec;
use crate::store::manifest::Manifest;

/// The SSTables of one job that no manifest lists yet, finished or not. Dropping it removes them.
///
/// Creating a file briefly locks the manifest, to take a file number. `stamps` are the HLC timestamp bounds of the
/// file's records.
pub(in crate::store) struct NewFiles {
    pub(super) files: Files,
    pub(super) ids: BTreeSet<Uuid>,
}

impl Files {
    /// Begins an empty set of new files.
    pub(in crate::store) fn begin(&self) -> NewFiles {
        NewFiles { files: self.clone(), ids: BTreeSet::new() }
    }

    /// Derives an ID that no other file of any cluster has.
    fn id(&self, number: u64, stamps: (Stamp, Stamp)) -> Uuid {
        let mut digest = Sha256::new();
        digest.update(self.identity.cluster.as_bytes());
        digest.update(self.identity.node.0.to_le_bytes());
        digest.update(number.to_le_bytes());
        digest.update(stamps.0.0.to_le_bytes());
        digest.update(stamps.1.0.to_le_bytes());

        let mut bytes = [0; 16];
        bytes.copy_from_slice(&digest.finish()[..16]);
        uuid::Builder::from_custom_bytes(bytes).into_uuid()
    }
}

impl NewFiles {
    /// Creates an SSTable to be written row by row. Its builder warns of large partitions.
    pub(in crate::store) fn create(
        &mut self,
        manifest: &Mutex<Manifest>,
        table: &TableSpec,
        stamps: (Stamp, Stamp),
        age: Age,
    ) -> Result<Builder> {
        let options = self.allocate(manifest, table, stamps);
        let builder = Builder::create(&*self.files.data.vfs, options, self.files.paging(table, age))?;

        // The partitions of a change log are large by design.
        Ok(if table.id.is_change_log() { builder } else { builder.watched(self.files.partitions.clone()) })
    }

    /// Creates an SSTable for the blocks that a peer streams of `tokens`.
    pub(in crate::store) fn import(
        &mut self,
        manifest: &Mutex<Manifest>,
        table: &TableSpec,
        stamps: (Stamp, Stamp),
        tokens: &[TokenRange],
    ) -> Result<Import> {
        let options = self.allocate(manifest, table, stamps);
        let paging = self.files.paging(table, Age::Old);
        Ok(Import::new(Builder::create(&*self.files.data.vfs, options, paging)?, tokens))
    }

    /// Creates an SSTable for the data of `source` in `tokens`. `None` if there is no such data.
    pub(in crate::store) fn copy(
        &mut self,
        manifest: &Mutex<Manifest>,
        table: &TableSpec,
        source: &Arc<Sstable>,
        tokens: &[TokenRange],
    ) -> Result<Option<BlockCopy>> {
        let options = self.allocate(manifest, table, source.stats().stamps);
        let id = options.id;
        let paging = self.files.paging(table, Age::Old);
        let copy = BlockCopy::create(&*self.files.data.vfs, source, tokens, options, paging)?;

        if copy.is_none() {
            self.ids.remove(&id);
        }
        Ok(copy)
    }

    /// Takes over SSTables that were created elsewhere. None of them may be live.
    pub(in crate::store) fn adopt(&mut self, ids: impl IntoIterator<Item = Uuid>) {
        self.ids.extend(ids);
    }

    /// The files created so far.
    pub(in crate::store) fn ids(&self) -> impl Iterator<Item = Uuid> {
        self.ids.iter().copied()
    }

    /// Leaves the files on disk, for the caller to publish or remove later.
    pub(in crate::store) fn keep(mut self) {
        self.ids.clear();
    }

    /// Takes the next ID. It is recorded before the file exists, because a failed creation can leave a file.
    fn allocate(&mut self, manifest: &Mutex<Manifest>, table: &TableSpec, stamps: (Stamp, Stamp)) -> BuilderOptions {
        let number = manifest.lock().next_file();
        let id = self.files.id(number, stamps);
        self.ids.insert(id);

        BuilderOptions {
            directory: self.files.directory().to_owned(),
            id,
            table: table.id,
            columns: table.columns.clone(),
            vnode_bits: self.files.identity.vnode_bits,
            stamps,
            block_bytes: self.files.layout.lock().block_bytes,
        }
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        for id in &self.ids {
            self.files.remove(*id);
        }
    }
}
