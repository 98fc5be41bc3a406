//! A table's view: the immutable set of memtables and SSTables that a read uses. It is swapped atomically.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use uuid::Uuid;

use super::base::Base;
use super::file_set::FileSet;
use super::lineage::Lineage;
use super::quarantine::QuarantinedMeta;
use crate::commitlog::Position;
use crate::compaction::FileFacts;
use crate::memtable::Memtable;
use crate::model::Stamp;
use crate::sstable::{Sstable, SstableMeta};

/// Everything a table holds at one moment. A reader keeps it for as long as it reads.
pub(super) struct View {
    /// Takes writes.
    pub(super) active: Arc<Memtable>,
    /// Wait for their flush, oldest first.
    pub(super) frozen: Vec<Arc<Frozen>>,
    /// Live files.
    pub(super) files: FileSet,
    /// Listed files that answer nothing.
    pub(super) quarantined: Vec<Arc<QuarantinedMeta>>,
    /// What an instant restore has yet to load.
    pub(super) base: Option<Arc<Base>>,
}

/// A memtable that takes no more writes.
pub(super) struct Frozen {
    pub(super) memtable: Arc<Memtable>,
    /// The log before this position holds nothing of it.
    pub(super) begin: Position,
    /// Every record of the table that ends here or before is in it or in an older one.
    pub(super) up_to: Position,
    /// Least and greatest stamp of its records.
    pub(super) stamps: (Stamp, Stamp),
}

/// A file that the manifest lists.
pub(super) struct LiveFile {
    pub(super) meta: SstableMeta,
    pub(super) sstable: Arc<Sstable>,
    /// Set for the outputs of a merge, before they are published.
    pub(super) lineage: OnceLock<Lineage>,
}

impl LiveFile {
    pub(super) fn new(sstable: Arc<Sstable>, meta: SstableMeta) -> LiveFile {
        LiveFile { meta, sstable, lineage: OnceLock::new() }
    }

    /// What there is to know of it to decide about compactions; nothing of a file that holds nothing.
    pub(super) fn facts(&self, is_spent: bool) -> Option<FileFacts> {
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

    /// Whether, by its statistics, everything in it deletes or has expired at `now_s`.
    pub(super) fn may_be_spent(&self, now_s: i64) -> bool {
        let stats = self.sstable.stats();
        !stats.lasts && stats.expiries_s.is_none_or(|(_, last)| last <= now_s)
    }

    /// Whether anything in it deletes or has expired at `now_s`.
    pub(super) fn has_candidates(&self, now_s: i64) -> bool {
        let stats = self.sstable.stats();
        stats.tombstones > 0 || stats.expiries_s.is_some_and(|(first, _)| first <= now_s)
    }

    /// About how many partitions and rows it has in these vnodes.
    pub(super) fn contents_of(&self, vnodes: &Range<u32>) -> (u64, u64) {
        let spans = self.sstable.held_vnodes().contents();
        let within = spans.filter(|span| vnodes.contains(&span.vnode.0));
        within.fold((0, 0), |(partitions, rows), span| (partitions + span.partitions, rows + span.rows))
    }
}

impl View {
    pub(super) fn new(files: Vec<Arc<LiveFile>>) -> View {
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

    pub(super) fn with_base(&self, base: Option<Base>) -> View {
        View { base: base.map(Arc::new), ..self.with_files(self.files.shared()) }
    }

    /// The active memtable is frozen, an empty one takes its place.
    pub(super) fn with_frozen(&self, begin: Position, up_to: Position, stamps: (Stamp, Stamp)) -> View {
        let mut next = self.with_files(self.files.shared());
        let memtable = std::mem::replace(&mut next.active, Arc::new(Memtable::new()));
        next.frozen.push(Arc::new(Frozen { memtable, begin, up_to, stamps }));
        next
    }

    /// The view in which `added` replace the `flushed` memtable and the `retired` files.
    pub(super) fn with_published(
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

    /// A file answers nothing from now on, whether it did before or not.
    pub(super) fn with_quarantined(&self, file: Arc<QuarantinedMeta>) -> View {
        let mut next = self.with_files(self.files.changed(&BTreeSet::from([file.meta.id]), Vec::new()));
        next.quarantined.push(file);
        next
    }

    /// The active memtable and the frozen ones.
    pub(super) fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(self.frozen.iter().map(|frozen| &frozen.memtable))
    }

    /// Bytes in memtables.
    pub(super) fn memtable_bytes(&self) -> u64 {
        self.memtables().map(|memtable| memtable.bytes()).sum()
    }

    pub(super) fn has_unflushed(&self) -> bool {
        !self.frozen.is_empty() || !self.active.is_empty()
    }
}
