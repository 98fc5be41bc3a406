//! Compares the index files of a backup with the indexes and views of an instant restore.

use futures_util::StreamExt;
use trefoil_backup::objects::Manifest;
use trefoil_backup::restore::Selection;
use trefoil_backup::restore::index_coverage::IndexCoverage;

use super::Repository;
use crate::Result;
use crate::concurrent::concurrently;

/// Parts that are in memory at a time.
const PARTS_AT_ONCE: usize = 8;

impl Repository {
    /// A warning for each index or view that will be slow or fail until its table is loaded.
    pub async fn index_warnings(&self, manifest: &Manifest, selection: &Selection) -> Result<Vec<String>> {
        let Some(mut coverage) = IndexCoverage::of(selection) else { return Ok(Vec::new()) };
        let reads = manifest.parts.iter().map(|listed| self.unshared_files(manifest, listed));
        let mut reads = concurrently(PARTS_AT_ONCE, reads);
        while let Some(files) = reads.next().await {
            coverage.add(&files?);
        }
        Ok(coverage.warnings())
    }
}
