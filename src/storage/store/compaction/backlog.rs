//! Compaction statistics for operators, metrics and throttling: running compactions, the backlog, and amplification.

use std::collections::BTreeSet;

use trefoil_model::TableId;

use super::compacting::Compacting;
use super::survey::{Survey, ratio};
use crate::store::Store;
use crate::store::tables::memory::Memory;

/// The running compactions and the backlog of each table.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CompactionStatus {
    /// The running compactions, in the order in which they started.
    pub running: Vec<RunningCompaction>,
    /// The tables that have files, ordered by ID.
    pub tables: Vec<TableFiles>,
}

/// A compaction in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningCompaction {
    /// The table.
    pub table: TableId,
    /// The number of input files.
    pub files: u64,
    /// The total size of the inputs.
    pub bytes: u64,
    /// The input bytes read so far.
    pub bytes_read: u64,
}

/// The file counts, backlog and amplification of one table.
#[derive(Debug, Clone, PartialEq)]
pub struct TableFiles {
    /// The table.
    pub table: TableId,
    /// The number of files.
    pub files: u64,
    /// The total size of the files.
    pub bytes: u64,
    /// The number of files that wait for a compaction.
    pub waiting_files: u64,
    /// The total size of the waiting files.
    pub waiting_bytes: u64,
    /// The number of files that are temporarily skipped, because their compaction failed.
    pub aside_files: u64,
    /// The most files that a read of one partition may have to open.
    pub read_amplification: u64,
    /// Bytes written to files since the start for each byte that was flushed; 0 before the first flush.
    pub write_amplification: f64,
    /// The size of the files divided by their estimated size without duplicate rows, or 0 without files.
    pub space_amplification: f64,
}

impl CompactionStatus {
    /// The unread bytes of running compactions, plus the bytes of waiting files.
    pub fn backlog_bytes(&self) -> u64 {
        let running: u64 = self.running.iter().map(|running| running.bytes - running.bytes_read).sum();
        running + self.tables.iter().map(|table| table.waiting_bytes).sum::<u64>()
    }

    /// The number of files that are being compacted or wait for a compaction.
    pub fn backlog_files(&self) -> u64 {
        let running: u64 = self.running.iter().map(|running| running.files).sum();
        running + self.tables.iter().map(|table| table.waiting_files).sum::<u64>()
    }
}

/// Measures the backlog of compaction and reports its failures. It changes no file.
pub struct CompactionMonitor<'a> {
    pub(super) memory: &'a Memory,
    pub(super) compacting: &'a Compacting,
}

impl Store {
    /// Borrows the store as a [`CompactionMonitor`].
    pub fn compaction_monitor(&self) -> CompactionMonitor<'_> {
        CompactionMonitor { memory: &self.memory, compacting: &self.compacting }
    }

    /// A cheaper way to get the length of [`CompactionStatus::running`].
    pub fn compactions_running(&self, now_s: i64) -> usize {
        self.compacting.snapshot(now_s).0.len()
    }
}

impl CompactionMonitor<'_> {
    /// A cheaper way to compute [`CompactionStatus::backlog_bytes`].
    pub fn compaction_backlog_bytes(&self, now_s: i64) -> u64 {
        let (running, busy) = self.compacting.snapshot(now_s);
        let running: u64 = running.iter().map(|running| running.bytes() - running.bytes_read()).sum();

        let tables = self.memory.tables.load_full();
        let waiting = tables.values().map(|table| {
            let survey = Survey::new(table, self.memory.vnode_bits, now_s);
            let choices = survey.choices(&busy.files, BTreeSet::new());
            survey.size_of(&busy.reserved).1 + choices.iter().map(|choice| choice.bytes).sum::<u64>()
        });
        running + waiting.sum::<u64>()
    }

    /// The running compactions and the backlog at time `now_s`.
    ///
    /// It never waits for the disk, so it does not determine which files can be dropped instead of merged.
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
            let survey = Survey::new(table, self.memory.vnode_bits, now_s);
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
