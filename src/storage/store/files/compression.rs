//! Chooses the compression of a new SSTable, by its table's option and the age of its data.

use std::sync::Arc;

use trefoil_model::CompactionOptions;
use trefoil_model::storage_options::Compression;

use super::Files;
use crate::compaction::{FileFacts, windows};
use crate::sstable::Paging;
use crate::store::TableSpec;
use crate::store::tables::view::LiveFile;

/// A merge writes old data if its inputs are at least one part in this many of the bytes in its token range and time
/// window. With the default options, these are roughly the merges into the two highest levels.
const OLD_SHARE_DIVISOR: f64 = 8.0;

/// How soon a new file will be rewritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::store) enum Age {
    Flushed,
    /// Merged within the lower levels.
    Young,
    /// Merged into the highest levels, streamed or restored.
    Old,
}

impl Age {
    /// The age of the output of a merge of `inputs`, which are among a table's `files`.
    pub(in crate::store) fn of_merge(
        inputs: &[Arc<LiveFile>],
        files: &[Arc<LiveFile>],
        options: &CompactionOptions,
    ) -> Age {
        // Otherwise the output could need more space than the inputs free.
        if inputs.iter().any(|file| file.sstable.may_have_zstd()) {
            return Age::Old;
        }

        let inputs: Vec<FileFacts> = inputs.iter().filter_map(|file| file.facts(false)).collect();
        let Some(input) = inputs.first() else { return Age::Young };
        let first = inputs.iter().map(|file| file.vnodes.0.0).fold(u32::MAX, u32::min);
        let last = inputs.iter().map(|file| file.vnodes.1.0).fold(0, u32::max);
        let bytes_in_range = |file: &FileFacts| {
            let (from, to) = file.vnodes;
            let shared = (to.0.min(last) + 1).saturating_sub(from.0.max(first));
            file.bytes as f64 * f64::from(shared) / f64::from(to.0.saturating_sub(from.0) + 1)
        };

        let files: Vec<FileFacts> = files.iter().filter_map(|file| file.facts(false)).collect();
        let files: Vec<&FileFacts> = files.iter().collect();
        let own = windows(&files, options).into_iter().find(|it| it.files.iter().any(|file| file.id == input.id));
        let all_bytes: f64 = own.into_iter().flat_map(|window| window.files).map(bytes_in_range).sum();
        let merged_bytes: f64 = inputs.iter().map(bytes_in_range).sum();
        if merged_bytes * OLD_SHARE_DIVISOR >= all_bytes { Age::Old } else { Age::Young }
    }
}

impl Files {
    /// The format of a new SSTable.
    pub(super) fn paging(&self, table: &TableSpec, age: Age) -> Paging {
        let layout = *self.layout.lock();
        // The rows of proposals and batches are short-lived.
        if table.id.is_internal() && !table.id.is_change_log() {
            return layout.paging;
        }

        let compression = match (table.space.compression, age) {
            (Some(Compression::Zstd), Age::Flushed) | (None, Age::Flushed | Age::Young) => Compression::Lz4,
            (None, Age::Old) => Compression::Zstd,
            (Some(chosen), _) => chosen,
        };
        layout.paging.with_compression(compression).with_small_blocks(layout.small_blocks)
    }
}
