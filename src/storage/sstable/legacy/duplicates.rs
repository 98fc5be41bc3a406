//! Estimates how many rows of SSTables with resident indexes are in several of them.
//!
//! The first key of each block is a sample of a file's rows, weighted by size. It is looked up in the bloom filters of
//! the larger files.

use std::cmp::Reverse;

use trefoil_model::cold::ColdSort;

use crate::sstable::Sstable;
use crate::sstable::filter::RowHash;
use crate::sstable::index::IndexEntry;

/// The number of keys sampled for one estimate, shared among the files by size. If there are more files than this, only
/// this many are examined, and each stands for its neighbours in size.
const SAMPLES: u64 = 256;

/// The estimated size in bytes of `files` if every row were in only one of them.
pub(in crate::sstable) fn distinct_bytes(mut files: Vec<&Sstable>) -> u64 {
    files.cold_sort_by_key(|file| (Reverse(file.bytes), file.id));
    let total_bytes = files.iter().map(|file| file.bytes).sum::<u64>().max(1);
    let step = files.len().div_ceil(SAMPLES as usize).max(1);

    let distinct = files.chunks(step).zip((0..).step_by(step)).map(|(group, at)| {
        let (file, bytes) = (group[0], group.iter().map(|file| file.bytes).sum::<u64>());
        let larger: Vec<&Sstable> = files[..at].iter().copied().filter(|other| may_share_rows(file, other)).collect();

        let blocks = u64::from(file.blocks());
        let samples = SAMPLES.saturating_mul(bytes).div_ceil(total_bytes).min(blocks);
        if larger.is_empty() || samples == 0 {
            return bytes;
        }

        let entries = (0..samples).filter_map(|sample| file.resident()?.entry((sample * blocks / samples) as u32).ok());
        let duplicates = entries.filter(|entry| larger.iter().any(|other| may_hold(other, entry))).count() as u64;
        bytes - bytes.saturating_mul(duplicates) / samples
    });
    distinct.sum()
}

/// Whether the partition ranges and the clustering ranges of two files overlap.
fn may_share_rows(one: &Sstable, other: &Sstable) -> bool {
    fn are_disjoint<T: Ord>(one: Option<&(T, T)>, other: Option<&(T, T)>) -> bool {
        one.zip(other).is_some_and(|(one, other)| one.1 < other.0 || other.1 < one.0)
    }
    !are_disjoint(one.stats.keys.as_ref(), other.stats.keys.as_ref())
        && !are_disjoint(one.stats.clustering.as_ref(), other.stats.clustering.as_ref())
}

/// Whether `file` may hold the row that a block starts with; for a block that starts with a partition, that partition.
fn may_hold(file: &Sstable, entry: &IndexEntry<'_>) -> bool {
    let components = entry.place.split_last().map_or(&[][..], |(_, components)| components);
    file.resident().is_some_and(|leaf| leaf.filter.may_hold_row(entry.token, RowHash::new(entry.token, components)))
}
