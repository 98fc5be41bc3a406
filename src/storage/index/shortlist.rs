//! The best keys of a vector search, in the order of its result: by score, and then by primary key.

use std::collections::BTreeSet;

use trefoil_model::wire_struct;

use super::Candidate;

/// The keys of a shortlist have at most this many bytes together.
const KEY_BYTES_MAX: usize = 1 << 20;

/// A score as an integer. Higher scores come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank(u32);

/// A row, and the rank of one of its vectors.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ranked {
    /// The rank of the vector.
    pub rank: Rank,
    /// The key of the row.
    pub key: Candidate,
}

/// The best entries of all that were offered.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Shortlist {
    /// The entries, best first.
    pub best: BTreeSet<Ranked>,
    /// No entry that was left out comes before this one. `None` if none was left out.
    pub rest: Option<Ranked>,
}

/// Fills a [`Shortlist`] up to a number of entries.
pub struct ShortlistBuilder {
    /// The entries chosen so far.
    pub list: Shortlist,
    /// The maximum number of entries.
    pub limit: u32,
    key_bytes: usize,
}

wire_struct!(Rank { 0 });
wire_struct!(Ranked { rank, key });
wire_struct!(Shortlist { best, rest });

impl Rank {
    /// `score` is not NaN. Both zeros have the same rank.
    pub fn of(score: f32) -> Rank {
        Rank(if score < 0.0 { score.to_bits() } else { i32::MAX as u32 - score.abs().to_bits() })
    }
}

impl Ranked {
    fn key_bytes(&self) -> usize {
        self.key.partition.bytes().len() + self.key.row.as_ref().map_or(0, |row| row.bytes().len())
    }
}

impl Shortlist {
    /// Whether an entry comes before all that were left out.
    pub(crate) fn precedes_rest(&self, entry: &Ranked) -> bool {
        self.rest.as_ref().is_none_or(|rest| entry < rest)
    }
}

impl ShortlistBuilder {
    /// The most entries of any shortlist.
    const LIMIT_MAX: u32 = 8_192;

    /// An empty builder for at most `limit` entries, and never more than 8,192.
    pub fn new(limit: u32) -> ShortlistBuilder {
        ShortlistBuilder { list: Shortlist::default(), limit: limit.min(Self::LIMIT_MAX), key_bytes: 0 }
    }

    /// Whether an entry of this rank could change the list.
    pub(crate) fn admits(&self, rank: Rank) -> bool {
        self.list.rest.as_ref().is_none_or(|rest| rank <= rest.rank)
    }

    pub(crate) fn offer(&mut self, entry: Ranked) {
        let bytes = entry.key_bytes();
        if self.list.precedes_rest(&entry) && self.list.best.insert(entry) {
            self.key_bytes += bytes;
        }

        while (self.list.best.len() > self.limit as usize || self.key_bytes > KEY_BYTES_MAX)
            && let Some(worst) = self.list.best.pop_last()
        {
            self.key_bytes -= worst.key_bytes();
            self.leave_out(worst);
        }
    }

    /// Offers all entries of `other`, and takes into account those that it left out.
    pub fn merge(&mut self, other: Shortlist) {
        for entry in other.best {
            self.offer(entry);
        }
        if let Some(rest) = other.rest {
            self.leave_out(rest);
        }
    }

    fn leave_out(&mut self, entry: Ranked) {
        if self.list.precedes_rest(&entry) {
            self.list.rest = Some(entry);
        }
    }
}
