//! Finds the stretches of a vnode in which the sources of a rebuild differ, without a round trip for each.
//!
//! ```text
//!   the nearest source    hashes a stretch, and returns its end ─► the next stretch ─► ...
//!   all other sources       └─► hash the same stretch, many at a time ─► different ─► a span for equalize.rs
//! ```
//!
//! A stretch may cover many small tables. Its hashes leave out expired values and purgeable tombstones, so they do not
//! depend on compaction.

use std::collections::VecDeque;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, TableId};

use super::Local;
use super::batch::Ready;
use super::calls::Calls;
use super::error::{CopyError, Refusal};
use super::fill_source::purgeable_below;
use super::items::sum;
use super::message::{Chunk, Cut, Filter, Position, Question, Scope, Sums};
use super::source::Source;
use crate::repair::{COPIES_MAX, Obstacle};

/// The stretches that the other sources have yet to hash add up to at most this many bytes, and each counts for at
/// least [`STRETCH_BYTES_MIN`]. With 400 ms between regions, that allows 160 MiB/s.
const WINDOW_BYTES: u64 = 64 << 20;
const STRETCH_BYTES_MIN: u64 = 256 << 10;

/// The maximum number of tables in a stretch.
const TABLES_MAX: usize = 128;

/// The other sources may read this many times as much as the nearest, since they may have compacted less.
const SLACK: u64 = 8;

/// The maximum number of bytes that a receiver may ask a source to read for one answer.
const READ_BYTES_MAX: u64 = 64 << 20;

/// Data of one table in one vnode that differs between the sources. An absent side is open.
pub(super) struct Span {
    /// The vnode's position in the batch.
    pub(super) position: usize,
    pub(super) table: TableId,
    pub(super) from: Option<Cut>,
    pub(super) to: Option<Position>,
}

/// Where a stretch begins.
#[derive(Clone)]
struct Start {
    position: usize,
    /// The index of its first table.
    table: usize,
    from: Option<Cut>,
}

/// A stretch that sources are hashing.
struct Stretch {
    start: Start,
    tables: Vec<(TableId, Filter)>,
    /// The nearest source's answer, once the others are asked.
    nearest: Option<Sums>,
    awaited: Vec<(NodeId, u64)>,
}

/// The results of one call of `Sieve::collect`.
#[derive(Default)]
pub(super) struct Sifted {
    pub(super) spans: Vec<Span>,
    /// The positions of vnodes that cannot be compared, and why.
    pub(super) failures: Vec<(usize, CopyError)>,
}

/// The search in one batch.
pub(super) struct Sieve {
    tables: Vec<TableId>,
    stretch_bytes: u64,
    waiting: VecDeque<Start>,
    stretches: Vec<Stretch>,
}

impl Sieve {
    /// Searches `tables` in the vnodes at these `positions`.
    pub(super) fn new(tables: Vec<TableId>, positions: impl Iterator<Item = usize>, stretch_bytes: u64) -> Sieve {
        let starts = positions.filter(|_| !tables.is_empty()).map(|position| Start { position, table: 0, from: None });
        Sieve { waiting: starts.collect(), tables, stretch_bytes, stretches: Vec::new() }
    }

    /// The positions of the vnodes that are not finished, some of them more than once.
    pub(super) fn open(&self) -> impl Iterator<Item = usize> {
        self.waiting.iter().chain(self.stretches.iter().map(|stretch| &stretch.start)).map(|start| start.position)
    }

    /// Drops the remaining work of a vnode.
    pub(super) fn give_up(&mut self, position: usize, calls: &mut Calls) {
        self.waiting.retain(|start| start.position != position);
        for stretch in self.stretches.extract_if(.., |stretch| stretch.start.position == position) {
            calls.forget(&stretch.awaited);
        }
    }

    /// Uses the replies so far.
    pub(super) fn collect(&mut self, state: &ClusterState, calls: &mut Calls, vnodes: &[Ready]) -> Sifted {
        let answered: Vec<Stretch> = self.stretches.extract_if(.., |it| calls.have_ended(&it.awaited)).collect();
        let mut sifted = Sifted::default();
        for mut stretch in answered {
            let position = stretch.start.position;
            let outcome = stretch.answers(calls).map(|mut answers| match stretch.nearest.take() {
                Some(nearest) => sifted.spans.extend(stretch.differences(&nearest, &answers)),
                None => self.pass_on(stretch, answers.remove(0), (state, &vnodes[position]), calls),
            });
            sifted.failures.extend(outcome.err().map(|reason| (position, reason)));
        }
        sifted
    }

    /// Begins as many stretches as the window allows.
    pub(super) fn begin(&mut self, local: &Local<'_>, state: &ClusterState, calls: &mut Calls, vnodes: &[Ready]) {
        let passed_on = || self.stretches.iter().filter_map(|stretch| stretch.nearest.as_ref());
        let passed_bytes: u64 = passed_on().map(|sums| sums.bytes.clamp(STRETCH_BYTES_MIN, WINDOW_BYTES)).sum();
        let mut asked = self.stretches.len() - passed_on().count();

        while asked < COPIES_MAX
            && passed_bytes + asked as u64 * self.stretch_bytes.max(STRETCH_BYTES_MIN) < WINDOW_BYTES
            && let Some(start) = self.waiting.pop_front()
        {
            let ready = &vnodes[start.position];
            let filter = |table: &TableId| {
                let purgeable_us = purgeable_below(state, *table, ready.known_through);
                (*table, Filter { floor_us: i64::MIN, purgeable_us, now_s: local.wall.seconds() })
            };
            let tables = self.tables[start.table..].iter().take(TABLES_MAX).map(filter).collect();

            let mut stretch = Stretch { start, tables, nearest: None, awaited: Vec::new() };
            stretch.ask(&ready.sources[..1], (state, ready), calls, self.stretch_bytes);
            self.stretches.push(stretch);
            asked += 1;
        }
    }

    /// Asks the other sources for a stretch that the nearest one has hashed, and queues the one after it.
    fn pass_on(&mut self, mut stretch: Stretch, nearest: Sums, of: (&ClusterState, &Ready), calls: &mut Calls) {
        let table = stretch.start.table + nearest.sums.len() - usize::from(nearest.cut.is_some());
        if table < self.tables.len() {
            self.waiting.push_front(Start { position: stretch.start.position, table, from: nearest.cut.clone() });
        }

        stretch.tables.truncate(nearest.sums.len());
        stretch.nearest = Some(nearest);
        stretch.ask(&of.1.sources[1..], of, calls, self.stretch_bytes.saturating_mul(SLACK));
        if !stretch.awaited.is_empty() {
            self.stretches.push(stretch);
        }
    }
}

impl Stretch {
    fn ask(&mut self, sources: &[(NodeId, u64)], of: (&ClusterState, &Ready), calls: &mut Calls, limit_bytes: u64) {
        let (state, ready) = of;
        let from = self.start.from.as_ref().map(|cut| &cut.next);
        let to = self.nearest.as_ref().and_then(|sums| sums.cut.as_ref()).map(|cut| &cut.next);

        for (node, _) in sources {
            let tables = self.tables.iter().map(|(table, filter)| (ready.scope(state, *table, *node), *filter));
            let question =
                Question::Sum { tables: tables.collect(), from: from.cloned(), to: to.cloned(), limit_bytes };
            self.awaited.push((*node, calls.send(*node, question)));
        }
    }

    /// The validated answers of the sources that were asked last. An answer that makes no progress is refused, because
    /// it would never let the search end.
    fn answers(&mut self, calls: &mut Calls) -> Result<Vec<Sums>, CopyError> {
        let from = self.start.from.as_ref().map(|cut| &cut.next);
        let is_valid = |answer: &Sums| {
            let is_stuck = answer.sums.len() == 1 && answer.cut.as_ref().is_some_and(|cut| Some(&cut.next) <= from);
            let is_ordered = answer.cut.as_ref().is_none_or(|cut| cut.last < cut.next);
            (1..=self.tables.len()).contains(&answer.sums.len()) && is_ordered && !is_stuck
        };

        let replies: Vec<_> = self.awaited.iter().map(|(node, id)| (*node, calls.take::<Sums>(*id))).collect();
        let checked = replies.into_iter().map(|(node, reply)| match reply {
            Ok(answer) if is_valid(&answer) => Ok(answer),
            Ok(_) => Err(Obstacle::Page(node).into()),
            Err(cause) => Err(CopyError::ReadSums { node, cause }),
        });
        let answers = checked.collect();
        self.awaited.clear();
        answers
    }

    /// The tables for which some source has another hash, or has stopped early.
    fn differences(&self, nearest: &Sums, others: &[Sums]) -> Vec<Span> {
        let mut spans = Vec::new();
        for (at, (table, _)) in self.tables.iter().enumerate() {
            let agrees = |other: &Sums| {
                other.sums.get(at) == nearest.sums.get(at) && (other.cut.is_none() || at + 1 < other.sums.len())
            };
            if !others.iter().all(agrees) {
                let from = self.start.from.clone().filter(|_| at == 0);
                let to = nearest.cut.clone().filter(|_| at + 1 == self.tables.len()).map(|cut| cut.next);
                spans.push(Span { position: self.start.position, table: *table, from, to });
            }
        }
        spans
    }
}

impl Source<'_> {
    /// Answers [`Question::Sum`]. A table that no longer exists has the sum of an empty one.
    pub(super) fn sum(
        &self,
        tables: &[(Scope, Filter)],
        (mut from, to): (Option<Position>, Option<Position>),
        limit_bytes: u64,
    ) -> Result<Sums, Refusal> {
        let limit_bytes = limit_bytes.clamp(1, READ_BYTES_MAX);
        let mut answer = Sums::default();
        for (at, (scope, filter)) in tables.iter().enumerate().take(TABLES_MAX) {
            self.intact(scope.vnode, scope.placement, scope.incarnation)?;
            // Another source may lack the late commit of a conditional deletion, however old its timestamp is.
            let purgeable_us = filter
                .purgeable_us
                .filter(|_| !self.local.store.purge_rules().awaits_commits(self.keyspace, scope.table));
            let chunk = Chunk {
                scope: *scope,
                filter: Filter { purgeable_us, ..*filter },
                from: from.take(),
                to: to.clone().filter(|_| at + 1 == tables.len()),
                limit_bytes: limit_bytes - answer.bytes,
            };

            let summed = sum(self.local, &chunk);
            if (self.local.state)().schema().table(scope.table).is_none() {
                answer.sums.push(0);
                continue;
            }
            let (sum, cut, bytes) = summed?;
            // Check after the read, because the vnode may have been lost, or a suspension may have begun, during it.
            self.check(scope)?;

            answer.sums.push(sum);
            (answer.cut, answer.bytes) = (cut, answer.bytes + bytes);
            if answer.cut.is_some() || answer.bytes >= limit_bytes {
                break;
            }
        }
        Ok(answer)
    }
}
