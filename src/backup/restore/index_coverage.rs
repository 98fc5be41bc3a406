//! Finds the indexes and views that will be slow or fail while an instant restore loads, and the space of their files.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::TableId;
use trefoil_model::cold::CollectMap;
use trefoil_storage::store::{VIEW_SCANNED_BYTES_MAX, index_binding, index_hashes};

use super::open_files::OPEN_FILES_MAX;
use super::plan::Selection;
use super::point_in_time::PointInTime;
use super::task::TableLoad;
use crate::objects::StoredFile;

/// The indexes and views of the restored tables, by the tables' IDs in the backup.
pub struct IndexCoverage(BTreeMap<TableId, Vec<Covered>>);

/// How well the backup's index files cover one index or view.
struct Covered {
    /// The name, qualified by the keyspace.
    name: String,
    is_view: bool,
    hash: u64,
    /// The size of the SSTables that lack its file.
    unindexed_bytes: u64,
    /// The most SSTables of its table in one part.
    files_max: u64,
}

impl IndexCoverage {
    /// `None` if the tables have neither indexes nor views.
    pub fn of(selection: &Selection) -> Option<IndexCoverage> {
        let mut tables = BTreeMap::<TableId, Vec<Covered>>::new();
        for ((source, ..), restored) in selection.sources.iter().zip(&selection.tables) {
            for (name, hash) in index_hashes(&restored.table) {
                let is_view = restored.table.options.views.iter().any(|view| view.name == *name);
                let name = format!("{}.{name}", restored.keyspace);
                tables.entry(*source).or_default().push(Covered {
                    name,
                    is_view,
                    hash,
                    unindexed_bytes: 0,
                    files_max: 0,
                });
            }
        }

        (!tables.is_empty()).then_some(IndexCoverage(tables))
    }

    /// Adds the files of one part.
    pub fn add(&mut self, files: &[StoredFile]) {
        let mut counts = BTreeMap::<TableId, u64>::new();
        let bindings: BTreeSet<TableId> = files.iter().map(|file| file.meta.table).collect();
        for StoredFile { meta, .. } in files {
            let Some(indexes) = self.0.get_mut(&meta.table) else { continue };
            let count = counts.entry(meta.table).or_default();
            *count += 1;
            for index in indexes {
                index.files_max = index.files_max.max(*count);
                if !bindings.contains(&index_binding(meta, index.hash)) {
                    index.unindexed_bytes = index.unindexed_bytes.saturating_add(meta.bytes);
                }
            }
        }
    }

    /// Returns a warning for each affected index or view.
    pub fn warnings(&self) -> Vec<String> {
        self.0.values().flatten().filter_map(Covered::warning).collect()
    }
}

impl Covered {
    fn warning(&self) -> Option<String> {
        let problem = if self.unindexed_bytes > 0 {
            let may_fail = self.is_view && self.unindexed_bytes > VIEW_SCANNED_BYTES_MAX;
            let effect = if may_fail { "its queries may fail" } else { "its queries scan them in the bucket" };
            let mib = self.unindexed_bytes.div_ceil(1 << 20);
            format!("the backup lacks its index files for {mib} MiB of SSTables, so {effect}")
        } else if self.files_max > OPEN_FILES_MAX {
            let files = self.files_max;
            format!(
                "a query without the table's partition key asks up to {files} index files per node, and may time out"
            )
        } else {
            return None;
        };

        let kind = if self.is_view { "view" } else { "index" };
        Some(format!("{kind} {}: {problem} until the table is loaded; omit --instant to avoid that", self.name))
    }
}

/// About how many bytes of index files a node builds for its `loads`, judged by those in the backup.
pub fn loaded_index_bytes(point: PointInTime<'_>, loads: &[TableLoad]) -> u64 {
    let sizes: BTreeMap<TableId, u64> = point.files().map(|(_, file)| (file.meta.table, file.meta.bytes)).collect_map();
    let of_index = |load: &TableLoad, hash: u64| {
        let mut index_bytes = 0.0;
        let mut sstable_bytes = 0.0;
        for (_, file) in point.files_of(load.source) {
            if let Some(bytes) = sizes.get(&index_binding(&file.meta, hash)) {
                index_bytes += *bytes as f64;
                sstable_bytes += file.meta.bytes as f64;
            }
        }
        load.own_bytes() as f64 * index_bytes / f64::max(sstable_bytes, 1.0)
    };

    let of_load = |load: &TableLoad| -> Option<f64> {
        Some(index_hashes(point.state.schema().table(load.source)?).map(|(_, hash)| of_index(load, hash)).sum())
    };
    loads.iter().filter_map(of_load).sum::<f64>() as u64
}
