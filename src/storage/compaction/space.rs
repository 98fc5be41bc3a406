//! Chooses the token range to merge when overwritten rows put a table above its space goal.
//!
//! Ranges are aligned runs of vnodes, and consist of the files that lie wholly within them. Narrow ranges are tried
//! first: they hold most of a large table, and merging them leaves the wide files of recent flushes alone.
//!
//! **Invariant:** files without duplicate rows are never chosen.

use std::collections::BTreeMap;

use trefoil_model::{CompactionOptions, VnodeBits};
use uuid::Uuid;

use super::FileFacts;

/// A merge must free the target file size divided by this: 256 KiB by default.
const WASTE_MIN_DIVISOR: u64 = 1_024;

/// A range qualifies with this part of the excess that the goal allows, because its estimate omits wider files.
const RANGE_EXCESS: f64 = 0.75;

/// Files that are worth merging for space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WastefulRange {
    pub(crate) files: Vec<Uuid>,
    pub(crate) bytes: u64,
    /// The estimated part of `bytes` that a merge frees.
    pub(crate) waste_bytes: u64,
}

impl WastefulRange {
    /// The waste relative to the size after a merge.
    pub(crate) fn excess(&self) -> f64 {
        self.waste_bytes as f64 / self.bytes.saturating_sub(self.waste_bytes).max(1) as f64
    }
}

/// The range to merge next, if `files` are above the goal. `waste_of` estimates the bytes that a merge would free.
pub(crate) fn most_wasteful_range(
    files: &[&FileFacts],
    options: &CompactionOptions,
    goal_percent: u32,
    bits: VnodeBits,
    waste_of: &dyn Fn(&[Uuid]) -> u64,
) -> Option<WastefulRange> {
    if options.window_s().is_some() {
        return None;
    }

    let allowed_excess = f64::from(goal_percent) / 100.0 - 1.0;
    let waste_bytes_min = options.target_bytes() / WASTE_MIN_DIVISOR;
    let above = |files: &[&FileFacts], excess: f64| -> Option<WastefulRange> {
        let bytes: u64 = files.iter().map(|file| file.bytes).sum();
        if files.len() < 2 || bytes < waste_bytes_min {
            return None;
        }
        let files: Vec<Uuid> = files.iter().map(|file| file.id).collect();
        let range = WastefulRange { waste_bytes: waste_of(&files), files, bytes };
        (range.waste_bytes >= waste_bytes_min && range.excess() > excess).then_some(range)
    };

    let whole = above(files, allowed_excess)?;
    for range_bits in 0..bits.bits() {
        let mut ranges: BTreeMap<u32, Vec<&FileFacts>> = BTreeMap::new();
        for &file in files {
            let number = file.vnodes.0.0 >> range_bits;
            if number == (file.vnodes.1.0 >> range_bits) {
                ranges.entry(number).or_default().push(file);
            }
        }

        let wasteful = ranges.values().filter_map(|files| above(files.as_slice(), allowed_excess * RANGE_EXCESS));
        if let Some(worst) = wasteful.max_by(|a, b| a.excess().total_cmp(&b.excess())) {
            return Some(worst);
        }
    }
    Some(whole)
}
