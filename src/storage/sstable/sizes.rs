//! The sizes of an SSTable's partitions, from its block index alone.
//!
//! The index has the first key of every block, so it is a sample of the partitions, weighted by size. The root of a
//! paged index is a coarser sample of the same kind. Sizes are before compression: a block counts as full, or with its
//! stored length if that is more.

use std::cmp::Reverse;

use bytes::Bytes;
use trefoil_model::{Error, PartitionKey, Result, Token};

use super::bloom::mix;
use super::read::cursor::{Fetch, IndexCursor};
use super::reader::{FileIndex, Sstable};
use super::{Access, BLOCK_BYTES};

/// If a paged file has more leaves than this, only its root is read.
const LEAVES_READ_MAX: u32 = 8;

/// The maximum number of index entries that are sampled in any other file.
const ENTRIES_MAX: u32 = 1_024;

/// The number of largest partitions that a sample keeps, and the number of others that it draws at random.
const LARGEST_KEPT: usize = 16;
const DRAWN_KEPT: usize = 48;

/// The number of a partition's blocks from whose stored lengths its size is extrapolated.
const BLOCKS_WEIGHED: u32 = 16;

/// The maximum number of partitions with one token that are measured in a file.
const KEYS_PER_TOKEN_MAX: usize = 16;

/// The partitions of a file that may be large. It takes at most 1 KiB.
pub(crate) struct SizeSample {
    /// The data between two sampled blocks, which is the error of each size.
    pub(crate) step_bytes: u64,
    pub(crate) sizes: Box<[(Token, u64)]>,
}

impl Sstable {
    /// The result of [`Sstable::sample_sizes`], once that has succeeded.
    pub(crate) fn size_sample(&self) -> Option<&SizeSample> {
        self.size_sample.get()
    }

    /// Samples the index, and keeps the result. It reads at most the root and [`LEAVES_READ_MAX`] leaves.
    pub(crate) fn sample_sizes(&self) -> Result<()> {
        // The token and the stored length of each sampled block. The root has no lengths of blocks.
        let mut sampled: Vec<(Token, u64)> = Vec::new();
        match &self.index {
            FileIndex::Paged(paged) if paged.summary.leaves > LEAVES_READ_MAX => {
                let root = self.read_root(paged, Access::Disk)?;
                for leaf in 0..root.index.count() {
                    sampled.push((root.index.entry(leaf)?.token, 0));
                }
            }
            _ => {
                let mut index = IndexCursor::new(Fetch::Bypass);
                for block in (0..self.blocks()).step_by(self.blocks().div_ceil(ENTRIES_MAX).max(1) as usize) {
                    let entry = index.entry(self, block)?;
                    sampled.push((entry.token, u64::from(entry.len)));
                }
            }
        }

        let step_bytes = u64::from(self.blocks()) * self.full_block_bytes() / sampled.len().max(1) as u64;
        let size = |run: &[(Token, u64)]| (run[0].0, run.iter().map(|(_, len)| step_bytes.max(*len)).sum::<u64>());
        let sizes = keep_some(sampled.chunk_by(|a, b| a.0 == b.0).map(size).collect(), self.id.as_u128() as u64);
        self.size_sample.get_or_init(|| SizeSample { step_bytes, sizes });
        Ok(())
    }

    /// The key and the size of each partition with this token in which a block begins. A size is up to two blocks too
    /// low. It reads a few leaves, and leaves the cache as it is.
    pub(crate) fn partition_sizes(&self, token: Token) -> Result<Vec<(PartitionKey, u64)>> {
        match self.measure_partitions(token, Fetch::Peek) {
            Err(Error::NotCached) => self.measure_partitions(token, Fetch::Bypass),
            measured => measured,
        }
    }

    /// The size of a full block. A file with a dictionary has small and large blocks, so their mean is used.
    fn full_block_bytes(&self) -> u64 {
        match &self.index {
            FileIndex::Paged(paged) if paged.summary.has_dictionary => paged.summary.mean_body_bytes,
            _ => BLOCK_BYTES as u64,
        }
    }

    fn measure_partitions(&self, token: Token, fetch: Fetch) -> Result<Vec<(PartitionKey, u64)>> {
        let mut index = IndexCursor::new(fetch);
        let mut sizes = Vec::new();
        let mut previous = index.seek(self, token, |_| true)?;

        while let Some(last) = previous.filter(|_| sizes.len() < KEYS_PER_TOKEN_MAX) {
            let entry = index.entry(self, last)?;
            if entry.token != token {
                break;
            }
            let key = PartitionKey::with_token(token, Bytes::copy_from_slice(entry.key));
            previous = index.seek(self, token, |entry| entry.key < &key.bytes()[..])?;

            let first = previous.map_or(0, |before| before + 1).min(last);
            let blocks = last - first + 1;
            let weighed = blocks.min(BLOCKS_WEIGHED);
            let mut bytes = 0;
            for block in first..first + weighed {
                bytes += self.full_block_bytes().max(u64::from(index.entry(self, block)?.len));
            }
            // The last block may hold other partitions for the most part.
            sizes.push((key, bytes / u64::from(weighed) * u64::from(blocks) - self.full_block_bytes()));
        }
        Ok(sizes)
    }
}

/// Keeps the largest, and draws among the others in proportion to their sizes (priority sampling). A partition that is
/// large only over many files is then still seen in many of them.
fn keep_some(mut sizes: Vec<(Token, u64)>, seed: u64) -> Box<[(Token, u64)]> {
    sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
    if let Some(others) = sizes.get_mut(LARGEST_KEPT..) {
        others.sort_by_cached_key(|(token, bytes)| mix(token.0 as u64 ^ seed) / (*bytes).max(1));
    }
    sizes.truncate(LARGEST_KEPT + DRAWN_KEPT);
    sizes.into()
}
