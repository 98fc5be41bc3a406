//! Groups SSTables into levels by density, and into overlapping sets within each level.
//!
//! An SSTable's *density* is its size divided by the fraction of the ring that it spans. Splitting a file does not
//! change its density; merging overlapping files adds their densities, less any duplicate rows. Density thus measures
//! how much data has been merged, independently of file size, and determines the level.
//!
//! ```text
//! level       0              1                 2
//! density     up to          up to             up to             flush = size of a flush, f = the level's fanout
//!             flush·√f₀      flush·f₀·√f₁      flush·f₀·f₁·√f₂   (each limit lies midway between two merge results)
//! ```
//!
//! Within a level, transitively overlapping files form a set, so that the output does not overlap the rest of the
//! level. A set is compacted once `threshold` of its files cover the same token: n for `T<n>`, and two for `L<n>` and
//! `N`. In an idle table the threshold is always two, which helps reads at no cost to writes. With T4, each row is
//! written about once per level and a read touches up to three files per level; with L10, a read touches one and each
//! row is written about five times per level.
//!
//! This is the idea of Cassandra's unified compaction strategy. Splitting files at aligned token boundaries keeps the
//! sets of upper levels small, so several can be compacted in parallel.

use std::collections::BTreeMap;

use trefoil_model::cold::ColdSort;
use trefoil_model::{Token, VnodeBits};

use super::outputs::SPLIT_BITS_MAX;
use super::{Action, Choice, FileFacts, INPUTS_MAX, Terms};

/// The number of levels. No 64-bit size reaches a higher one.
const LEVELS: usize = 64;

/// Smaller flushes count as having this size, so that all tiny files share a level.
const FLUSH_LEAST_BYTES: u64 = 64 << 10;

/// A smaller file counts as spanning whole vnodes, because the distance of a few tokens is a matter of chance.
const SHARD_LEAST_BYTES: u64 = 256 << 10;

/// The size that the files together would have if they covered the whole ring at the same density.
pub fn density<'a>(files: impl IntoIterator<Item = &'a FileFacts>, bits: VnodeBits) -> f64 {
    let mut bytes = 0;
    let mut first = u32::MAX;
    let mut last = 0;
    let mut lowest = Token(i64::MAX);
    let mut highest = Token(i64::MIN);
    for file in files {
        bytes += file.bytes;
        (first, last) = (first.min(file.vnodes.0.0), last.max(file.vnodes.1.0));
        (lowest, highest) = (lowest.min(file.tokens.0), highest.max(file.tokens.1));
    }

    let vnodes = f64::from(bits.count());
    let spanned = match first == last && lowest < highest && bytes >= SHARD_LEAST_BYTES {
        true => {
            let part = highest.0.abs_diff(lowest.0) as f64 / u64::MAX as f64 * vnodes;
            part.max(1.0 / f64::from(1_u32 << SPLIT_BITS_MAX))
        }
        false => f64::from(last.saturating_sub(first).saturating_add(1)),
    };
    bytes as f64 * vnodes / spanned
}

/// The most files that cover the same token.
pub fn overlap<'a>(files: impl IntoIterator<Item = &'a FileFacts>) -> usize {
    max_overlap(files).0
}

/// The most files that cover the same token, and the first token at which they do.
fn max_overlap<'a>(files: impl IntoIterator<Item = &'a FileFacts>) -> (usize, Token) {
    // A file that ends where another begins overlaps it, so beginnings sort first.
    let mut ends: Vec<(Token, bool)> =
        files.into_iter().flat_map(|file| [(file.tokens.0, false), (file.tokens.1, true)]).collect();
    ends.sort();

    let mut present = 0usize;
    let mut most = (0, Token(i64::MIN));
    for (token, is_end) in ends {
        present = if is_end { present.saturating_sub(1) } else { present + 1 };
        if present > most.0 {
            most = (present, token);
        }
    }
    most
}

/// Chooses the merges among these files. `threshold_most` caps the threshold that the table's options give.
pub(super) fn choose(files: &[&FileFacts], terms: &Terms<'_>, threshold_most: usize) -> Vec<Choice> {
    due_sets(files, terms, threshold_most)
        .into_iter()
        .map(|set| Choice::new(Action::Merge, &limit_inputs(set)))
        .collect()
}

/// The sets that have reached the threshold of their level.
pub(super) fn due_sets<'a>(
    files: &[&'a FileFacts],
    terms: &Terms<'_>,
    threshold_most: usize,
) -> Vec<Vec<&'a FileFacts>> {
    let mut levels: BTreeMap<usize, Vec<&FileFacts>> = BTreeMap::new();
    for file in files {
        levels.entry(level(terms, density([*file], terms.bits))).or_default().push(file);
    }

    let mut due = Vec::new();
    for (number, level) in levels {
        let threshold = terms.options.scaling(number).threshold().min(threshold_most);
        due.extend(overlapping(level).into_iter().filter(|set| overlap(set.iter().copied()) >= threshold));
    }
    due
}

/// The level of a density.
fn level(terms: &Terms<'_>, density: f64) -> usize {
    let mut gathered = terms.flush_bytes.max(FLUSH_LEAST_BYTES) as f64;
    for level in 0..LEVELS - 1 {
        let fan = f64::from(terms.options.scaling(level).fan());
        if density < gathered * fan.sqrt() {
            return level;
        }
        gathered *= fan;
    }
    LEVELS - 1
}

/// Partitions the files into the smallest sets such that files of different sets do not overlap.
fn overlapping(mut files: Vec<&FileFacts>) -> Vec<Vec<&FileFacts>> {
    files.sort_by_key(|file| (file.tokens, file.id));
    let mut sets: Vec<(Vec<&FileFacts>, Token)> = Vec::new();
    for file in files {
        match sets.last_mut() {
            Some((set, end)) if file.tokens.0 <= *end => {
                set.push(file);
                *end = file.tokens.1.max(*end);
            }
            _ => sets.push((vec![file], file.tokens.1)),
        }
    }
    sets.into_iter().map(|(set, _)| set).collect()
}

/// Limits a set to the number of files that one merge may read.
///
/// Of a set that is too large, it takes the files that cover the token with the most overlap, oldest first so that none
/// waits forever, and then files that overlap those. Each such merge reduces the overlap.
fn limit_inputs(set: Vec<&FileFacts>) -> Vec<&FileFacts> {
    if set.len() <= INPUTS_MAX {
        return set;
    }

    let (_, token) = max_overlap(set.iter().copied());
    let holds = |file: &&FileFacts| (file.tokens.0..=file.tokens.1).contains(&token);
    let (mut chosen, others): (Vec<&FileFacts>, Vec<&FileFacts>) = set.into_iter().partition(holds);
    chosen.cold_sort_by_key(|file| (file.last_stamp, file.id));
    chosen.truncate(INPUTS_MAX);

    let begin = chosen.iter().map(|file| file.tokens.0).min().unwrap_or(token);
    let end = chosen.iter().map(|file| file.tokens.1).max().unwrap_or(token);
    let overlapping = others.into_iter().filter(|file| file.tokens.0 <= end && begin <= file.tokens.1);
    let room = INPUTS_MAX - chosen.len();
    chosen.extend(overlapping.take(room));
    chosen
}
