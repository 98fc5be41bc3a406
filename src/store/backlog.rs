//! Compaction statistics for operators, metrics and throttling: running compactions, the backlog, and amplification.

use std::collections::BTreeMap;

use super::Store;
use super::view::View;
use crate::compaction::{Action, FileFacts, overlap, windows};
use crate::model::{CompactionOptions, TableId};
use crate::sstable::distinct_bytes;

/// What compaction is doing and what waits for it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CompactionStatus {
    /// What is being carried out, in the order in which it was begun.
    pub running: Vec<RunningCompaction>,
    /// Tables that have files, by id.
    pub tables: Vec<TableFiles>,
}

/// A compaction that is being carried out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningCompaction {
    /// The table.
    pub table: TableId,
    /// Files it replaces.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// So many of them were read.
    pub bytes_read: u64,
}

/// The files of a table and what they cost.
#[derive(Debug, Clone, PartialEq)]
pub struct TableFiles {
    /// The table.
    pub table: TableId,
    /// Its files.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Files that are to be compacted and are not yet.
    pub waiting_files: u64,
    /// Their bytes.
    pub waiting_bytes: u64,
    /// Files that are left alone for now, since their compaction failed.
    pub aside_files: u64,
    /// Files that a read of one partition may have to open, at most.
    pub read_amplification: u64,
    /// Bytes written to files since the start for each byte that was flushed; 0 before the first flush.
    pub write_amplification: f64,
    /// Bytes of files for each byte that they would about take if no row stood in two of them; 0 without files.
    pub space_amplification: f64,
}

impl CompactionStatus {
    /// Bytes of files that are being compacted, as far as they are not read, or wait for it.
    pub fn backlog_bytes(&self) -> u64 {
        let running: u64 = self.running.iter().map(|running| running.bytes - running.bytes_read).sum();
        running + self.tables.iter().map(|table| table.waiting_bytes).sum::<u64>()
    }

    /// Files that are being compacted or wait for it.
    pub fn backlog_files(&self) -> u64 {
        let running: u64 = self.running.iter().map(|running| running.files).sum();
        running + self.tables.iter().map(|table| table.waiting_files).sum::<u64>()
    }
}

impl Store {
    /// [`CompactionStatus::backlog_bytes`], at less cost.
    pub fn compaction_backlog_bytes(&self, now_s: i64) -> u64 {
        let (running, busy) = self.compacting.snapshot(now_s);
        let running: u64 = running.iter().map(|running| running.bytes() - running.bytes_read()).sum();
        let tables = self.memory.tables.load_full();
        let waiting = tables.values().flat_map(|table| {
            let facts: Vec<_> = table.view().files.iter().filter_map(|file| file.facts(false)).collect();
            self.choose(table, &facts, now_s, &busy)
        });
        running + waiting.map(|choice| choice.bytes).sum::<u64>()
    }

    /// What compaction is doing and what waits for it, at `now_s`.
    ///
    /// It never waits for the disk, and so does not find out which files can be dropped instead of merged.
    pub fn compaction_status(&self, now_s: i64) -> CompactionStatus {
        let (running, busy) = self.compacting.snapshot(now_s);
        let running = running.iter().map(|running| RunningCompaction {
            table: running.table.spec().id,
            files: running.inputs.len() as u64,
            bytes: running.bytes(),
            bytes_read: running.bytes_read(),
        });
        let tables = self.memory.tables.load_full();
        let tables = tables.iter().filter_map(|(id, table)| {
            let view = table.view();
            let facts: Vec<_> = view.files.iter().filter_map(|file| file.facts(false)).collect();
            let waiting = self.choose(table, &facts, now_s, &busy);
            let waiting = || waiting.iter().filter(|choice| choice.action == Action::Merge);
            let bytes: u64 = facts.iter().map(|file| file.bytes).sum();
            let (flushed, compacted) = table.work.written();
            let ratio = |of: u64, to: u64| if to == 0 { 0.0 } else { of as f64 / to as f64 };
            (!facts.is_empty()).then(|| TableFiles {
                table: *id,
                files: facts.len() as u64,
                bytes,
                waiting_files: waiting().map(|choice| choice.inputs.len() as u64).sum(),
                waiting_bytes: waiting().map(|choice| choice.bytes).sum(),
                aside_files: facts.iter().filter(|file| busy.aside.contains(&file.id)).count() as u64,
                read_amplification: overlap(&facts) as u64,
                write_amplification: ratio(flushed + compacted, flushed),
                space_amplification: ratio(bytes, compacted_bytes(&view, &facts, &table.spec().compaction)),
            })
        });
        CompactionStatus { running: running.collect(), tables: tables.collect() }
    }
}

/// The estimated size of a table after a major compaction, which merges each time window separately.
fn compacted_bytes(view: &View, facts: &[FileFacts], options: &CompactionOptions) -> u64 {
    let by_id: BTreeMap<_, _> = view.files.iter().map(|file| (file.meta.id, &*file.sstable)).collect();
    let windows = windows(&facts.iter().collect::<Vec<_>>(), options);
    windows.iter().map(|window| distinct_bytes(window.files.iter().map(|file| by_id[&file.id]))).sum()
}
