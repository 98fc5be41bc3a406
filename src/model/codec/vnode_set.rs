//! A set of vnodes: a bitmap in memory, and runs of consecutive vnodes when encoded.

use super::varint::Reader;
use super::wire::Wire;
use crate::{Result, Vnode, VnodeBits};

/// A set of vnodes. The last word is never zero, so that equal sets compare equal.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VnodeSet(Vec<u64>);

impl VnodeSet {
    /// The vnodes, ascending.
    pub fn iter(&self) -> impl Iterator<Item = Vnode> {
        self.runs().flat_map(|(first, last)| (first.0..last.0 + 1).map(Vnode))
    }

    /// The first and the last vnode of each run of consecutive ones, ascending.
    pub fn runs(&self) -> impl Iterator<Item = (Vnode, Vnode)> {
        let mut end = 0;
        std::iter::from_fn(move || {
            let first = self.first_from(Vnode(end))?;
            end = first.0;
            while self.contains(Vnode(end)) {
                end += (self.0[end as usize / 64] >> (end % 64)).trailing_ones();
            }
            Some((first, Vnode(end - 1)))
        })
    }

    /// The vnodes from the first to the last of each pair.
    fn from_runs(runs: impl IntoIterator<Item = (u32, u32)>) -> VnodeSet {
        let mut words = Vec::new();
        for (first, last) in runs.into_iter().filter(|(first, last)| first <= last) {
            words.resize(words.len().max(last as usize / 64 + 1), 0);
            for at in first / 64..=last / 64 {
                let below = first.saturating_sub(at * 64);
                let above = (at * 64 + 63).saturating_sub(last);
                words[at as usize] |= (u64::MAX << below) & (u64::MAX >> above);
            }
        }
        VnodeSet(words)
    }

    /// The vnodes of this set from `first` to `last`, inclusive.
    pub fn between(&self, first: Vnode, last: Vnode) -> VnodeSet {
        VnodeSet::from_runs(self.runs().map(|run| (run.0.max(first).0, run.1.min(last).0)))
    }

    /// The number of vnodes.
    pub fn len(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    /// Whether the set has no vnode.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `vnode` is in the set.
    pub fn contains(&self, vnode: Vnode) -> bool {
        self.0.get(vnode.0 as usize / 64).is_some_and(|word| word >> (vnode.0 % 64) & 1 == 1)
    }

    /// The lowest vnode that is not below `from`.
    pub fn first_from(&self, from: Vnode) -> Option<Vnode> {
        let mut at = from.0 as usize / 64;
        let mut word = *self.0.get(at)? & (u64::MAX << (from.0 % 64));
        while word == 0 {
            at += 1;
            word = *self.0.get(at)?;
        }
        Some(Vnode(at as u32 * 64 + word.trailing_zeros()))
    }

    /// Adds one vnode.
    pub fn insert(&mut self, vnode: Vnode) {
        let at = vnode.0 as usize / 64;
        self.0.resize(self.0.len().max(at + 1), 0);
        self.0[at] |= 1 << (vnode.0 % 64);
    }

    /// Adds all vnodes of `other`.
    pub fn add(&mut self, other: &VnodeSet) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        for (own, other) in self.0.iter_mut().zip(&other.0) {
            *own |= other;
        }
    }

    /// Removes all vnodes of `other`.
    pub fn remove(&mut self, other: &VnodeSet) {
        for (own, other) in self.0.iter_mut().zip(&other.0) {
            *own &= !other;
        }
        self.0.truncate(self.0.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1));
    }

    /// The vnodes of this set that are not in `other`.
    pub fn without(&self, other: &VnodeSet) -> VnodeSet {
        let mut rest = self.clone();
        rest.remove(other);
        rest
    }

    /// The vnodes that are in both sets.
    pub fn intersection(&self, other: &VnodeSet) -> VnodeSet {
        self.without(&self.without(other))
    }

    /// The lowest `count` vnodes.
    pub fn lowest(&self, count: u32) -> VnodeSet {
        self.iter().take(count as usize).collect()
    }
}

impl FromIterator<Vnode> for VnodeSet {
    fn from_iter<I: IntoIterator<Item = Vnode>>(vnodes: I) -> VnodeSet {
        let mut set = VnodeSet::default();
        for vnode in vnodes {
            set.insert(vnode);
        }
        set
    }
}

/// A list of runs, each its first and its last vnode.
impl Wire for VnodeSet {
    fn put(&self, out: &mut Vec<u8>) {
        let runs: Vec<(u32, u32)> = self.runs().map(|(first, last)| (first.0, last.0)).collect();
        runs.put(out);
    }

    fn read(reader: &mut Reader) -> Result<VnodeSet> {
        let runs = Vec::<(u32, u32)>::read(reader)?;
        let are_valid = runs.iter().all(|(first, last)| first <= last && *last < 1 << VnodeBits::MAX);
        if !are_valid || !runs.is_sorted_by(|left, right| left.1 + 1 < right.0) {
            return Err(reader.corrupt("the runs of a vnode set are out of range or out of order").into());
        }
        Ok(VnodeSet::from_runs(runs))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn runs_agree_with_single_vnodes(
            spans in vec((0..400_u32, 1..150_u32), 0..5),
            first in 0..600_u32,
            last in 0..600_u32,
        ) {
            let is_member = |vnode: &u32| spans.iter().any(|(start, len)| (*start..start + len).contains(vnode));
            let members = |from: u32, to: u32| (from..=to).filter(is_member).map(Vnode);
            let set: VnodeSet = members(0, 600).collect();

            prop_assert!(set.iter().eq(members(0, 600)));
            prop_assert!(set.runs().is_sorted_by(|left, right| left.1.0 + 1 < right.0.0));
            prop_assert_eq!(set.between(Vnode(first), Vnode(last)), VnodeSet::from_iter(members(first, last)));
        }
    }
}
