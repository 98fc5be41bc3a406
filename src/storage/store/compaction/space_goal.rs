//! Keeps tables within their space goal, by a major compaction of one token range when nothing else is due.
//! `src/storage/compaction/space.rs` chooses the range.
//!
//! Files that a snapshot holds are left out: merging them would take space and free none. Rows that get different
//! columns in different files look overwritten, so a table backs off after a merge that frees too little.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{CompactionOptions, Result};
use uuid::Uuid;

use super::Compactor;
use super::compacting::Busy;
use super::survey::Survey;
use crate::compaction::{FileFacts, Pace, WastefulRange, most_wasteful_range};
use crate::sstable::{Sstable, overwritten_bytes};
use crate::store::Content;
use crate::store::memo::Memo;
use crate::store::tables::table::Table;

/// A pause ends at the latest when flushes have written this many times the table's size.
const PAUSE_SIZES_MAX: u64 = 2;

/// A table's state. It is kept in memory only.
#[derive(Default)]
pub(in crate::store) struct SpaceMerges {
    choice: Memo<Inputs, Option<WastefulRange>>,
    /// Locked during a merge, so that a table has only one at a time. It is only ever taken with `try_lock`.
    pause: Mutex<Pause>,
}

/// Everything that the choice depends on.
#[derive(PartialEq)]
struct Inputs {
    version: u64,
    options: CompactionOptions,
    goal_percent: u32,
    busy: BTreeSet<Uuid>,
    snapshots: Vec<Uuid>,
}

/// A pause is measured in flushed bytes, so that futile merges write only a fraction of what is written to the table.
#[derive(Default)]
struct Pause {
    /// The pause's length, which doubles with each consecutive futile merge.
    bytes: u64,
    until_flushed_bytes: u64,
}

impl Pause {
    fn is_over(&self, table: &Table) -> bool {
        table.work.written().0 >= self.until_flushed_bytes
    }

    fn note_merge(&mut self, table: &Table, range: &WastefulRange, freed_bytes: u64) {
        let bytes_max = table.view().files.bytes().saturating_mul(PAUSE_SIZES_MAX);
        let is_futile = freed_bytes < range.waste_bytes / 2;
        self.bytes = if is_futile { self.bytes.saturating_mul(2).max(range.bytes).min(bytes_max) } else { 0 };
        self.until_flushed_bytes = table.work.written().0.saturating_add(self.bytes);
    }
}

/// Merges the most wasteful range of all tables that are above their goal. Returns whether there was one.
pub(super) fn merge_for_space(compactor: &Compactor<'_>, now_s: i64, pace: &dyn Pace) -> Result<bool> {
    let tables = compactor.memory.tables.load_full();
    let busy = compactor.compacting.busy(now_s);
    let mut due: Vec<(Arc<Table>, WastefulRange)> = Vec::new();
    for table in tables.values() {
        due.extend(choose(compactor, table, &busy, now_s).map(|range| (table.clone(), range)));
    }
    due.cold_sort_by(|a, b| b.1.excess().total_cmp(&a.1.excess()));

    for (table, range) in &due {
        let Some(mut pause) = table.space_merges.pause.try_lock() else { continue };
        let reserved = compactor.compacting.reserve(range.files.iter().copied());
        let merged = compactor.merger.merge_reserved(table, reserved, now_s, pace)?;
        // Otherwise another compaction took some of the files first, and the result says nothing about the estimate.
        if merged.read_bytes >= range.bytes {
            pause.note_merge(table, range, merged.read_bytes.saturating_sub(merged.written_bytes));
        }
        if merged.read_bytes > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

fn choose(compactor: &Compactor<'_>, table: &Table, busy: &Busy, now_s: i64) -> Option<WastefulRange> {
    let spec = table.spec();
    // A restore lists the files that it has loaded.
    if spec.content == Content::Loading || spec.compaction.window_s().is_some() {
        return None;
    }

    let goal_percent = spec.space.goal_percent?;
    let is_ready = table.space_merges.pause.try_lock().is_some_and(|pause| pause.is_over(table));
    if !is_ready {
        return None;
    }

    let survey = Survey::new(table, compactor.memory.vnode_bits, now_s);
    let snapshots = compactor.snapshots.list();
    let inputs = Inputs {
        version: survey.view.files.version(),
        options: spec.compaction.clone(),
        goal_percent,
        busy: survey.own(&busy.files),
        snapshots: snapshots.whole.keys().copied().collect(),
    };
    table.space_merges.choice.get(inputs, |inputs| {
        let is_held = |id: Uuid| snapshots.whole.values().any(|snapshot| snapshot.holds(id));
        let free: Vec<&FileFacts> =
            survey.facts().filter(|file| !inputs.busy.contains(&file.id) && !is_held(file.id)).collect();
        let by_id = survey.view.files.iter().map(|file| (file.meta.id, &*file.sstable)).collect_map();
        let waste_of = |ids: &[Uuid]| -> u64 {
            let files: Vec<&Sstable> = ids.iter().map(|id| by_id[id]).collect();
            overwritten_bytes(&files)
        };
        most_wasteful_range(&free, &inputs.options, goal_percent, compactor.memory.vnode_bits, &waste_of)
    })
}
