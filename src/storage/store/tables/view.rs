//! A table's view: the immutable set of memtables and SSTables that a read uses. It is swapped atomically.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use trefoil_model::{Stamp, Timestamp};
use uuid::Uuid;

use super::file_set::FileSet;
use crate::commitlog::Position;
use crate::compaction::FileFacts;
use crate::memtable::Memtable;
use crate::sstable::{Sstable, SstableMeta};
use crate::store::compaction::lineage::Lineage;
use crate::store::integrity::quarantine::QuarantinedMeta;
use crate::store::read::base::Base;

/// All the data of a table at one instant. A reader keeps the view for the whole read.
pub(in crate::store) struct View {
    /// The memtable that accepts writes.
    pub(in crate::store) active: Arc<Memtable>,
    /// The memtables that await their flush, oldest first.
    pub(in crate::store) frozen: Vec<Arc<Frozen>>,
    /// Live files.
    pub(in crate::store) files: FileSet,
    /// The files in the manifest that are quarantined and serve no reads.
    pub(in crate::store) quarantined: Vec<Arc<QuarantinedMeta>>,
    /// The backup data that an instant restore has yet to load.
    pub(in crate::store) base: Option<Arc<Base>>,
}

/// A memtable that takes no more writes.
pub(in crate::store) struct Frozen {
    pub(in crate::store) memtable: Arc<Memtable>,
    /// All its records lie after this log position.
    pub(in crate::store) begin: Position,
    /// Every record of the table that ends at or before this position is in this memtable or an older one.
    pub(in crate::store) up_to: Position,
    /// The lowest and highest HLC timestamps of its records.
    pub(in crate::store) stamps: (Stamp, Stamp),
}

/// A file that the manifest lists.
pub(in crate::store) struct LiveFile {
    pub(in crate::store) meta: SstableMeta,
    pub(in crate::store) sstable: Arc<Sstable>,
    /// Set for the outputs of a merge, before they are published.
    pub(in crate::store) lineage: OnceLock<Lineage>,
}

impl LiveFile {
    pub(in crate::store) fn new(sstable: Arc<Sstable>, meta: SstableMeta) -> LiveFile {
        LiveFile { meta, sstable, lineage: OnceLock::new() }
    }

    /// The facts that the compaction strategy needs about the file, or `None` if the file is empty.
    pub(in crate::store) fn facts(&self, is_spent: bool) -> Option<FileFacts> {
        let stats = self.sstable.stats();
        let (first, last) = stats.keys.as_ref()?;
        Some(FileFacts {
            id: self.meta.id,
            bytes: self.meta.bytes,
            tokens: (first.token(), last.token()),
            vnodes: self.sstable.held_vnodes().bounds()?,
            timestamps: stats.timestamps?,
            last_stamp: self.meta.stamps.1,
            is_spent,
        })
    }

    /// Whether, by its statistics, the file holds only tombstones and data that has expired at `now_s`.
    pub(in crate::store) fn may_be_spent(&self, now_s: i64) -> bool {
        let stats = self.sstable.stats();
        !stats.lasts && stats.expiries_s.is_none_or(|(_, last)| last <= now_s)
    }

    /// Whether the file holds any tombstone, or any data that has expired at `now_s`.
    pub(in crate::store) fn has_candidates(&self, now_s: i64) -> bool {
        let stats = self.sstable.stats();
        stats.tombstones > 0 || stats.expiries_s.is_some_and(|(first, _)| first <= now_s)
    }
}

impl View {
    pub(in crate::store) fn new(files: Vec<Arc<LiveFile>>) -> View {
        let files = FileSet::default().changed(&BTreeSet::new(), files);
        View { active: Arc::new(Memtable::new()), frozen: Vec::new(), files, quarantined: Vec::new(), base: None }
    }

    fn with_files(&self, files: FileSet) -> View {
        View {
            active: self.active.clone(),
            frozen: self.frozen.clone(),
            files,
            quarantined: self.quarantined.clone(),
            base: self.base.clone(),
        }
    }

    pub(in crate::store) fn with_base(&self, base: Option<Base>) -> View {
        View { base: base.map(Arc::new), ..self.with_files(self.files.shared()) }
    }

    /// The view in which the active memtable is frozen and replaced by an empty one.
    pub(super) fn with_frozen(&self, begin: Position, up_to: Position, stamps: (Stamp, Stamp)) -> View {
        let mut next = self.with_files(self.files.shared());
        let memtable = std::mem::replace(&mut next.active, Arc::new(Memtable::new()));
        next.frozen.push(Arc::new(Frozen { memtable, begin, up_to, stamps }));
        next
    }

    /// The view in which `added` replace the `flushed` memtable and the `retired` files.
    pub(in crate::store) fn with_published(
        &self,
        flushed: Option<&Arc<Frozen>>,
        retired: &[Uuid],
        added: Vec<Arc<LiveFile>>,
    ) -> View {
        let retired: BTreeSet<Uuid> = retired.iter().copied().collect();
        let mut next = self.with_files(self.files.changed(&retired, added));
        next.frozen.retain(|frozen| flushed.is_none_or(|flushed| !Arc::ptr_eq(frozen, flushed)));
        // This includes a compaction's input that was quarantined after the compaction had read it.
        next.quarantined.retain(|file| !retired.contains(&file.meta.id));
        next
    }

    /// The view in which `file` is quarantined. It need not have been live before.
    pub(in crate::store) fn with_quarantined(&self, file: Arc<QuarantinedMeta>) -> View {
        let mut next = self.with_files(self.files.changed(&BTreeSet::from([file.meta.id]), Vec::new()));
        next.quarantined.push(file);
        next
    }

    /// The active memtable and the frozen ones.
    pub(in crate::store) fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(self.frozen.iter().map(|frozen| &frozen.memtable))
    }

    /// A bound on the timestamps in the table, if it has any. Those of a base are unknown.
    pub(in crate::store) fn newest_timestamp(&self) -> Option<Timestamp> {
        let in_memory = self.memtables().filter_map(|memtable| memtable.newest_timestamp()).max();
        in_memory.max(self.files.newest_timestamp()).max(self.base.as_ref().map(|_| Timestamp(i64::MAX)))
    }

    /// Bytes in memtables.
    pub(in crate::store) fn memtable_bytes(&self) -> u64 {
        self.memtables().map(|memtable| memtable.bytes()).sum()
    }

    pub(in crate::store) fn has_unflushed(&self) -> bool {
        !self.frozen.is_empty() || !self.active.is_empty()
    }
}
