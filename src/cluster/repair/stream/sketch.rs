//! Finds which of a source's item hashes a receiver lacks, with messages whose size is proportional to the number of
//! differences.
//!
//! A [`Tally`] estimates that number. The receiver then sends a [`Summary`] of its hashes: an invertible Bloom lookup
//! table of that size, or the hashes themselves if they are fewer. Each hash is XORed into three cells of the table.
//! When the source XORs its own hashes in, the common ones cancel out. A cell with one hash left is recognized by its
//! checksum, and removing that hash frees other cells.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_model::{wire_enum, wire_struct};

const HASH_BYTES: usize = 8;
const CELL_BYTES: usize = 10;

/// The table has this many equal parts, and each hash has one cell in each.
const PARTS: usize = 3;

/// The extra cells of a table. With these and two cells per estimated difference, about one table in ten cannot be
/// inverted.
const SPARE_CELLS: u64 = 12;

/// The number of counters in a tally. The estimate's relative error is about a quarter.
const COUNTERS: usize = 32;

/// A fingerprint of a set of hashes, from which the number of differences to another set can be estimated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Tally {
    sum: u64,
    /// Each hash adds 1 or -1 to one of these counters.
    counters: Vec<i64>,
}

/// Hashes that the receiver has. Leaving one out only causes its item to be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Summary {
    List { hashes: Bytes },
    Table { cells: Bytes },
}

wire_struct!(Tally { sum, counters });
wire_enum!(Summary { 0 => List { hashes }, 1 => Table { cells } });

/// The XOR of some hashes, and of their checksums.
type Cell = (u64, u16);

impl Tally {
    pub(super) fn of(hashes: &BTreeSet<u64>) -> Tally {
        let mut tally = Tally { sum: 0, counters: vec![0; COUNTERS] };
        for &hash in hashes {
            tally.sum = tally.sum.wrapping_add(hash);
            tally.counters[hash as usize % COUNTERS] += if hash >> 63 == 0 { 1 } else { -1 };
        }
        tally
    }

    /// About how many hashes are in only one of the two sets.
    pub(super) fn differences(&self, other: &Tally) -> u64 {
        let squares = self.counters.iter().zip(&other.counters).map(|(a, b)| a.abs_diff(*b).saturating_pow(2));
        squares.fold(0, u64::saturating_add)
    }
}

impl Summary {
    /// The smallest summary of `hashes` for about that many `differences`. It is empty if it would exceed `bytes_max`,
    /// the cost of sending all items.
    pub(super) fn of(hashes: &BTreeSet<u64>, differences: u64, bytes_max: u64) -> Summary {
        // A table for more differences than hashes is larger than the list.
        let cells = (2 * differences.min(hashes.len() as u64) + SPARE_CELLS).next_multiple_of(PARTS as u64) as usize;
        let table_bytes = cells * CELL_BYTES;
        let list_bytes = hashes.len() * HASH_BYTES;
        if table_bytes.min(list_bytes) as u64 > bytes_max {
            return Summary::List { hashes: Bytes::new() };
        }
        if list_bytes <= table_bytes {
            return Summary::List { hashes: hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect() };
        }

        let (mut table, mut bytes): (Vec<Cell>, Vec<u8>) = (vec![(0, 0); cells], Vec::with_capacity(table_bytes));
        for hash in hashes {
            toggle(&mut table, *hash);
        }
        for (hash, check) in table {
            bytes.extend(hash.to_le_bytes());
            bytes.extend(check.to_le_bytes());
        }
        Summary::Table { cells: bytes.into() }
    }

    /// The members of `hashes` that the summarized set lacks. `None` if the table is too small, or the summary is
    /// malformed.
    pub(super) fn missing(&self, hashes: &BTreeSet<u64>) -> Option<BTreeSet<u64>> {
        match self {
            Summary::List { hashes: listed } => {
                let (listed, rest) = listed.as_chunks::<HASH_BYTES>();
                let listed: BTreeSet<u64> = listed.iter().map(|hash| u64::from_le_bytes(*hash)).collect();
                rest.is_empty().then(|| hashes - &listed)
            }
            Summary::Table { cells } => {
                let (cells, rest) = cells.as_chunks::<CELL_BYTES>();
                if cells.is_empty() || !cells.len().is_multiple_of(PARTS) || !rest.is_empty() {
                    return None;
                }

                let mut table: Vec<Cell> = cells.iter().map(read_cell).collect();
                for hash in hashes {
                    toggle(&mut table, *hash);
                }
                Some(hashes & &invert(table)?)
            }
        }
    }
}

fn read_cell(bytes: &[u8; CELL_BYTES]) -> Cell {
    let [hash @ .., low, high] = *bytes;
    (u64::from_le_bytes(hash), u16::from_le_bytes([low, high]))
}

/// Extracts all hashes from a table. Returns `None` if some cannot be extracted.
fn invert(mut table: Vec<Cell>) -> Option<BTreeSet<u64>> {
    let (mut found, mut pending): (BTreeSet<u64>, Vec<usize>) = (BTreeSet::new(), (0..table.len()).collect());
    while let Some(at) = pending.pop() {
        let (hash, check) = table[at];
        let places = places(hash, table.len());
        if (hash, check) == (0, 0) || check != checksum(hash) || !places.contains(&at) {
            continue;
        }
        if !found.insert(hash) || found.len() > table.len() {
            return None;
        }

        toggle(&mut table, hash);
        pending.extend(places);
    }
    table.iter().all(|cell| *cell == (0, 0)).then_some(found)
}

/// Adds a hash to the table, or removes it.
fn toggle(table: &mut [Cell], hash: u64) {
    let check = checksum(hash);
    for at in places(hash, table.len()) {
        table[at] = (table[at].0 ^ hash, table[at].1 ^ check);
    }
}

fn places(hash: u64, cells: usize) -> [usize; PARTS] {
    let size = cells / PARTS;
    std::array::from_fn(|part| part * size + (mix(hash, part as u64 + 1) % size as u64) as usize)
}

fn checksum(hash: u64) -> u16 {
    mix(hash, PARTS as u64 + 1) as u16
}

/// The `nth` output of SplitMix64 with this seed.
fn mix(seed: u64, nth: u64) -> u64 {
    let mut value = seed.wrapping_add(nth.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use trefoil_model::codec::wire::Wire;

    use super::*;

    fn hashes(seed: u64, numbers: std::ops::Range<u64>) -> BTreeSet<u64> {
        numbers.map(|number| mix(seed, number)).collect()
    }

    /// Both sides have 5,000 hashes in common, and `count` of their own.
    #[test]
    fn differences_are_found_exactly_and_their_cost_follows_their_number() {
        for count in [1, 5, 40, 300] {
            let mut bytes = 0;
            for seed in 1..=8 {
                let (source, receiver) = (hashes(seed, 0..5_000 + count), hashes(seed, count..5_000 + 2 * count));
                let mut differences = Tally::of(&source).differences(&Tally::of(&receiver));
                let missing = loop {
                    let summary = Summary::of(&receiver, differences, u64::MAX);
                    bytes += summary.to_wire().len() as u64;
                    match summary.missing(&source) {
                        Some(missing) => break missing,
                        None => differences = 2 * differences + 1,
                    }
                };
                assert_eq!(missing, hashes(seed, 0..count));
            }
            assert!(bytes / 8 <= 300 + 100 * count, "{bytes} bytes for eight times {count} hashes");
        }
    }

    #[test]
    fn a_table_that_is_too_small_or_malformed_gives_no_result() {
        let (source, receiver) = (hashes(1, 0..1_000), hashes(1, 100..1_000));
        let Summary::Table { cells } = Summary::of(&receiver, 10, u64::MAX) else { panic!("the list is larger") };
        for length in 0..=cells.len() {
            assert_eq!(Summary::Table { cells: cells.slice(..length) }.missing(&source), None, "{length} bytes");
        }
        assert_eq!(Summary::List { hashes: cells.slice(..7) }.missing(&source), None);
        assert_eq!(Summary::of(&receiver, 100, 1_000).missing(&source), Some(source));
    }
}
