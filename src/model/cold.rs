//! Sorting and collecting with little machine code, for paths that do not run per request or per row.
//!
//! The standard stable sort is compiled anew, at about 10 KB, for every closure. So is `collect()` into a `BTreeMap`
//! for every iterator type, because it sorts first. `sort()` and `collect()` into a `BTreeSet` need no replacement:
//! they are compiled once per element type.

use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Collects pairs into a map by inserting them.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Like `collect()`: the last value of a key wins.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}

/// Stable sorts that share one copy of the algorithm. They allocate, and compare through a dynamic call.
pub trait ColdSort<T> {
    /// Like `sort_by`.
    fn cold_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    /// Like `sort_by_key`.
    fn cold_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.cold_sort_by(|left, right| key(left).cmp(&key(right)));
    }
}

impl<T> ColdSort<T> for [T] {
    fn cold_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let order = sorted_positions(self.len(), &|left, right| compare(&self[left], &self[right]));
        permute(order, &mut |left, right| self.swap(left, right));
    }
}

#[inline(never)]
fn sorted_positions(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..count).collect();
    order.sort_by(|left, right| compare(*left, *right));
    order
}

/// Moves the item at `order[at]` to `at`, one cycle at a time. A finished position points to itself.
#[inline(never)]
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut at = start;
        loop {
            let source = std::mem::replace(&mut order[at], at);
            if source == start {
                break;
            }
            swap(at, source);
            at = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::{prop_assert_eq, proptest};

    use super::{BTreeMap, ColdSort, CollectMap};

    proptest! {
        #[test]
        fn a_cold_sort_equals_the_stable_sort(pairs in vec((0..20u8, 0..1000u32), 0..200)) {
            let mut expected = pairs.clone();
            expected.sort_by_key(|(key, _)| *key);

            let mut sorted = pairs;
            sorted.cold_sort_by_key(|(key, _)| *key);
            prop_assert_eq!(sorted, expected);
        }

        #[test]
        fn collect_map_equals_collect(pairs in vec((0..20u8, 0..1000u32), 0..200)) {
            let expected: BTreeMap<u8, u32> = pairs.iter().copied().collect();
            prop_assert_eq!(pairs.into_iter().collect_map(), expected);
        }
    }
}
