//! Runs a major compaction as a series of merges, which `src/storage/compaction/major.rs` chooses. Each is committed and frees
//! its inputs before the next begins, so an interruption keeps the work done so far.
//!
//! The files still to be merged, including intermediate outputs, are reserved. An ordinary compaction would mix them
//! with new flushes, and their tombstones would miss the data that they delete.

use std::sync::Arc;

use trefoil_model::{Error, Result, TableId, VnodeBits};

use super::compacting::{Claim, Compacting, Reservation};
use super::merge::{Merger, merge_of};
use crate::compaction::{self, FileFacts, Pace};
use crate::store::tables::table::Table;

/// One merge reads at most this many times the table's target file size.
const STEP_TARGETS_MAX: u64 = 8;

/// One merge reads at most the free disk space divided by this.
const FREE_SPACE_DIVISOR: u64 = 4;

/// The size limit of one merge is never set below this many bytes.
const STEP_BYTES_MIN: u64 = 64 << 10;

impl Merger<'_> {
    /// Rewrites all files of a table so that none overlap within a time window, whatever its scaling options are. Files
    /// that are being compacted, or are set aside after a failed compaction, are left out. Memtables are not flushed. A
    /// large table is merged one token range after another, in bounded memory and disk space.
    ///
    /// # Errors
    /// As `Compactor::compact_next`, and [`Error::UnknownTable`]. The merges before the error stay in effect.
    pub fn compact_table(&self, id: TableId, now_s: i64, pace: &dyn Pace) -> Result<()> {
        let table = self.memory.tables.load().get(&id).cloned().ok_or(Error::UnknownTable { table: id })?;
        let view = table.view();
        let spec = table.spec();
        let facts: Vec<FileFacts> = view.files.iter().filter_map(|file| file.facts(false)).collect();
        // A view keeps its files on the disk.
        drop(view);

        for window in compaction::windows(&facts.iter().collect::<Vec<_>>(), &spec.compaction) {
            let reserved = self.compacting.reserve(window.files.iter().map(|file| file.id));
            self.merge_reserved(&table, reserved, now_s, pace)?;
        }
        Ok(())
    }

    /// Merges reserved files of one time window, in bounded steps, until none of them overlap.
    pub(super) fn merge_reserved(
        &self,
        table: &Arc<Table>,
        left: Reservation,
        now_s: i64,
        pace: &dyn Pace,
    ) -> Result<Merged> {
        let wanted_bytes = table.spec().compaction.target_bytes().saturating_mul(STEP_TARGETS_MAX);
        let step_bytes = wanted_bytes.min(pace.free_bytes() / FREE_SPACE_DIVISOR).max(STEP_BYTES_MIN);
        let major = Major { table, bits: self.memory.vnode_bits, step_bytes, left };

        let mut merged = Merged { read_bytes: 0, written_bytes: 0 };
        while let Some(claim) = major.claim_next(self.compacting, now_s) {
            merged.read_bytes += claim.running.bytes();
            merged.written_bytes += self.run_merge(&claim.running, now_s, pace)?;
        }
        Ok(merged)
    }
}

/// The bytes read and written by all steps, including intermediate files.
pub(super) struct Merged {
    pub(super) read_bytes: u64,
    pub(super) written_bytes: u64,
}

/// The major compaction of one time window.
struct Major<'a> {
    table: &'a Arc<Table>,
    bits: VnodeBits,
    step_bytes: u64,
    left: Reservation,
}

impl Major<'_> {
    fn claim_next<'c>(&self, compacting: &'c Compacting, now_s: i64) -> Option<Claim<'c>> {
        let mut intermediate = None;
        let claim = compacting.claim(now_s, |busy| {
            let left = self.left.lock().clone();
            let (action, table, mut inputs) = merge_of(self.table, &busy.without_reserved(), &left)?;
            let facts: Vec<FileFacts> = inputs.iter().filter_map(|file| file.facts(false)).collect();
            let step = compaction::next_major_step(&facts, self.bits, self.step_bytes)?;

            inputs.retain(|file| step.inputs.contains(&file.meta.id));
            self.left.lock().retain(|id| !step.inputs.contains(id));
            intermediate = step.intermediate;
            Some((action, table, inputs))
        })?;

        if let Some(cut) = intermediate {
            claim.running.intermediate.get_or_init(|| (cut, self.left.clone()));
        }
        Some(claim)
    }
}
