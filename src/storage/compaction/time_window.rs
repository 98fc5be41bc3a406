//! Time-window compaction, for time series that expire.
//!
//! An SSTable belongs to the window of its highest timestamp, and different windows are never merged. The newest window
//! is compacted by density as usual. Older windows receive only late writes, and are compacted to as few files as
//! possible so that a read of an old range touches one. A fully expired, purgeable SSTable is dropped without being
//! read; one manifest edit removes all such files.

use std::collections::BTreeMap;

use trefoil_model::{CompactionOptions, Timestamp};

use super::{Choice, FileFacts, Terms, density};

/// In a window that receives hardly any writes, two overlapping files are enough for a merge.
const THRESHOLD_QUIET: usize = 2;

/// The files of one time window, which may be merged with each other.
#[derive(Debug)]
pub struct Window<'a> {
    /// The files in the window.
    pub files: Vec<&'a FileFacts>,
    is_past: bool,
}

/// Groups files by time window, oldest first. A table without time windows has a single group.
pub fn windows<'a>(files: &[&'a FileFacts], options: &CompactionOptions) -> Vec<Window<'a>> {
    let Some(width_s) = options.window_s() else {
        return vec![Window { files: files.to_vec(), is_past: false }];
    };

    let width_us = i64::from(width_s.get()) * 1_000_000;
    let mut windows: BTreeMap<i64, Vec<&FileFacts>> = BTreeMap::new();
    for file in files {
        windows.entry(file.timestamps.1.0.div_euclid(width_us)).or_default().push(file);
    }

    let newest = windows.keys().next_back().copied();
    windows.into_iter().map(|(number, files)| Window { files, is_past: Some(number) != newest }).collect()
}

impl Window<'_> {
    /// Chooses the merges within this window. In an idle table, the newest window is treated like a past one.
    pub(super) fn choose(&self, terms: &Terms<'_>, is_at_rest: bool) -> Vec<Choice> {
        let threshold_most = if self.is_past || is_at_rest { THRESHOLD_QUIET } else { usize::MAX };
        density::choose(&self.files, terms, threshold_most)
    }
}

/// Returns the `spent` files that can be dropped without being read.
///
/// All data in such a file is older than its `limit`, which accounts for the purge watermark and for the data in
/// memory. It is also older than everything in any overlapping file that stays.
pub fn gone<'a>(
    spent: &[&'a FileFacts],
    staying: &[&FileFacts],
    limit: impl Fn(&FileFacts) -> Option<Timestamp>,
) -> Vec<&'a FileFacts> {
    let is_below = |file: &FileFacts| limit(file).is_some_and(|limit| file.timestamps.1 < limit);
    let (mut going, kept): (Vec<&FileFacts>, Vec<&FileFacts>) = spent.iter().copied().partition(|file| is_below(file));
    let mut staying: Vec<&FileFacts> = staying.iter().copied().chain(kept).collect();

    loop {
        let is_needed = |file: &&FileFacts| {
            let overlaps = |other: &FileFacts| other.tokens.0 <= file.tokens.1 && file.tokens.0 <= other.tokens.1;
            staying.iter().any(|other| overlaps(other) && other.timestamps.0 <= file.timestamps.1)
        };
        let (needed, free): (Vec<&FileFacts>, Vec<&FileFacts>) = going.into_iter().partition(is_needed);
        if needed.is_empty() {
            return free;
        }

        going = free;
        staying.extend(needed);
    }
}
