//! The totals of statements in bounded memory. A full ranking keeps those that lead by any measure.
//!
//! No total is too high. The calls of dropped statements are counted, so that a reader knows how much is missing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tonic::Code;
use trefoil_model::ReadCost;

use super::shape::Shape;

/// The most statements in a ranking that counts requests; one more drops half of them. This allows four for each of
/// 1,000 tables, because a request whose statement is absent pays for building its entry and for the next drop.
const COUNTED_MAX: usize = 4_096;

/// The sums over some calls of a statement. A page is a call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) calls: u64,
    pub(crate) errors: u64,
    pub(crate) time_us: u64,
    pub(crate) time_max_us: u64,
    pub(crate) rows_returned: u64,
    /// Row versions, on all replicas that were asked.
    pub(crate) rows_read: u64,
    pub(crate) tombstones: u64,
}

/// The measure by which statements are ranked.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Measure {
    Time,
    Calls,
    ReadPerReturned,
    Tombstones,
}

/// Statements with their totals.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ranking {
    entries: BTreeMap<u128, (Arc<Shape>, Totals)>,
    /// Calls that are in no entry.
    pub(crate) dropped_calls: u64,
}

impl Totals {
    pub(in crate::coordinate) fn of_call(code: Code, elapsed_us: u64, rows_returned: usize, cost: &ReadCost) -> Totals {
        Totals {
            calls: 1,
            errors: u64::from(code != Code::Ok),
            time_us: elapsed_us,
            time_max_us: elapsed_us,
            rows_returned: rows_returned as u64,
            rows_read: cost.rows,
            tombstones: cost.tombstones,
        }
    }

    /// The rows read per row returned, or per call if there are more calls: many cheap misses are not a scan.
    pub(crate) fn read_per_returned(&self) -> f64 {
        self.rows_read as f64 / self.rows_returned.max(self.calls).max(1) as f64
    }

    /// Adds `other`. The sums saturate, because totals may come from another node.
    fn add(&mut self, other: Totals) {
        self.calls = self.calls.saturating_add(other.calls);
        self.errors = self.errors.saturating_add(other.errors);
        self.time_us = self.time_us.saturating_add(other.time_us);
        self.time_max_us = self.time_max_us.max(other.time_max_us);
        self.rows_returned = self.rows_returned.saturating_add(other.rows_returned);
        self.rows_read = self.rows_read.saturating_add(other.rows_read);
        self.tombstones = self.tombstones.saturating_add(other.tombstones);
    }
}

impl Measure {
    const ALL: [Measure; 4] = [Measure::Time, Measure::Calls, Measure::ReadPerReturned, Measure::Tombstones];

    fn score(self, totals: &Totals) -> u64 {
        match self {
            Measure::Time => totals.time_us,
            Measure::Calls => totals.calls,
            Measure::ReadPerReturned => (totals.read_per_returned() * 1_000.0) as u64,
            Measure::Tombstones => totals.tombstones,
        }
    }
}

impl Ranking {
    /// Counts a request under `key`. `shape` is called only if the key is new.
    pub(super) fn count(&mut self, key: u128, totals: Totals, shape: impl FnOnce() -> Arc<Shape>) {
        if let Some((_, sum)) = self.entries.get_mut(&key) {
            return sum.add(totals);
        }
        if self.entries.len() >= COUNTED_MAX {
            self.keep(COUNTED_MAX / 2);
        }
        self.entries.insert(key, (shape(), totals));
    }

    /// Adds to the entry with the shape's ID. The caller limits the size with [`Ranking::keep`].
    pub(crate) fn add(&mut self, shape: &Arc<Shape>, totals: Totals) {
        self.entries.entry(shape.id).or_insert_with(|| (shape.clone(), Totals::default())).1.add(totals);
    }

    /// Adds all entries of another ranking.
    pub(super) fn merge(&mut self, other: &Ranking) {
        for (shape, totals) in other.entries() {
            self.add(shape, *totals);
        }
        self.dropped_calls = self.dropped_calls.saturating_add(other.dropped_calls);
    }

    /// Keeps at most `statements` entries. For each measure, the leading quarter of that number is kept.
    pub(crate) fn keep(&mut self, statements: usize) {
        if self.entries.len() <= statements {
            return;
        }

        let orders = Measure::ALL.map(|measure| self.order(measure));
        let mut kept = BTreeSet::new();
        for rank in 0..statements {
            for key in orders.iter().filter_map(|order| order.get(rank)) {
                if kept.len() < statements {
                    kept.insert(*key);
                }
            }
        }

        let dropped = self.entries.iter().filter(|(key, _)| !kept.contains(*key));
        self.dropped_calls = dropped.fold(self.dropped_calls, |sum, (_, (_, totals))| sum.saturating_add(totals.calls));
        self.entries.retain(|key, _| kept.contains(key));
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &(Arc<Shape>, Totals)> {
        self.entries.values()
    }

    /// The entries with a nonzero score in `measure`, by descending score.
    pub(crate) fn by(&self, measure: Measure) -> impl Iterator<Item = &(Arc<Shape>, Totals)> {
        self.order(measure).into_iter().filter_map(move |key| self.entries.get(&key))
    }

    fn order(&self, measure: Measure) -> Vec<u128> {
        let scored = self.entries.iter().map(|(key, (_, totals))| (Reverse(measure.score(totals)), *key));
        let mut scored: Vec<_> = scored.filter(|(Reverse(score), _)| *score > 0).collect();
        scored.sort_unstable();
        scored.into_iter().map(|(_, key)| key).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_statements_of_a_thousand_tables_are_built_once() {
        let (mut ranking, mut built) = (Ranking::default(), 0);
        for key in (0..4_000).cycle().take(12_000) {
            ranking.count(key, Totals { calls: 1, ..Totals::default() }, || {
                built += 1;
                Shape::new(String::new(), String::new())
            });
        }
        assert_eq!((built, ranking.dropped_calls), (4_000, 0));
    }

    #[test]
    fn the_leader_by_each_measure_survives_a_flood_of_statements() {
        let call = Totals { calls: 1, time_us: 100, rows_returned: 1, rows_read: 2, ..Totals::default() };
        let (mut ranking, mut built) = (Ranking::default(), 0);
        let mut count = |text: &str, totals: Totals| {
            let shape = Shape::new("k.t".to_owned(), text.to_owned());
            ranking.count(shape.id, totals, || {
                built += 1;
                shape.clone()
            });
            assert!(ranking.entries.len() <= COUNTED_MAX);
        };
        count("slow", Totals { time_us: 9_000_000, ..call });
        count("filter", Totals { time_us: 1, rows_returned: 0, rows_read: 500, ..call });
        count("queue", Totals { time_us: 1, tombstones: 70, ..call });
        for number in 0..5_000 {
            count(&number.to_string(), call);
            count("misses", Totals { time_us: 0, rows_returned: 0, ..call });
        }
        let leaders = Measure::ALL.map(|measure| ranking.by(measure).next().expect("a leader").0.text.clone());
        assert_eq!(leaders, ["slow", "misses", "filter", "queue"]);
        assert_eq!((ranking.by(Measure::Tombstones).count(), built), (1, 5_004));
        let listed: u64 = ranking.entries().map(|(_, totals)| totals.calls).sum();
        assert!(ranking.dropped_calls > 0 && listed + ranking.dropped_calls == 10_003, "{listed}");
    }
}
