//! An estimate of how much of a table's SSTables is rows that another of its SSTables also holds.
//!
//! Nothing is read from the disk. A paged file keeps its lowest row hashes in memory: below a common limit, these are
//! the same sample of rows in every file. Older files are compared only with each other (`legacy/duplicates.rs`), so
//! rows that are in files of both kinds count as distinct.

use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{Result, Stamp};

use super::bloom::mix;
use super::legacy;
use super::reader::{FileIndex, Sstable};

/// The maximum number of row hashes that a paged file keeps.
const FILE_HASHES_MAX: usize = 64;

/// The approximate limit on the hashes, of all paged files together, that are compared for one estimate.
const COMPARED_HASHES: u64 = 1_024;

/// A file's sample is scaled to the file's size if at least this many hashes are expected in it.
const SCALED_HASHES_MIN: f64 = 3.0;

/// The lowest hashes of a file's rows, ascending.
#[derive(Default)]
pub(super) struct Sample(Vec<u64>);

impl Sample {
    /// Adds a row's hash to the sample, if it is among the lowest.
    #[inline]
    pub(super) fn add(&mut self, row: u64) {
        let hash = mix(row);
        if hash < self.limit()
            && let Err(at) = self.0.binary_search(&hash)
        {
            self.0.insert(at, hash);
            self.0.truncate(FILE_HASHES_MAX);
        }
    }

    /// The sample has every hash of the file up to this one.
    fn limit(&self) -> u64 {
        self.0.get(FILE_HASHES_MAX - 1).copied().unwrap_or(u64::MAX)
    }

    /// Appends the count and the hashes.
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        out.extend(self.0.iter().flat_map(|hash| hash.to_le_bytes()));
    }

    /// Reads what [`Sample::put`] wrote.
    pub(super) fn read(reader: &mut Reader) -> Result<Sample> {
        let count = reader.count(size_of::<u64>())?;
        let hashes = (0..count).map(|_| reader.u64()).collect::<Result<Vec<u64>>>()?;
        if count > FILE_HASHES_MAX || !hashes.is_sorted_by(|a, b| a < b) {
            return Err(reader.corrupt("the sample of rows is too long, or not in ascending order").into());
        }
        Ok(Sample(hashes))
    }

    /// The memory that it takes, in bytes.
    pub(super) fn weight_bytes(&self) -> u64 {
        size_of_val(&*self.0) as u64
    }
}

/// A sampled row of one file. The copies of a row sort by the age of their files, oldest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RowCopy {
    hash: u64,
    first_stamp: Stamp,
    /// About the size of 1,024 average rows of its file, unless rows are counted.
    weight: u128,
}

/// How large a row is taken to be once its copies are merged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RowSize {
    /// The size of its largest copy.
    Largest,
    /// The size of its oldest copy, since old files and merges with them are compressed better, but at least half that
    /// of the largest.
    Recompressed,
    /// The same size as every other row, so that rows are counted.
    Uniform,
}

impl RowSize {
    /// The weight of each of the `sampled` rows of a file, whose hashes are those up to `limit`.
    fn weight_in(self, file: &Sstable, sampled: usize, limit: u64) -> u128 {
        let average = (u128::from(file.bytes) << 10) / u128::from(file.stats.rows.max(1));
        let expected = file.stats.rows as f64 * (limit as f64 / u64::MAX as f64);

        match self {
            RowSize::Uniform => 1,
            // Otherwise a file of overwrites that happens to have few low hashes would seem small.
            RowSize::Recompressed if expected >= SCALED_HASHES_MIN => {
                (average as f64 * (expected / sampled.max(1) as f64)) as u128
            }
            _ => average,
        }
    }

    fn merged_weight(self, copies: &[RowCopy]) -> u128 {
        let largest = copies.iter().map(|copy| copy.weight).max().unwrap_or(0);
        match copies.first() {
            Some(oldest) if self == RowSize::Recompressed => oldest.weight.max(largest / 2),
            _ => largest,
        }
    }
}

/// The estimated bytes that merging `files` frees. Zero if deleted rows can explain all duplicates: those are reclaimed
/// when their tombstones can be purged.
pub(crate) fn overwritten_bytes(files: &[&Sstable]) -> u64 {
    let bytes: u64 = files.iter().map(|file| file.bytes).sum();
    let freed_bytes = bytes.saturating_sub(merged_bytes(files, RowSize::Recompressed));

    let mut deleted_bytes: u64 = 0;
    for file in files {
        // A lower bound: the statistics do not tell deleted rows from nulls and overwritten collections.
        let deleted_rows = file.stats.rows.saturating_sub(file.stats.cells).min(file.stats.tombstones);
        deleted_bytes += deleted_rows * (file.bytes / file.stats.rows.max(1));
    }
    if freed_bytes > deleted_bytes { freed_bytes } else { 0 }
}

/// The estimated size in bytes of `files` if every row were in only one of them.
pub(crate) fn distinct_bytes(files: &[&Sstable]) -> u64 {
    let has_zstd = files.iter().any(|file| file.may_have_zstd());
    merged_bytes(files, if has_zstd { RowSize::Recompressed } else { RowSize::Largest })
}

/// The size of `files` in bytes, divided by the estimated number of copies of a row.
pub(crate) fn bytes_per_copy(files: &[&Sstable]) -> u64 {
    merged_bytes(files, RowSize::Uniform)
}

fn merged_bytes(files: &[&Sstable], size: RowSize) -> u64 {
    let mut resident = Vec::new();
    let mut paged = Vec::new();
    for &file in files {
        match &file.index {
            FileIndex::Resident(_) => resident.push(file),
            FileIndex::Paged(sections) => paged.push((file, &sections.summary.sample)),
        }
    }
    legacy::distinct_bytes(resident) + by_samples(&paged, size)
}

fn by_samples(files: &[(&Sstable, &Sample)], size: RowSize) -> u64 {
    let total_bytes: u64 = files.iter().map(|(file, _)| file.bytes).sum();
    let rows = files.iter().map(|(file, _)| file.stats.rows).fold(1, u64::saturating_add);
    let limits = files.iter().map(|(_, sample)| sample.limit());
    // Many copies of a few rows may all lie above the affordable limit.
    let lowest = files.iter().filter_map(|(_, sample)| sample.0.first().copied()).min().unwrap_or(0);
    let limit = limits.fold((u64::MAX / rows).saturating_mul(COMPARED_HASHES).max(lowest), u64::min);

    let mut sampled: Vec<RowCopy> = Vec::new();
    for (file, sample) in files {
        let hashes = sample.0.iter().take_while(|hash| **hash <= limit);
        let weight = size.weight_in(file, hashes.clone().count(), limit);
        sampled.extend(hashes.map(|hash| RowCopy { hash: *hash, first_stamp: file.stats.stamps.0, weight }));
    }
    sampled.sort_unstable();

    let all: u128 = sampled.iter().map(|copy| copy.weight).sum();
    let merged: u128 = sampled.chunk_by(|a, b| a.hash == b.hash).map(|copies| size.merged_weight(copies)).sum();
    total_bytes - (u128::from(total_bytes) * (all - merged) / all.max(1)) as u64
}
