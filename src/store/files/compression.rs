//! Chooses the compression of a new SSTable, by its table's option and the age of its data.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Files;
use super::layout::Layout;
use crate::compaction::{FileFacts, windows};
use crate::model::storage_options::Compression;
use crate::model::{CompactionOptions, Table, TableId};
use crate::sstable::Paging;
use crate::store::Store;
use crate::store::tables::view::LiveFile;

/// A merge writes old data if its inputs are at least one part in this many of the bytes in its token range and time
/// window. With the default options, these are roughly the merges into the two highest levels.
const OLD_SHARE_DIVISOR: f64 = 8.0;

/// What the cluster level allows, and what the tables have chosen.
#[derive(Default)]
pub(super) struct Choices {
    /// The tables that have chosen a compression. `None` below cluster level 4.
    tables: Option<BTreeMap<TableId, Compression>>,
    allows_small_blocks: bool,
}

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
    pub(super) fn paging(&self, table: TableId, age: Age) -> Option<Paging> {
        let Layout { paging, small_blocks, .. } = *self.layout.lock();
        let paging = paging?;
        let choices = self.compression.lock();
        // The rows of proposals and batches are short-lived.
        let Some(tables) = choices.tables.as_ref().filter(|_| !table.is_internal() || table.is_change_log()) else {
            return Some(paging);
        };

        let compression = match (tables.get(&table).copied(), age) {
            (Some(Compression::Zstd), Age::Flushed) | (None, Age::Flushed | Age::Young) => Compression::Lz4,
            (None, Age::Old) => Compression::Zstd,
            (Some(chosen), _) => chosen,
        };
        let paging = paging.with_compression(compression);
        Some(if choices.allows_small_blocks { paging.with_small_blocks(small_blocks) } else { paging })
    }
}

impl Store {
    /// From now on, old data and archived logs get zstd, and these tables' option `compression` has an effect. Call it
    /// after each start and schema change, and only from cluster level 4: earlier builds cannot read zstd.
    #[doc(hidden)]
    pub fn set_compression<'a>(&self, tables: impl IntoIterator<Item = &'a Arc<Table>>) {
        let mut choices = BTreeMap::new();
        choices.extend(tables.into_iter().filter_map(|table| Some((table.id, table.options.compression()?))));
        self.files.compression.lock().tables = Some(choices);
    }

    /// From now on, SSTables with zstd may have small blocks and a dictionary. Call it after each start, and only from
    /// cluster level 6: earlier builds cannot read these files.
    #[doc(hidden)]
    pub fn use_small_blocks(&self) {
        self.files.compression.lock().allows_small_blocks = true;
    }

    /// Whether [`Store::set_compression`] was called.
    pub(crate) fn allows_zstd(&self) -> bool {
        self.files.compression.lock().tables.is_some()
    }
}
