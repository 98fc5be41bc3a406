//! Figures about one table's SSTables, for compaction, backpressure and status.
//!
//! They poll every table each second. Each figure takes O(n log n) for n files, and is remembered until its inputs
//! change, so a table whose files have not changed costs O(1).

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock, Weak};

use trefoil_model::{CompactionOptions, Stamp, VnodeBits};
use uuid::Uuid;

use crate::compaction::{self, Choice, FileFacts, Terms};
use crate::sstable::{Sstable, bytes_per_copy, distinct_bytes};
use crate::store::memo::Memo;
use crate::store::tables::table::Table;
use crate::store::tables::view::{LiveFile, View};
use crate::store::{TableSpec, steps};

/// Space amplification is costly to estimate. It is renewed once about one in this many of a table's files, or of its
/// bytes, has changed.
const SPACE_RENEWED_PER: u64 = 128;

/// The results of a table's last surveys.
#[derive(Default)]
pub(in crate::store) struct Surveyed {
    outline: Memo<u64, Arc<Outline>>,
    choices: Memo<Inputs, Arc<Vec<Choice>>>,
    depth: Memo<Inputs, usize>,
    space: Duplication,
    copies: Duplication,
}

/// A memoized ratio, keyed by how far the files have changed and by the length of a time window.
type Duplication = Memo<([u64; 4], Option<NonZeroU32>), f64>;

/// The figures that depend only on the files.
struct Outline {
    facts: Vec<FileFacts>,
    ids: BTreeSet<Uuid>,
    bytes: u64,
    newest: Stamp,
    /// The files that hold only tombstones and expiring data, ordered by their last expiry.
    perishable: Vec<Weak<LiveFile>>,
    overlap: OnceLock<usize>,
}

/// All inputs of the compaction strategy.
#[derive(PartialEq)]
struct Inputs {
    version: u64,
    options: CompactionOptions,
    flush_bytes: u64,
    is_at_rest: bool,
    excluded: BTreeSet<Uuid>,
    spent: BTreeSet<Uuid>,
}

/// One view of a table at one time.
pub(in crate::store) struct Survey<'a> {
    table: &'a Table,
    pub(in crate::store) view: Arc<View>,
    spec: Arc<TableSpec>,
    outline: Arc<Outline>,
    bits: VnodeBits,
    now_s: i64,
}

impl<'a> Survey<'a> {
    pub(in crate::store) fn new(table: &'a Table, bits: VnodeBits, now_s: i64) -> Survey<'a> {
        let view = table.view();
        let outline = table.surveyed.outline.get(view.files.version(), |_| Arc::new(Outline::of(&view)));
        Survey { table, view, spec: table.spec(), outline, bits, now_s }
    }

    /// The files that hold anything.
    pub(in crate::store) fn facts(&self) -> std::slice::Iter<'_, FileFacts> {
        self.outline.facts()
    }

    /// The number and size of the files that hold anything.
    pub(in crate::store) fn size(&self) -> (u64, u64) {
        (self.outline.facts.len() as u64, self.outline.bytes)
    }

    /// The number and size of those of `ids` that are files of this table.
    pub(super) fn size_of(&self, ids: &BTreeSet<Uuid>) -> (u64, u64) {
        let own = self.own(ids);
        if own.is_empty() {
            return (0, 0);
        }
        (own.len() as u64, self.outline.facts().filter(|file| own.contains(&file.id)).map(|file| file.bytes).sum())
    }

    /// The IDs in `ids` that are files of this table.
    pub(in crate::store) fn own(&self, ids: &BTreeSet<Uuid>) -> BTreeSet<Uuid> {
        self.outline.ids.intersection(ids).copied().collect()
    }

    /// The files for which [`LiveFile::may_be_spent`] holds.
    pub(in crate::store) fn expired(&self) -> impl Iterator<Item = Arc<LiveFile>> {
        let files = self.outline.perishable.iter().filter_map(Weak::upgrade);
        files.take_while(|file| file.may_be_spent(self.now_s))
    }

    /// See [`compaction::choose`]. `spent` are the files that may be dropped.
    pub(in crate::store) fn choices(&self, busy: &BTreeSet<Uuid>, spent: BTreeSet<Uuid>) -> Arc<Vec<Choice>> {
        self.table.surveyed.choices.get(self.inputs(busy, spent), |inputs| {
            let marked = |file: &FileFacts| FileFacts { is_spent: inputs.spent.contains(&file.id), ..file.clone() };
            let facts: Vec<FileFacts> = self.outline.facts().map(marked).collect();
            Arc::new(compaction::choose(&facts, &self.terms(inputs), &inputs.excluded))
        })
    }

    /// The [`compaction::backlog_depth`] of the files other than `aside`.
    pub(in crate::store) fn backlog_depth(&self, aside: &BTreeSet<Uuid>) -> usize {
        self.table.surveyed.depth.get(self.inputs(aside, BTreeSet::new()), |inputs| {
            let usable: Vec<_> = self.outline.facts().filter(|file| !inputs.excluded.contains(&file.id)).collect();
            compaction::backlog_depth(&usable, &self.terms(inputs))
        })
    }

    /// The largest number of files that hold any one token.
    pub(super) fn overlap(&self) -> usize {
        *self.outline.overlap.get_or_init(|| compaction::overlap(self.outline.facts()))
    }

    /// The size of the files relative to their estimated size after a major compaction, which merges each time window
    /// separately.
    pub(in crate::store) fn space_amplification(&self) -> f64 {
        self.duplication(&self.table.surveyed.space, distinct_bytes)
    }

    /// The estimated number of files of a time window that hold a row.
    pub(in crate::store) fn row_copies(&self) -> f64 {
        self.duplication(&self.table.surveyed.copies, bytes_per_copy)
    }

    fn duplication(&self, memo: &Duplication, merged_bytes: fn(&[&Sstable]) -> u64) -> f64 {
        let files = &self.view.files;
        let options = &self.spec.compaction;
        let step = 1 + files.len() as u64 / SPACE_RENEWED_PER;
        let step_bytes = (files.bytes() / SPACE_RENEWED_PER).next_power_of_two();
        let changes = [step, files.version() / step, step_bytes, files.changed_bytes() / step_bytes];

        memo.get((changes, options.window_s()), |_| {
            let by_id: BTreeMap<_, _> = files.iter().map(|file| (file.meta.id, &*file.sstable)).collect();
            let windows = compaction::windows(&self.outline.facts().collect::<Vec<_>>(), options);
            let sizes = windows.iter().map(|window| {
                let sstables: Vec<&Sstable> = window.files.iter().map(|file| by_id[&file.id]).collect();
                merged_bytes(&sstables)
            });
            ratio(self.outline.bytes, sizes.sum())
        })
    }

    fn inputs(&self, excluded: &BTreeSet<Uuid>, spent: BTreeSet<Uuid>) -> Inputs {
        Inputs {
            version: self.view.files.version(),
            options: self.spec.compaction.clone(),
            flush_bytes: self.table.work.flush_bytes(),
            is_at_rest: compaction::is_at_rest(self.outline.newest, self.now_s),
            excluded: self.own(excluded),
            spent,
        }
    }

    fn terms<'i>(&self, inputs: &'i Inputs) -> Terms<'i> {
        Terms { options: &inputs.options, flush_bytes: inputs.flush_bytes, bits: self.bits, now_s: self.now_s }
    }
}

impl Outline {
    fn of(view: &View) -> Outline {
        let facts: Vec<FileFacts> = view.files.iter().filter_map(|file| file.facts(false)).collect();
        let mut perishable: Vec<_> = view.files.iter().filter(|file| file.may_be_spent(i64::MAX)).collect();
        perishable.sort_by_cached_key(|file| file.sstable.stats().expiries_s.map(|(_, last)| last));
        Outline {
            ids: facts.iter().map(|file| file.id).collect(),
            bytes: facts.iter().map(|file| file.bytes).sum(),
            newest: facts.iter().map(|file| file.last_stamp).max().unwrap_or_default(),
            perishable: perishable.into_iter().map(Arc::downgrade).collect(),
            overlap: OnceLock::new(),
            facts,
        }
    }

    fn facts(&self) -> std::slice::Iter<'_, FileFacts> {
        steps::count(self.facts.len());
        self.facts.iter()
    }
}

/// Zero if `to` is zero.
pub(super) fn ratio(of: u64, to: u64) -> f64 {
    if to == 0 { 0.0 } else { of as f64 / to as f64 }
}
