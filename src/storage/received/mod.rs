//! Received sets: the mutation IDs that a replica has in each keyspace vnode, stored as intervals of sequence numbers
//! per origin and incarnation.
//!
//! ```text
//! origin 1, incarnation 1700.. :  1────────────────────412      nothing missed: one interval per incarnation
//! origin 2, incarnation 1702.. :  1───87   90──────95           88 and 89 are visibly missing
//! ```
//!
//! **Invariant:** an ID enters a set only once its record is fsynced *and* inserted, and only such IDs are reported to
//! peers.
//!
//! ```text
//! namer      assigns mutation IDs and HLC timestamps
//! gathered   accumulates sets record by record
//! told       a replica's reported state for one keyspace vnode
//! report     the message, sent once a second, that carries these states
//! exchange   processes reports; closed timestamps and reconciled watermarks
//! catch_up   resumes writes after the clocks were far ahead
//! ```
//!
//! In identifiers, a *name* is a mutation ID, a *stamp* an HLC timestamp, a *slice* one vnode of one keyspace, a *run*
//! one incarnation of an origin, and a *hole* a missing mutation.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use runs::{Intervals, Run, Runs};

use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{KeyspaceId, MutationId, NodeId, Result, Vnode};

pub mod exchange;
pub mod gathered;
pub mod id_allocator;
pub mod lagged;
pub mod report;
pub mod reported_state;
mod runs;
#[cfg(test)]
mod tests;

/// One vnode of one keyspace. Each has its own received set.
pub type Slice = (KeyspaceId, Vnode);

/// The mutation IDs that one replica has in one keyspace vnode.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReceivedSet {
    /// The sequence numbers per origin and incarnation, as a non-empty list of ascending intervals that do not touch.
    runs: Runs,
}

/// The sequence numbers `first..=last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interval {
    /// The lowest sequence number, at least 1.
    pub first: u64,
    /// The highest sequence number, at least `first`.
    pub last: u64,
}

trefoil_model::wire_as!(ReceivedSet, |set, out| ReceivedSet::encode(set, out), |reader| ReceivedSet::decode(reader));

impl ReceivedSet {
    /// Adds a mutation ID, and returns whether it is new. Sequence number 0 identifies no mutation and is never added.
    pub fn add(&mut self, name: MutationId) -> bool {
        if name.sequence == 0 {
            return false;
        }
        add(self.runs.of((name.origin, name.incarnation)), name.sequence)
    }

    /// Adds consecutive mutation IDs of one incarnation.
    pub fn add_interval(&mut self, origin: NodeId, incarnation: u64, interval: Interval) {
        let ours = self.runs.of((origin, incarnation));
        *ours = united(ours, &[interval]);
    }

    /// Whether the set contains the mutation ID.
    pub fn contains(&self, name: MutationId) -> bool {
        let intervals =
            self.runs.get(&(name.origin, name.incarnation)).map_or(&[][..], |intervals| intervals.as_slice());
        let at = intervals.partition_point(|interval| interval.last < name.sequence);
        intervals.get(at).is_some_and(|interval| interval.first <= name.sequence)
    }

    /// Adds all mutation IDs of `other`.
    pub fn union(&mut self, other: &ReceivedSet) {
        for (run, theirs) in other.runs.iter() {
            let ours = self.runs.of(*run);
            *ours = united(ours, theirs);
        }
    }

    /// Whether the set contains every mutation ID of `other`.
    pub fn covers(&self, other: &ReceivedSet) -> bool {
        other.runs.iter().all(|(run, theirs)| self.runs.get(run).is_some_and(|ours| within(theirs, ours)))
    }

    /// Drops the incarnations of `origin` before `incarnation`, and returns whether there were any.
    pub fn forget(&mut self, origin: NodeId, incarnation: u64) -> bool {
        let before = self.runs.len();
        self.runs.retain(|(of, run)| *of != origin || *run >= incarnation);
        self.runs.len() < before
    }

    /// The number of mutation IDs in the set, saturating at `u64::MAX`.
    pub fn count(&self) -> u64 {
        let intervals = self.runs.iter().flat_map(|(_, intervals)| intervals);
        intervals.fold(0, |count, interval| count.saturating_add((interval.last - interval.first).saturating_add(1)))
    }

    /// The mutation IDs that are in `self` but not in `other`.
    pub fn difference(&self, other: &ReceivedSet) -> ReceivedSet {
        let mut runs = Runs::default();
        for (run, ours) in self.runs.iter() {
            let left = other.runs.get(run).map_or_else(|| ours.clone(), |theirs| without(ours, theirs));
            if !left.is_empty() {
                runs.insert(*run, left);
            }
        }
        ReceivedSet { runs }
    }

    /// Whether the two sets have a mutation ID in common.
    pub fn meets(&self, other: &ReceivedSet) -> bool {
        let meet =
            |(run, ours): (&Run, &Intervals)| other.runs.get(run).is_some_and(|theirs| have_common(ours, theirs));
        self.runs.iter().any(meet)
    }

    /// The mutation IDs that are in both sets.
    pub fn intersection(&self, other: &ReceivedSet) -> ReceivedSet {
        self.difference(&self.difference(other))
    }

    /// Whether the set contains no mutation ID.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The intervals by origin and incarnation, ascending.
    pub fn runs(&self) -> impl Iterator<Item = (NodeId, u64, &[Interval])> {
        self.runs.iter().map(|((origin, incarnation), intervals)| (*origin, *incarnation, intervals.as_slice()))
    }

    /// Appends the encoding (docs/formats.md, "received set").
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.runs.len() as u64);
        for (origin, incarnation, intervals) in self.runs() {
            out.extend_from_slice(&origin.0.to_le_bytes());
            out.extend_from_slice(&incarnation.to_le_bytes());
            put_varint(out, intervals.len() as u64);

            let mut lowest = 1;
            for interval in intervals {
                put_varint(out, interval.first - lowest);
                put_varint(out, interval.last - interval.first);
                lowest = interval.last.saturating_add(2);
            }
        }
    }

    /// Decodes the output of [`ReceivedSet::encode`].
    pub fn decode(reader: &mut Reader) -> Result<ReceivedSet> {
        let mut runs = Runs::default();
        let mut previous = None;
        for _ in 0..reader.varint()? {
            let run = (NodeId(reader.u32()?), reader.u64()?);
            if previous >= Some(run) {
                return Err(reader.corrupt("the runs of a received set are not in ascending order").into());
            }
            previous = Some(run);
            runs.insert(run, decode_intervals(reader)?);
        }
        Ok(ReceivedSet { runs })
    }
}

/// Decodes intervals from gaps and lengths. In this form, every input yields intervals that ascend and do not touch.
fn decode_intervals(reader: &mut Reader) -> Result<Intervals> {
    let count = reader.varint()?;
    if count == 0 {
        return Err(reader.corrupt("a run of a received set has no interval").into());
    }

    let mut intervals = Intervals::new();
    let mut lowest = Some(1u64);
    for _ in 0..count {
        let gap = reader.varint()?;
        let length = reader.varint()?;
        let first = lowest.and_then(|lowest| lowest.checked_add(gap));
        let Some((first, last)) = first.and_then(|first| Some((first, first.checked_add(length)?))) else {
            return Err(reader.corrupt("a sequence interval does not fit in 64 bits").into());
        };
        intervals.push(Interval { first, last });
        lowest = last.checked_add(2);
    }
    Ok(intervals)
}

/// Adds a sequence number of at least 1, and returns whether it is new. It nearly always follows the last one, which is
/// the fast path.
fn add(intervals: &mut Intervals, sequence: u64) -> bool {
    match intervals.last_mut() {
        Some(last) if last.last.checked_add(1) == Some(sequence) => {
            last.last = sequence;
            return true;
        }
        Some(last) if last.last >= sequence => {}
        _ => {
            intervals.push(Interval { first: sequence, last: sequence });
            return true;
        }
    }

    // The sequence number is not above the highest one, so some interval ends at or after it.
    let at = intervals.partition_point(|interval| interval.last < sequence);
    if intervals[at].first <= sequence {
        return false;
    }

    let follows = at > 0 && intervals[at - 1].last + 1 == sequence;
    let leads = sequence + 1 == intervals[at].first;
    match (follows, leads) {
        (true, true) => {
            intervals[at - 1].last = intervals[at].last;
            intervals.remove(at);
        }
        (true, false) => intervals[at - 1].last = sequence,
        (false, true) => intervals[at].first = sequence,
        (false, false) => intervals.insert(at, Interval { first: sequence, last: sequence }),
    }
    true
}

fn united(left: &[Interval], right: &[Interval]) -> Intervals {
    let mut all = Intervals::with_capacity(left.len().max(right.len()));
    let mut left = left.iter().peekable();
    let mut right = right.iter().peekable();
    loop {
        let side = match (left.peek(), right.peek()) {
            (Some(l), Some(r)) if l.first.cmp(&r.first) == Ordering::Greater => &mut right,
            (Some(_), _) => &mut left,
            (None, _) => &mut right,
        };
        let Some(next) = side.next() else {
            return all;
        };

        match all.last_mut() {
            Some(last) if next.first <= last.last.saturating_add(1) => last.last = last.last.max(next.last),
            _ => all.push(*next),
        }
    }
}

/// Whether every sequence number of `inner` is in `outer`. The intervals of a set do not touch, so each inner interval
/// must lie within a single outer one.
fn within(inner: &[Interval], outer: &[Interval]) -> bool {
    let mut at = 0;
    inner.iter().all(|interval| {
        while outer.get(at).is_some_and(|candidate| candidate.last < interval.last) {
            at += 1;
        }
        outer.get(at).is_some_and(|candidate| candidate.first <= interval.first)
    })
}

fn have_common(left: &[Interval], right: &[Interval]) -> bool {
    let meets = |interval: &Interval| {
        let at = right.partition_point(|other| other.last < interval.first);
        right.get(at).is_some_and(|other| other.first <= interval.last)
    };
    left.iter().any(meets)
}

fn without(ours: &[Interval], theirs: &[Interval]) -> Intervals {
    let mut left = Intervals::new();
    let mut at = 0;
    for interval in ours {
        // `first` is the lowest undecided sequence number of the interval, or `None` once all are decided.
        let mut first = Some(interval.first);
        while let (Some(start), Some(taken)) = (first, theirs.get(at)) {
            if taken.first > interval.last {
                break;
            }
            if start < taken.first {
                left.push(Interval { first: start, last: taken.first - 1 });
            }

            if taken.last >= interval.last {
                first = None;
            } else {
                first = Some(start.max(taken.last + 1));
                at += 1;
            }
        }
        left.extend(first.map(|first| Interval { first, last: interval.last }));
    }
    left
}

/// The received sets of a node, by keyspace vnode.
pub type ReceivedSets = BTreeMap<(KeyspaceId, Vnode), ReceivedSet>;
