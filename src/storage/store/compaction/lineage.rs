//! Bounds the HLC timestamp of the record that a tombstone came from.
//!
//! An SSTable stores only the HLC timestamp of its latest record. If it is merged with new flushes often, the purge
//! watermark never passes that. So the outputs of a merge remember, in memory, the bounds of the files that they
//! descend from. After a restart a file is its own only ancestor, which delays purging once.
//!
//! **Invariant:** every record of a file is within the bounds of one of its ancestors. Bounds only ever widen.

use std::sync::Arc;

use trefoil_model::cold::ColdSort;
use trefoil_model::{Stamp, Timestamp};

use crate::store::tables::view::LiveFile;

/// The bounds of a set of records.
#[derive(Debug, Clone, Copy)]
struct Ancestor {
    /// Their latest HLC timestamp.
    newest: Stamp,
    /// Their lowest write timestamp.
    least: Timestamp,
    /// Their earliest deletion time or expiry, in seconds.
    dead_s: i64,
}

impl Ancestor {
    fn of(file: &LiveFile) -> Ancestor {
        let stats = file.sstable.stats();
        let first_s = |times_s: Option<(i64, i64)>| times_s.map_or(i64::MAX, |(first_s, _)| first_s);
        Ancestor {
            newest: file.meta.stamps.1,
            least: stats.timestamps.map_or(Timestamp(i64::MAX), |(least, _)| least),
            dead_s: first_s(stats.ldts_s).min(first_s(stats.expiries_s)),
        }
    }
}

/// The ancestors of some files, oldest first. The lower bounds of each also cover all later ones, so they ascend too.
#[derive(Debug, Clone)]
pub(in crate::store) struct Lineage(Arc<[Ancestor]>);

impl Lineage {
    pub(in crate::store) fn of(files: &[Arc<LiveFile>]) -> Lineage {
        let mut ancestors = Vec::new();
        for file in files {
            match file.lineage.get() {
                Some(lineage) => ancestors.extend_from_slice(&lineage.0),
                None => ancestors.push(Ancestor::of(file)),
            }
        }
        Lineage::new(ancestors)
    }

    fn new(mut ancestors: Vec<Ancestor>) -> Lineage {
        ancestors.cold_sort_by_key(|ancestor| ancestor.newest);

        let mut least = Timestamp(i64::MAX);
        let mut dead_s = i64::MAX;
        for ancestor in ancestors.iter_mut().rev() {
            least = least.min(ancestor.least);
            dead_s = dead_s.min(ancestor.dead_s);
            ancestor.least = least;
            ancestor.dead_s = dead_s;
        }
        Lineage(ancestors.into())
    }

    /// Keeps about two ancestors for each doubling of age. Only those within an aligned period are combined, so however
    /// often this is repeated, a record appears at least half as old as it is.
    pub(super) fn thinned(&self) -> Lineage {
        let latest = self.0.last().map_or(0, |ancestor| ancestor.newest.0);
        let mut kept: Vec<Ancestor> = Vec::new();
        for ancestor in self.0.iter() {
            let period_bits = (latest.abs_diff(ancestor.newest.0) / 2).checked_ilog2().unwrap_or(0);
            let period = |stamp: Stamp| stamp.0 >> period_bits;
            match kept.last_mut() {
                Some(earlier) if period(earlier.newest) == period(ancestor.newest) => earlier.newest = ancestor.newest,
                _ => kept.push(*ancestor),
            }
        }
        Lineage(kept.into())
    }

    /// The latest HLC timestamp of any record that may have a deletion time or an expiry at or before `dead_s`.
    pub(super) fn newest_dead_by(&self, dead_s: i64) -> Stamp {
        self.newest_of_first(self.0.partition_point(|ancestor| ancestor.dead_s <= dead_s))
    }

    /// The latest HLC timestamp of any record that may have a write timestamp at or below `timestamp`.
    pub(super) fn newest_under(&self, timestamp: Timestamp) -> Stamp {
        self.newest_of_first(self.0.partition_point(|ancestor| ancestor.least <= timestamp))
    }

    /// The latest HLC timestamp of the first `count` ancestors. If `count` is 0, no ancestor accounts for the
    /// tombstone, so it may come from any of them.
    fn newest_of_first(&self, count: usize) -> Stamp {
        self.0[..count].last().or(self.0.last()).map_or(Stamp(i64::MAX), |ancestor| ancestor.newest)
    }
}

#[cfg(test)]
mod tests {
    use super::{Ancestor, Lineage, Stamp, Timestamp};

    #[test]
    fn a_lineage_stays_short_and_never_makes_a_record_older() {
        const MERGES: i64 = 5_000;
        let stamp = |second: i64| Stamp(second * 1_000_000);
        let mut lineage = Lineage::new(Vec::new());
        for second in 1..=MERGES {
            let mut ancestors = lineage.0.to_vec();
            ancestors.push(Ancestor { newest: stamp(second), least: Timestamp(second), dead_s: second });
            lineage = Lineage::new(ancestors).thinned();
            assert!(lineage.0.len() <= 40, "{lineage:?}");
        }

        for second in 1..=MERGES {
            let newest = lineage.newest_dead_by(second);
            assert!((stamp(second)..=stamp((second + MERGES) / 2)).contains(&newest), "{second}: {newest:?}");
            assert_eq!(lineage.newest_under(Timestamp(second)), newest);
        }
    }
}
