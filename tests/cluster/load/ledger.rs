//! The values that each key of a table may have: that of its last acknowledged write, or of a later one with an unknown
//! outcome. `None` is an absent row.
//!
//! The writes of a key must be recorded in the order of their timestamps, and a checked read must not overlap them.
//! Loads therefore give each key to one worker. Increments commute, so they may come from many.

use std::collections::BTreeMap;
use std::fmt::Debug;

use trefoil_client::Outcome;

const FAULTS_SHOWN: usize = 20;

/// What a client knows about its write.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fate {
    Acknowledged,
    Unknown,
    NotApplied,
}

impl Fate {
    /// Treats every failure as an unknown outcome.
    pub fn acknowledged_if(is_ok: bool) -> Fate {
        if is_ok { Fate::Acknowledged } else { Fate::Unknown }
    }

    /// Holds the cluster to the outcome that its error states.
    pub fn of<T, E>(result: &Result<T, E>, outcome: fn(&E) -> Outcome) -> Fate {
        match result {
            Ok(_) => Fate::Acknowledged,
            Err(error) if outcome(error) == Outcome::NotApplied => Fate::NotApplied,
            Err(_) => Fate::Unknown,
        }
    }
}

/// A clone keeps the table of a point in time.
#[derive(Debug, Clone, Default)]
pub struct Ledger<K = i64, V = i64> {
    /// Oldest first, and never empty.
    allowed: BTreeMap<K, Vec<Option<V>>>,
    pub unknown_writes: u64,
}

impl<K: Copy + Ord + Debug, V: Copy + PartialEq + Debug> Ledger<K, V> {
    pub fn record(&mut self, key: K, value: Option<V>, fate: Fate) {
        match fate {
            Fate::Acknowledged => *self.values(key) = vec![value],
            Fate::Unknown => {
                self.values(key).push(value);
                self.unknown_writes += 1;
            }
            Fate::NotApplied => {}
        }
    }

    /// Checks the read of one key.
    pub fn check(&self, key: K, found: Option<V>) -> Result<(), String> {
        let absent = [None];
        let allowed = self.allowed.get(&key).map_or(&absent[..], Vec::as_slice);
        if allowed.contains(&found) { Ok(()) } else { Err(format!("key {key:?} is {found:?}, not one of {allowed:?}")) }
    }

    /// Checks a scan, and names the rows that are wrong, missing, unexpected or repeated.
    pub fn compare(&self, rows: impl IntoIterator<Item = (K, V)>) -> Result<(), String> {
        let mut found: BTreeMap<K, Option<V>> = self.keys().map(|key| (key, None)).collect();
        for (key, value) in rows {
            if found.insert(key, Some(value)).flatten().is_some() {
                return Err(format!("key {key:?} is returned twice"));
            }
        }

        let faults = found.into_iter().filter_map(|(key, value)| self.check(key, value).err());
        let shown: Vec<String> = faults.take(FAULTS_SHOWN).collect();
        if shown.is_empty() { Ok(()) } else { Err(shown.join("; ")) }
    }

    /// Includes the keys of deleted rows.
    pub fn keys(&self) -> impl Iterator<Item = K> {
        self.allowed.keys().copied()
    }

    fn values(&mut self, key: K) -> &mut Vec<Option<V>> {
        self.allowed.entry(key).or_insert_with(|| vec![None])
    }
}

impl Ledger {
    /// Records the addition of 1 to a counter.
    pub fn increment(&mut self, key: i64, fate: Fate) {
        let next = |count: Option<i64>| Some(count.unwrap_or(0) + 1);
        let counts = self.values(key);

        if fate == Fate::Acknowledged {
            counts.iter_mut().for_each(|count| *count = next(*count));
        } else {
            let highest = next(*counts.last().unwrap());
            self.record(key, highest, fate);
        }
    }

    /// Checks the read of a counter, which from now on must never be lower.
    pub fn observe_counter(&mut self, key: i64, found: Option<i64>) -> Result<(), String> {
        self.check(key, found)?;
        self.values(key).retain(|count| *count >= found);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Fate::{self, Acknowledged, NotApplied, Unknown};
    use super::Ledger;

    fn after(writes: &[(Option<i64>, Fate)]) -> Ledger {
        let mut ledger = Ledger::default();
        writes.iter().for_each(|(value, fate)| ledger.record(1, *value, *fate));
        ledger
    }

    /// The values of key 1 that pass. Reads and scans must agree on them.
    fn accepted(ledger: &Ledger) -> Vec<Option<i64>> {
        let passes = |found: &Option<i64>| {
            assert_eq!(ledger.check(1, *found), ledger.compare(found.map(|value| (1, value))));
            ledger.check(1, *found).is_ok()
        };
        [None].into_iter().chain((0..10).map(Some)).filter(passes).collect()
    }

    #[test]
    fn a_lost_write_is_caught() {
        let ledger = after(&[(Some(1), Acknowledged), (Some(2), Acknowledged), (Some(4), Unknown)]);
        assert_eq!(accepted(&ledger), [Some(2), Some(4)]);
    }

    #[test]
    fn a_resurrected_value_is_caught() {
        assert_eq!(accepted(&after(&[(Some(1), Acknowledged), (Some(2), Unknown), (None, Acknowledged)])), [None]);
    }

    #[test]
    fn an_invented_value_or_row_is_caught() {
        let ledger = after(&[(Some(1), Unknown), (Some(2), NotApplied)]);
        assert_eq!(accepted(&ledger), [None, Some(1)]);
        assert_eq!(ledger.compare([(7, 1)]).unwrap_err(), "key 7 is Some(1), not one of [None]");
        assert_eq!(ledger.compare([(1, 1), (1, 1)]).unwrap_err(), "key 1 is returned twice");
    }

    #[test]
    fn a_lost_or_repeated_increment_is_caught() {
        let mut ledger = after(&[]);
        for fate in [Unknown, Acknowledged, NotApplied, Unknown, Acknowledged] {
            ledger.increment(1, fate);
        }
        assert_eq!(accepted(&ledger), [Some(2), Some(3), Some(4)]);
        assert_eq!(ledger.unknown_writes, 2);

        ledger.observe_counter(1, Some(3)).unwrap();
        ledger.observe_counter(1, Some(2)).unwrap_err();
        assert_eq!(accepted(&ledger), [Some(3), Some(4)]);
    }
}
