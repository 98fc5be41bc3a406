//! The driver's descent from the root to the items that differ, in key order and in bounded memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::items::{FANOUT_BITS, Item, Position, Span, Sum};
use super::plan::Unit;
use super::tree::Branches;

/// The number of children of a range of units.
const UNIT_FANOUT: u32 = 16;

/// The maximum numbers of unit ranges and of spans in one request.
const RANGES_AT_ONCE: usize = 4_096;
const SPANS_AT_ONCE: usize = 512;

/// The maximum number of differing items that are examined together.
const ITEMS_AT_ONCE: usize = 4_096;

/// With this many differing items waiting, they are examined although earlier spans are still open.
const ITEMS_WAITING_MAX: usize = 16 * ITEMS_AT_ONCE;

/// The parts of the tree that differ and have not been followed to their end.
#[derive(Debug, Default)]
pub(super) struct Descent {
    /// Ranges of units whose sums are needed.
    ranges: VecDeque<(Unit, Unit)>,
    /// Differing units, with their number of items.
    units: BTreeMap<Unit, u64>,
    /// Units that some replica could not scan.
    skipped: BTreeSet<Unit>,
    /// Spans and the rank at which to divide them, in key order.
    spans: VecDeque<(Span, u8)>,
    items: BTreeSet<Item>,
}

pub(super) enum Next {
    Sums(Vec<(Unit, Unit)>),
    Split(Vec<(Span, u8)>),
    Examine(Vec<Item>),
}

impl Descent {
    /// The next question to ask. Questions stay queued until their answers are passed in; items are handed over.
    pub(super) fn next(&mut self) -> Option<Next> {
        if !self.ranges.is_empty() {
            return Some(Next::Sums(self.ranges.iter().take(RANGES_AT_ONCE).copied().collect()));
        }

        while self.spans.len() < SPANS_AT_ONCE
            && let Some((unit, items)) = self.units.pop_first()
        {
            self.spans.push_back((Span { unit, after: None, through: None }, rank_for(items)));
        }

        // In key order, a missing tombstone is healed before the rows that it covers are looked at.
        let is_due = self.spans.front().is_none_or(|(first, _)| {
            let is_before = |item: &Item| (item.unit, Some(&item.position)) <= (first.unit, first.after.as_ref());
            self.items.len() >= ITEMS_WAITING_MAX || self.items.iter().nth(ITEMS_AT_ONCE - 1).is_some_and(is_before)
        });
        if !is_due {
            return Some(Next::Split(self.spans.iter().take(SPANS_AT_ONCE).cloned().collect()));
        }

        let items: Vec<Item> = std::iter::from_fn(|| self.items.pop_first()).take(ITEMS_AT_ONCE).collect();
        (!items.is_empty()).then_some(Next::Examine(items))
    }

    /// Excludes a unit from the comparison.
    pub(super) fn skip(&mut self, unit: Unit) {
        self.skipped.insert(unit);
    }

    /// Takes each replica's sum of a range of units.
    pub(super) fn compare_sums(&mut self, (start, end): (Unit, Unit), sums: &[Sum]) {
        let Some(items) = differing(sums).filter(|_| !(start..end).all(|unit| self.skipped.contains(&unit))) else {
            return;
        };
        if end - start == 1 {
            self.units.insert(start, items);
            return;
        }

        let width = (end - start).div_ceil(UNIT_FANOUT);
        self.ranges.extend((start..end).step_by(width as usize).map(|first| (first, end.min(first + width))));
    }

    /// Takes the answers to the first questions of [`Next::Sums`].
    pub(super) fn on_sums(&mut self, answers: Vec<Vec<Sum>>) {
        for sums in answers {
            if let Some(range) = self.ranges.pop_front() {
                self.compare_sums(range, &sums);
            }
        }
    }

    /// Takes the answers to the first questions of [`Next::Split`]. Each must have passed [`fits`].
    pub(super) fn on_branches(&mut self, answers: Vec<Vec<Branches>>) {
        let mut found = Vec::new();
        for lists in answers {
            match self.spans.pop_front() {
                Some((span, 0)) => found.extend(self.compare_items(span, &lists)),
                Some((span, rank)) => compare_branches(span, rank, &lists, &mut found),
                None => {}
            }
        }

        for span in found.into_iter().rev() {
            self.spans.push_front(span);
        }
    }

    /// Compares lists of single items. Returns the part of the span that some list does not reach.
    fn compare_items(&mut self, span: Span, lists: &[Branches]) -> Option<(Span, u8)> {
        let cut = shortest(lists);
        let mut sums: BTreeMap<&Position, Vec<Sum>> = BTreeMap::new();
        for (at, branches) in lists.iter().enumerate() {
            for (position, sum) in branches.list.iter().filter(|(position, _)| cut.is_none_or(|cut| position <= cut)) {
                sums.entry(position).or_insert_with(|| vec![Sum::default(); lists.len()])[at] = *sum;
            }
        }

        let unequal = sums.into_iter().filter(|(_, sums)| differing(sums).is_some());
        self.items.extend(unequal.map(|(position, _)| Item { unit: span.unit, position: position.detached() }));
        cut.map(|cut| (Span { after: Some(cut.detached()), ..span }, 0))
    }
}

/// Compares the lists between the boundaries that all of them have, and appends the spans to ask for next.
fn compare_branches(span: Span, rank: u8, lists: &[Branches], found: &mut Vec<(Span, u8)>) {
    let Some(first) = lists.first() else { return };
    let has = |branches: &Branches, end: &Position| branches.list.binary_search_by(|(at, _)| at.cmp(end)).is_ok();
    let common = first.list.iter().map(|(end, _)| end).filter(|end| lists.iter().all(|other| has(other, end)));
    let mut ends: Vec<Option<&Position>> = common.map(Some).collect();
    let cut = shortest(lists);
    if cut.is_none() {
        ends.push(None);
    }

    let mut cursors: Vec<_> = lists.iter().map(|branches| (branches.list.iter().peekable(), branches.rest)).collect();
    let Span { unit, mut after, through } = span;
    for end in &ends {
        let mut sums = Vec::new();
        for (cursor, rest) in &mut cursors {
            let mut sum = rest.filter(|_| end.is_none()).unwrap_or_default();
            while let Some((_, branch)) = cursor.next_if(|(at, _)| end.is_none_or(|end| at <= end)) {
                sum += *branch;
            }
            sums.push(sum);
        }

        let end = end.map(Position::detached).or_else(|| through.clone());
        let branch = Span { unit, after: std::mem::replace(&mut after, end.clone()), through: end };
        found.extend(differing(&sums).map(|items| (branch, rank_for(items).min(rank - 1))));
    }

    let Some(cut) = cut else { return };
    if ends.is_empty() {
        // No boundary is common, so nothing could be compared; the next level has more of them.
        let end = Some(cut.detached());
        found.push((Span { unit, after: std::mem::replace(&mut after, end.clone()), through: end }, rank - 1));
    }
    found.push((Span { unit, after, through }, rank));
}

/// Whether a list from another node divides the span and makes progress.
pub(super) fn fits(span: &Span, branches: &Branches) -> bool {
    let ends = || branches.list.iter().map(|(end, _)| end);
    span.after.iter().chain(ends()).is_sorted_by(|a, b| a < b)
        && ends().all(|end| span.through.as_ref().is_none_or(|through| end <= through))
        && (branches.rest.is_some() || !branches.list.is_empty())
}

/// The end of the shortest incomplete list.
fn shortest(lists: &[Branches]) -> Option<&Position> {
    let incomplete = lists.iter().filter(|branches| branches.rest.is_none());
    incomplete.filter_map(|branches| branches.list.last()).map(|(end, _)| end).min()
}

/// The highest number of items, if the sums are not all equal.
fn differing(sums: &[Sum]) -> Option<u64> {
    sums.iter().map(|sum| sum.items).max().filter(|_| sums.iter().any(|sum| *sum != sums[0]))
}

/// The rank that divides this many items into a few branches.
fn rank_for(items: u64) -> u8 {
    ((items / 2).max(1).ilog2() / FANOUT_BITS) as u8
}
