//! Compaction statistics for operators, metrics and throttling: running compactions, the backlog, and amplification.

use std::collections::BTreeSet;

use super::Store;
use super::survey::{Survey, ratio};
use crate::model::TableId;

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
        let waiting = tables.values().map(|table| {
            let survey = Survey::new(table, self.identity.vnode_bits, now_s);
            let choices = survey.choices(&busy.files, BTreeSet::new());
            survey.size_of(&busy.reserved).1 + choices.iter().map(|choice| choice.bytes).sum::<u64>()
        });
        running + waiting.sum::<u64>()
    }

    /// The length of [`CompactionStatus::running`], at less cost.
    #[doc(hidden)]
    pub fn compactions_running(&self, now_s: i64) -> usize {
        self.compacting.snapshot(now_s).0.len()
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
            let survey = Survey::new(table, self.identity.vnode_bits, now_s);
            let waiting = survey.choices(&busy.files, BTreeSet::new());
            let (reserved_files, reserved_bytes) = survey.size_of(&busy.reserved);
            let ((files, bytes), (flushed, compacted)) = (survey.size(), table.work.written());
            (files > 0).then(|| TableFiles {
                table: *id,
                files,
                bytes,
                waiting_files: reserved_files + waiting.iter().map(|choice| choice.inputs.len() as u64).sum::<u64>(),
                waiting_bytes: reserved_bytes + waiting.iter().map(|choice| choice.bytes).sum::<u64>(),
                aside_files: survey.own(&busy.aside).len() as u64,
                read_amplification: survey.overlap() as u64,
                write_amplification: ratio(flushed + compacted, flushed),
                space_amplification: survey.space_amplification(),
            })
        });
        CompactionStatus { running: running.collect(), tables: tables.collect() }
    }
}
