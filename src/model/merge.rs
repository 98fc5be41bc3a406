//! The k-way merge of sorted fragment streams, by the rule of [`super::reconcile`].
//!
//! Every data source (a memtable, an SSTable, a peer's response) is a [`Stream`] of fragments. [`Merge`] combines any
//! number of them into one that upholds the invariants of [`super::fragment`]. Rows are merged through [`Reconcile`],
//! so a row that only one source holds and no tombstone covers passes through untouched, encoded or not.
//!
//! ```text
//! a   Partition(p)  Row(1)               Change(3, D@5)  Row(4)         Change(6, None)
//! b   Partition(p)  Row(1)  Change(2, D@7)       Row(4)  Change(5, None)
//! out Partition(p)  Row(1)  Change(2, D@7)   Row(4)'     Change(5, D@5) Change(6, None)      Row(4)' = merged, under D@7
//! ```
//!
//! Between partitions, all sources are searched for the lowest key. Within a partition, its sources are kept sorted by
//! their next fragment; the source that advanced is reinserted, which costs one comparison while it stays first. Only
//! one fragment per source is buffered, so memory use does not grow with the data.

mod stream;

use std::cmp::Ordering;
use std::mem;

pub use self::stream::{Reconcile, Stream, TakeRow};
use super::cell::Deletion;
use super::cost::ReadCost;
use super::fragment::{Direction, Fragment, PartitionHeader};
use super::key::{Bound, ClusteringKey, PartitionKey};
use super::reconcile::merge_deletions;
use crate::{Corrupt, Error, Result};

/// Sources that join a [`Merge`] only when it reaches them. Each method returns one source that may hold anything at or
/// before the given position, until there is none. A position of `None` stands for the end.
pub trait Reserve<S> {
    /// Called before a partition begins.
    fn due_at_partition(&mut self, _key: Option<&PartitionKey>) -> Result<Option<S>> {
        Ok(None)
    }

    /// Called before each row or change. The source must hold only the current partition, with neither a deletion nor a
    /// static row.
    fn due_at_position(&mut self, _position: Option<&[u8]>) -> Result<Option<S>> {
        Ok(None)
    }

    /// Whether `due_at_position` may return a source.
    fn joins_within_partitions(&self) -> bool {
        true
    }
}

/// For a merge that has all its sources from the start.
struct NoReserve;

impl<S> Reserve<S> for NoReserve {}

/// The result of one step of a [`Merge`].
#[derive(Debug, PartialEq, Eq)]
pub enum Step<R> {
    /// The next fragment.
    Fragment(Fragment<R>),
    /// The merge has skipped so much deleted data that the caller should check its limits. Everything between the
    /// previous fragment and this bound is covered by deletions that were already yielded.
    Passed(Bound),
    /// Like `Passed`, between partitions: nothing more is yielded up to and including this partition.
    PassedPartition(PartitionKey),
    /// All sources are exhausted.
    End,
}

/// The number of covered rows and changes after which a merge reports its position, even if it yielded fragments
/// between them. It is low in this crate's tests, so that their small partitions reach it too.
pub const PASSED_MAX: u64 = if cfg!(test) { 64 } else { 4_096 };

/// The number of rows that a partition with nothing to yield counts as, because it is looked for in every source.
const PARTITION_WEIGHT: u64 = 4;

/// The merge of several streams of one direction.
///
/// Data that a deletion covers is omitted: rows and range deletions under the partition's deletion, and rows under the
/// range deletion in force. A partition with no remaining content is omitted entirely, so a header with only a key is
/// held back until a fragment follows it.
///
/// Sources are not trusted: one that breaks the order of its fragments ends the merge with [`Error::Corrupt`]. An error
/// is repeated by every later call.
pub struct Merge<R, S> {
    sources: Vec<Source<R, S>>,
    direction: Direction,
    started: bool,
    failed: Option<Error>,
    /// The key of the current partition.
    key: Option<PartitionKey>,
    /// The deletion of the current partition.
    deletion: Option<Deletion>,
    /// The range deletion that was yielded last; none between partitions, since every source has closed its own.
    in_force: Option<Deletion>,
    /// The sources that have more of this partition, sorted by their next fragment.
    order: Vec<usize>,
    /// The first fragment of a partition, which was read ahead and is yielded after the header.
    held: Option<Fragment<R>>,
    /// The number of rows taken from the sources.
    rows: u64,
    /// The weight of the rows, changes and partitions that were skipped since the position was last reported.
    passed: u64,
    passed_max: u64,
}

struct Source<R, S> {
    stream: S,
    /// The source's next fragment.
    head: Option<Fragment<R>>,
    /// The range deletion it has opened.
    in_force: Option<Deletion>,
}

impl<R: Reconcile, S: Stream<R>> Merge<R, S> {
    /// Merges `sources`, all of which yield rows in `direction`.
    pub fn new(sources: Vec<S>, direction: Direction) -> Merge<R, S> {
        let order = Vec::with_capacity(sources.len());
        let sources = sources.into_iter().map(|stream| Source { stream, head: None, in_force: None }).collect();
        Merge {
            sources,
            direction,
            started: false,
            failed: None,
            key: None,
            deletion: None,
            in_force: None,
            order,
            held: None,
            rows: 0,
            passed: 0,
            passed_max: PASSED_MAX,
        }
    }

    /// Replaces the limit [`PASSED_MAX`].
    pub fn reporting_after(self, passed_max: u64) -> Merge<R, S> {
        Merge { passed_max, ..self }
    }

    /// Returns the next fragment, the end, or the position after much skipped data. An error is repeated by every later
    /// call.
    pub fn step(&mut self) -> Result<Step<R>> {
        self.step_with(&mut NoReserve)
    }

    /// Like `step`, with further sources from `reserve`. Every step of a merge must get the same reserve.
    pub fn step_with(&mut self, reserve: &mut impl Reserve<S>) -> Result<Step<R>> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let answer = self.advance(reserve);
        self.failed = answer.as_ref().err().cloned();
        answer
    }

    /// After a step that returned a row, offers the next rows as they are stored, as far as they are in only one source
    /// and under no deletion. The next step continues after those that were taken.
    pub fn offer_next_rows(&mut self, reserve: &impl Reserve<S>, take: &mut TakeRow<'_>) -> Result<()> {
        let (source, until) = match self.order[..] {
            _ if reserve.joins_within_partitions() || self.deletion.is_some() || self.in_force.is_some() => {
                return Ok(());
            }
            [] => return Ok(()),
            [only] => (&mut self.sources[only], None),
            [first, second, ..] => {
                let Ok([source, other]) = self.sources.get_disjoint_mut([first, second]) else {
                    unreachable!("the order has each source once");
                };
                (source, other.head.as_ref().and_then(position_of))
            }
        };

        if !matches!(source.head, Some(Fragment::Row(..))) {
            return Ok(());
        }

        let taken = source.stream.offer_rows(until, take)?;
        if taken == 0 {
            return Ok(());
        }

        source.head = source.stream.next()?;
        self.rows += taken;
        self.reinsert(1)
    }

    fn advance(&mut self, reserve: &mut impl Reserve<S>) -> Result<Step<R>> {
        if let Some(fragment) = self.held.take() {
            return Ok(Step::Fragment(fragment));
        }

        if !self.started {
            self.started = true;
            for source in &mut self.sources {
                source.head = source.stream.next()?;
            }
        }

        match self.next_within(reserve)? {
            Step::End => {}
            step => return Ok(step),
        }

        while let Some(header) = self.next_partition(reserve)? {
            if header.deletion.is_none() && header.static_row.is_none() {
                // `Step::Passed` cannot occur here, because no row is covered before a deletion was yielded.
                match self.next_within(reserve)? {
                    Step::Fragment(fragment) => self.held = Some(fragment),
                    _ if self.count_skipped(PARTITION_WEIGHT) => return Ok(Step::PassedPartition(header.key)),
                    _ => continue,
                }
            }
            return Ok(Step::Fragment(Fragment::Partition(header)));
        }
        Ok(Step::End)
    }

    /// Begins the lowest partition that any source is at.
    fn next_partition(&mut self, reserve: &mut impl Reserve<S>) -> Result<Option<PartitionHeader<R>>> {
        let Some(key) = self.gather_due(reserve)? else { return Ok(None) };
        if self.key.as_ref().is_some_and(|last| *last >= key) {
            return Err(out_of_order("partitions are not in ascending order"));
        }

        let mut deletion = None;
        let mut static_row: Option<R> = None;
        for &index in &self.order {
            let source = &mut self.sources[index];
            if let Some(Fragment::Partition(header)) = source.take(self.direction)? {
                deletion = merge_deletions(deletion, header.deletion);
                static_row = merge_options(static_row, header.static_row)?;
            }
        }

        let sources = &self.sources;
        let direction = self.direction;
        self.order.retain(|index| sources[*index].position().is_some());
        self.order.sort_unstable_by(|a, b| compare(direction, sources[*a].position(), sources[*b].position()));

        if let Some(deletion) = deletion {
            static_row = static_row.map(|row| row.under(deletion)).transpose()?.flatten();
        }
        self.key = Some(key.clone());
        self.deletion = deletion;
        Ok(Some(PartitionHeader { key, deletion, static_row }))
    }

    /// Like [`Merge::gather_least`], after adding the reserve's sources that may hold the lowest partition.
    fn gather_due(&mut self, reserve: &mut impl Reserve<S>) -> Result<Option<PartitionKey>> {
        let mut least = self.gather_least()?;
        let before = self.sources.len();
        while let Some(stream) = reserve.due_at_partition(least.as_ref())? {
            let index = self.add(stream)?;
            if let Some(Fragment::Partition(header)) = &self.sources[index].head
                && least.as_ref().is_none_or(|least| header.key < *least)
            {
                least = Some(header.key.clone());
            }
        }

        if self.sources.len() == before { Ok(least) } else { self.gather_least() }
    }

    /// Adds the reserve's sources that may hold the next row or change of the current partition.
    fn join_due(&mut self, reserve: &mut impl Reserve<S>) -> Result<()> {
        if self.key.is_none() {
            return Ok(());
        }

        while let Some(stream) = reserve.due_at_position(self.next_position())? {
            let index = self.add(stream)?;
            match self.sources[index].take(self.direction)? {
                Some(Fragment::Partition(header)) if !header.says_something() => {}
                _ => {
                    return Err(out_of_order("a deletion or static row is missing from its file's filter"));
                }
            }

            self.order.insert(0, index);
            self.reinsert(1)?;
            let deleting = self.order.iter().copied().find(|index| self.sources[*index].in_force == self.in_force);
            if let Some(by) = deleting {
                self.skip_covered(by)?;
            }
        }
        Ok(())
    }

    /// The position of the next row or change that the current sources have in this partition.
    fn next_position(&self) -> Option<&[u8]> {
        self.sources[*self.order.first()?].position()
    }

    /// Adds a source to a merge that has started, and returns its index.
    fn add(&mut self, mut stream: S) -> Result<usize> {
        let head = stream.next()?;
        self.sources.push(Source { stream, head, in_force: None });
        Ok(self.sources.len() - 1)
    }

    /// Returns the lowest partition key, and sets `order` to the sources that are at it.
    fn gather_least(&mut self) -> Result<Option<PartitionKey>> {
        let mut least: Option<&PartitionKey> = None;
        self.order.clear();

        for (index, source) in self.sources.iter().enumerate() {
            let key = match &source.head {
                None => continue,
                Some(Fragment::Partition(header)) => &header.key,
                Some(_) => return Err(out_of_order("a row or range tombstone bound precedes the first partition")),
            };

            let order = least.map_or(Ordering::Less, |least| key.cmp(least));
            if order == Ordering::Less {
                self.order.clear();
                least = Some(key);
            }
            if order != Ordering::Greater {
                self.order.push(index);
            }
        }
        Ok(least.cloned())
    }

    /// The next row or change of the partition, or its end.
    fn next_within(&mut self, reserve: &mut impl Reserve<S>) -> Result<Step<R>> {
        loop {
            self.join_due(reserve)?;
            let Some(&first) = self.order.first() else { return Ok(Step::End) };

            let ties = self.ties();
            let step = match self.sources[first].take(self.direction)? {
                Some(Fragment::Row(key, row)) => {
                    self.rows += ties as u64;
                    match self.merge_ties(row, ties)? {
                        Some(row) => Some(Step::Fragment(Fragment::Row(key, row))),
                        None => self.pass(|direction| beyond(&key, direction)),
                    }
                }
                Some(Fragment::Change(bound, deletion)) => {
                    self.sources[first].in_force = deletion;
                    self.change_ties(ties)?;
                    let in_force = self.strongest();
                    let changed = in_force != self.in_force;
                    self.in_force = in_force;
                    match changed {
                        true => Some(Step::Fragment(Fragment::Change(bound, in_force))),
                        false => self.pass(|_| bound),
                    }
                }
                _ => return Err(out_of_order("a partition begins within a partition")),
            };

            self.reinsert(ties)?;
            if self.in_force.is_some() {
                self.skip_covered(first)?;
            }
            if let Some(step) = step {
                return Ok(step);
            }
        }
    }

    /// If the source `by` has opened the deletion in force and its next fragment is a change, lets the other sources
    /// skip to that change.
    fn skip_covered(&mut self, by: usize) -> Result<()> {
        let source = &self.sources[by];
        let (Some(deletion), Some(Fragment::Change(place, _))) = (self.in_force, &source.head) else { return Ok(()) };
        if source.in_force != Some(deletion) {
            return Ok(());
        }

        let place = place.clone();
        let direction = self.direction;
        let mut has_passed = false;
        for index in self.order.iter().filter(|index| **index != by) {
            let source = &mut self.sources[*index];
            let is_before = compare(direction, source.position(), Some(place.bytes())) == Ordering::Less;
            if is_before && source.stream.pass(&place, deletion, source.in_force)? {
                source.head = source.stream.next()?;
                has_passed = true;
            }
        }

        if has_passed {
            let sources = &self.sources;
            self.order.retain(|index| sources[*index].position().is_some());
            self.order.sort_by(|a, b| compare(direction, sources[*a].position(), sources[*b].position()));
        }
        Ok(())
    }

    /// Counts a row or change before `place` that yields nothing. Returns a step if the position is due to be reported.
    fn pass(&mut self, place: impl FnOnce(Direction) -> Bound) -> Option<Step<R>> {
        self.count_skipped(1).then(|| Step::Passed(place(self.direction)))
    }

    /// Counts skipped data, and returns whether the position is due to be reported.
    fn count_skipped(&mut self, weight: u64) -> bool {
        self.passed += weight;
        let is_to_be_said = self.passed >= self.passed_max;
        if is_to_be_said {
            self.passed = 0;
        }
        is_to_be_said
    }

    /// The number of sources at the lowest position.
    fn ties(&self) -> usize {
        let position = |index: usize| self.sources[index].position();
        let first = position(self.order[0]);
        1 + self.order[1..].iter().take_while(|index| position(**index) == first).count()
    }

    /// Merges `row` of the first source with the other sources' versions at the same position, and applies the
    /// deletions that cover it.
    fn merge_ties(&mut self, mut row: R, ties: usize) -> Result<Option<R>> {
        for &index in &self.order[1..ties] {
            match self.sources[index].take(self.direction)? {
                Some(Fragment::Row(_, other)) => row = row.merge(other)?,
                _ => return Err(out_of_order("a range tombstone bound has the position of a row")),
            }
        }
        match merge_deletions(self.deletion, self.in_force) {
            Some(deletion) => row.under(deletion),
            None => Ok(Some(row)),
        }
    }

    fn change_ties(&mut self, ties: usize) -> Result<()> {
        for &index in &self.order[1..ties] {
            let source = &mut self.sources[index];
            match source.take(self.direction)? {
                Some(Fragment::Change(_, deletion)) => source.in_force = deletion,
                _ => return Err(out_of_order("a row has the position of a range tombstone bound")),
            }
        }
        Ok(())
    }

    /// The winner among the sources' open range deletions, unless the partition's deletion covers it.
    fn strongest(&self) -> Option<Deletion> {
        let opened = self.order.iter().map(|index| self.sources[*index].in_force);
        let strongest = opened.fold(None, merge_deletions)?;
        self.deletion.is_none_or(|deletion| !deletion.covers(strongest.timestamp)).then_some(strongest)
    }

    /// Moves the first `moved` sources of `order` to their sorted positions, and removes those that are done with the
    /// partition.
    fn reinsert(&mut self, moved: usize) -> Result<()> {
        for at in (0..moved).rev() {
            let source = &self.sources[self.order[at]];
            let position = source.position();
            if position.is_none() {
                if source.in_force.is_some() {
                    return Err(out_of_order("a range tombstone is still open at the end of its partition"));
                }
                self.order.remove(at);
                continue;
            }

            let precedes =
                |other: &usize| compare(self.direction, self.sources[*other].position(), position) == Ordering::Less;
            let behind = &self.order[at + 1..];
            if behind.first().is_some_and(precedes) {
                let places = behind.partition_point(precedes);
                self.order[at..=at + places].rotate_left(1);
            }
        }
        Ok(())
    }
}

impl<R: Reconcile, S: Stream<R>> Stream<R> for Merge<R, S> {
    fn next(&mut self) -> Result<Option<Fragment<R>>> {
        loop {
            match self.step()? {
                Step::Fragment(fragment) => return Ok(Some(fragment)),
                Step::Passed(_) | Step::PassedPartition(_) => {}
                Step::End => return Ok(None),
            }
        }
    }

    /// The work of its sources, and the number of rows that it has taken from them.
    fn cost(&self) -> ReadCost {
        let mut cost = ReadCost { rows: self.rows, ..ReadCost::default() };
        for source in &self.sources {
            cost += source.stream.cost();
        }
        cost
    }
}

impl<R, S: Stream<R>> Source<R, S> {
    /// Returns the current fragment, after reading the next one and checking that the two are in order.
    fn take(&mut self, direction: Direction) -> Result<Option<Fragment<R>>> {
        let next = self.stream.next()?;
        let taken = mem::replace(&mut self.head, next);

        let position = self.position();
        let taken_position = taken.as_ref().and_then(position_of);
        if position.is_some()
            && taken_position.is_some()
            && compare(direction, taken_position, position) != Ordering::Less
        {
            return Err(out_of_order("rows and range tombstone bounds are not in ascending order"));
        }
        Ok(taken)
    }

    /// The position of its next fragment in the partition; `None` at the partition's end.
    fn position(&self) -> Option<&[u8]> {
        self.head.as_ref().and_then(position_of)
    }
}

fn position_of<R>(fragment: &Fragment<R>) -> Option<&[u8]> {
    match fragment {
        Fragment::Partition(_) => None,
        Fragment::Row(key, _) => Some(key.bytes()),
        Fragment::Change(bound, _) => Some(bound.bytes()),
    }
}

/// The bound just after a row, in the given direction.
fn beyond(key: &ClusteringKey, direction: Direction) -> Bound {
    match direction {
        Direction::Forward => key.after(),
        Direction::Reverse => key.before(),
    }
}

fn compare(direction: Direction, a: Option<&[u8]>, b: Option<&[u8]>) -> Ordering {
    match direction {
        Direction::Forward => a.cmp(&b),
        Direction::Reverse => b.cmp(&a),
    }
}

pub(super) fn merge_options<R: Reconcile>(a: Option<R>, b: Option<R>) -> Result<Option<R>> {
    match (a, b) {
        (Some(a), Some(b)) => a.merge(b).map(Some),
        (a, b) => Ok(a.or(b)),
    }
}

fn out_of_order(reason: &'static str) -> Error {
    Corrupt::new("fragment stream", reason).into()
}

#[cfg(test)]
mod tests;
