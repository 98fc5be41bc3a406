//! A blocked bloom filter.
//!
//! ```text
//! filter   line of 64 bytes ...        bit b of a line is bit b % 8 of its byte b / 8
//! hash     h = mix(hash)               line = high 32 bits of h, scaled to the number of lines
//!          g = mix(h)                  the seven bits: 9 bits of g each, lowest first
//! mix(x)   x ^= x >> 30, *= bf58476d1ce4e5b9, ^= x >> 27, *= 94d049bb133111eb, ^= x >> 31   (splitmix64)
//! ```
//!
//! All probes for a hash fall into one cache line, so a lookup costs one cache miss instead of seven, at a slightly
//! higher false positive rate (about 1 % at ten bits per key). Tokens are already hashes, but an SSTable covers a
//! narrow token range in which the high bits are equal, so they are mixed again.
//!
//! The number of keys is known only at the end. The builder allocates for the maximum and then *folds* the filter,
//! combining every k consecutive lines into one. Because the line number is a scaled hash, the result equals the filter
//! that the smaller size would have produced.

use bytes::Bytes;
use prefetch_index::prefetch_index;
use trefoil_model::{Corrupt, Result};

const LINE_BYTES: usize = 64;
const LINE_BITS: u64 = 512;
const BITS_PER_KEY: u64 = 10;
const PROBES: u32 = 7;

/// Largest filter: about 1 GiB, ten bits for each of 850 million keys.
const LINES_MAX: u64 = (1 << 24) / LINES_MANY * LINES_MANY;

/// The line count of a new filter is a multiple of one of these, for small and for large filters. Both have many
/// divisors, which allows folding.
const LINES_FEW: u64 = 12;
const LINES_MANY: u64 = 840;

/// The number of hashes that are inserted as one batch.
const INSERT_BATCH: usize = 32;

/// A filter that is being filled.
///
/// Almost every hash hits a line that is not in the CPU cache. Hashes are inserted in batches, so that these misses
/// overlap.
pub(super) struct BloomBuilder {
    bytes: Vec<u8>,
    added: u64,
    /// The hashes that were added but are not inserted yet. There are `added` modulo `INSERT_BATCH` of them.
    waiting: [u64; INSERT_BATCH],
}

impl BloomBuilder {
    /// Creates an empty filter with room for `expected` keys. More may be added, at the price of more false positives.
    pub(super) fn new(expected: u64) -> BloomBuilder {
        let lines = lines_for(expected);
        let step = if lines < 8 * LINES_MANY { LINES_FEW } else { LINES_MANY };
        let lines = lines.div_ceil(step).saturating_mul(step).min(LINES_MAX);
        BloomBuilder { bytes: vec![0; lines as usize * LINE_BYTES], added: 0, waiting: [0; INSERT_BATCH] }
    }

    /// Adds a hash, so that [`Bloom::may_contain`] returns true for it.
    #[inline]
    pub(super) fn add(&mut self, hash: u64) {
        self.waiting[self.added as usize % INSERT_BATCH] = hash;
        self.added += 1;
        if self.added.is_multiple_of(INSERT_BATCH as u64) {
            self.insert_waiting(INSERT_BATCH);
        }
    }

    fn insert_waiting(&mut self, count: usize) {
        let lines = self.bytes.len() / LINE_BYTES;
        for hash in &self.waiting[..count] {
            let (line, bits) = place(*hash, lines);
            let line = &mut self.bytes[line * LINE_BYTES..][..LINE_BYTES];
            for bit in probes(bits) {
                line[bit / 8] |= 1 << (bit % 8);
            }
        }
    }

    /// Folds the filter to the number of lines that the added keys need, or somewhat more, and returns the section's
    /// bytes.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.insert_waiting(self.added as usize % INSERT_BATCH);

        let lines = self.bytes.len() / LINE_BYTES;
        let needed = lines_for(self.added) as usize;
        let fold = (1..=lines / needed.max(1)).rev().find(|fold| lines.is_multiple_of(*fold)).unwrap_or(1);

        if fold > 1 {
            for line in 0..lines {
                let to = line / fold * LINE_BYTES;
                for byte in 0..LINE_BYTES {
                    let bits = self.bytes[line * LINE_BYTES + byte];
                    self.bytes[to + byte] = if line.is_multiple_of(fold) { bits } else { self.bytes[to + byte] | bits };
                }
            }
            self.bytes.truncate(lines / fold * LINE_BYTES);
            self.bytes.shrink_to_fit();
        }
        self.bytes
    }
}

/// The approximate size of a filter for `keys` keys, in bytes.
pub(super) fn bytes_for(keys: usize) -> usize {
    keys * BITS_PER_KEY as usize / 8
}

fn lines_for(keys: u64) -> u64 {
    keys.saturating_mul(BITS_PER_KEY).div_ceil(LINE_BITS).clamp(1, LINES_MAX)
}

/// A finished filter.
pub(super) struct Bloom {
    bytes: Bytes,
}

impl Bloom {
    /// Opens a filter from a section's bytes, whose checksum was verified.
    pub(super) fn open(bytes: Bytes) -> Result<Bloom> {
        if bytes.is_empty() || !bytes.len().is_multiple_of(LINE_BYTES) {
            let reason = format!("length {} is not a multiple of the line size {LINE_BYTES}", bytes.len());
            return Err(Corrupt::new("bloom filter", reason).into());
        }
        Ok(Bloom { bytes })
    }

    /// The section's bytes.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Prefetches the filter line of a hash, which may span two CPU cache lines.
    pub(super) fn prefetch(&self, hash: u64) {
        let (line, _) = place(hash, self.bytes.len() / LINE_BYTES);
        prefetch_index(&self.bytes, line * LINE_BYTES);
        prefetch_index(&self.bytes, (line + 1) * LINE_BYTES - 1);
    }

    /// Whether the hash may have been added. `false` is certain.
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        let (line, bits) = place(hash, self.bytes.len() / LINE_BYTES);
        let line = &self.bytes[line * LINE_BYTES..][..LINE_BYTES];
        probes(bits).all(|bit| line[bit / 8] & (1 << (bit % 8)) != 0)
    }
}

fn place(hash: u64, lines: usize) -> (usize, u64) {
    let hash = mix(hash);
    let line = ((hash >> 32) * lines as u64) >> 32;
    (line as usize, mix(hash))
}

fn probes(bits: u64) -> impl Iterator<Item = usize> {
    (0..PROBES).map(move |probe| ((bits >> (9 * probe)) % LINE_BITS) as usize)
}

/// The finalizer of splitmix64, which spreads a difference in a few bits over all bits.
pub(super) fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(hashes: impl Iterator<Item = u64>, expected: u64) -> Bloom {
        let mut builder = BloomBuilder::new(expected);
        hashes.for_each(|hash| builder.add(hash));
        Bloom::open(builder.finish().into()).expect("a built filter opens")
    }

    #[test]
    fn never_denies_what_was_added() {
        let hashes = || (0..10_000).map(|n: u64| n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        for expected in [0, 1, 9_000, 10_000, 31_000, 1_000_000] {
            let bloom = filter(hashes(), expected);
            assert!(hashes().all(|hash| bloom.may_contain(hash)), "made for {expected}");
        }
    }

    /// A file of one vnode holds tokens that differ in their low bits only.
    #[test]
    fn about_one_in_a_hundred_is_a_false_yes_even_in_a_narrow_slice_of_the_ring() {
        for step in [1, 1 << 20, 1 << 44] {
            let bloom = filter((0..10_000).map(|n| n * 2 * step), 10_000);
            let wrong = (0..10_000).filter(|n| bloom.may_contain((n * 2 + 1) * step)).count();
            assert!((20..200).contains(&wrong), "step {step}: {wrong} false answers of 10,000");
        }
    }

    #[test]
    fn a_filter_with_too_much_room_becomes_the_one_that_was_made_for_what_came() {
        let hashes = || (0..5_000).map(|n: u64| n * 3);
        for (expected, lines) in [(5_000, 108), (10_000, 102), (50_000, 123), (400_000, 100), (0, 12)] {
            let bloom = filter(hashes(), expected);
            assert_eq!(bloom.bytes.len() / LINE_BYTES, lines, "made for {expected}");
            let mut exact = BloomBuilder { bytes: vec![0; lines * LINE_BYTES], ..BloomBuilder::new(0) };
            hashes().for_each(|hash| exact.add(hash));
            exact.insert_waiting(exact.added as usize % INSERT_BATCH);
            assert_eq!(bloom.bytes, exact.bytes, "made for {expected}");
        }
        assert_eq!(filter([7].into_iter(), 1_000_000).bytes.len(), LINE_BYTES);
    }

    #[test]
    fn refuses_a_section_that_is_not_whole_lines() {
        assert!(Bloom::open(Bytes::new()).is_err());
        assert!(Bloom::open(vec![0; 65].into()).is_err());
    }
}
