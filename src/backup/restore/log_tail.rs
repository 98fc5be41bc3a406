//! The tail of a node's archived commit log, from its backup part up to a point in time.
//!
//! ```text
//!   chunk headers, in batches ─► those that are contiguous and needed ─► mutation IDs per vnode · newest cluster state
//! ```
//!
//! An old backup is followed by thousands of chunks, each with mutation IDs for every vnode. Only the union of the IDs
//! is kept, and for each chunk only enough to find and read it. A *summarized* tail, which suffices for a plan, keeps only
//! its last chunks and none of the part's files, so its size does not depend on either. A *lean* tail is a
//! summarized one whose records can still be replayed.
//!
//! **Invariant:** the mutation IDs and states come from the retained chunks and no others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use trefoil_meta::events::removal::Removed;
use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::{CLOCKS_APART_US, Error, KeyspaceId, Result, Stamp, TableId};
use trefoil_storage::commitlog::Logged;
use trefoil_storage::received::ReceivedSets;

use super::forecast::LogSize;
use super::origins::Loads;
use super::replay::has_records_through;
use crate::objects::formats::log_summary::LogSummary;
use crate::objects::{
    ArchivedWrites, Chain, Holding, Incomplete, LogChunk, LogChunkHead, Manifest, Part, SAMPLE_CHUNKS, StateAt,
};

/// An object of the bucket whose contents cannot be decoded.
#[derive(Debug)]
pub struct Undecodable {
    /// The object's key.
    pub key: String,
    /// The cause.
    pub error: Error,
}

pub(super) fn decoded<T>(key: &str, outcome: Result<T>) -> Result<T, Undecodable> {
    outcome.map_err(|error| Undecodable { key: key.to_owned(), error })
}

/// A node has stopped acknowledging writes to a table this long after it recorded the table's removal, in microseconds.
/// It serves by the former metadata until that record is on its disk.
const AFTER_REMOVAL_US: i64 = 5_000_000;

/// The runs of chunks that a lean tail keeps. After that, its last run also spans chunks without records.
const LEAN_RUNS_MAX: usize = 4_096;

/// The point in time for which a log is read.
#[derive(Debug, Clone, Copy)]
pub struct Span {
    /// When the backup began.
    began_at: Stamp,
    /// The requested point in time.
    at: Stamp,
    /// The removal whose data is wanted.
    removed: Option<Removed>,
}

impl Span {
    /// For a restore from `manifest` to the time `at`.
    pub fn new(manifest: &Manifest, at: Stamp) -> Span {
        Span { began_at: manifest.began_at, at, removed: None }
    }

    /// For the final contents of what was `removed`, if anything. Later metadata is ignored, and a log that has passed
    /// the removal is complete for all times. No other table may be read from such logs.
    #[must_use]
    pub fn before(self, removed: Option<Removed>) -> Span {
        Span { removed, ..self }
    }
}

/// The archived log that follows a part.
pub struct LogTail {
    /// The part.
    pub part: Part,
    /// The headers of its chunks, without a gap; only the last few if the tail is summarized. Their mutation IDs and
    /// states have been taken out.
    pub chunks: Vec<LogChunkHead>,
    /// The mutation IDs in the part, and in the chunks that hold no record after the point in time.
    pub names: ReceivedSets,
    pub(super) states: States,
    /// The vnodes of which the part and these chunks are a copy.
    pub holding: Holding,
    /// Whether the chunks are complete up to the point in time.
    pub chain: Result<Chain, Incomplete>,
    /// The writes in all chunks that were read.
    pub writes: ArchivedWrites,
    /// The size of the chunks that were taken.
    pub(super) size: LogSize,
    /// Whether the node wrote [`LogSummary`]s at the time of the part.
    pub has_summaries: bool,
    is_summarized: bool,
    /// If it is lean: runs of chunk numbers that hold all records up to the time.
    pub(super) lean_runs: Option<Vec<RangeInclusive<u64>>>,
    /// The number of chunks that were taken.
    taken: usize,
    /// Their highest closed timestamp, and whether a chunk that reaches the part's position has it.
    highest_closed: Option<(Stamp, bool)>,
    /// The HLC timestamp of their latest record.
    pub(super) highest_record: Option<Stamp>,
    straddling: Vec<u64>,
    /// The number of the first chunk with a record or a state after the time.
    first_later: Option<u64>,
}

impl LogTail {
    /// A tail without chunks.
    pub fn new(part: Part) -> Result<LogTail, Undecodable> {
        let state = decoded(&part.key(), ClusterState::decode(part.state.clone()))?;
        Ok(LogTail {
            chunks: Vec::new(),
            names: part.received.clone(),
            states: States {
                undone: under_undo(&state).collect(),
                loads: Loads::of_part(part.node, &state),
                ..States::default()
            },
            holding: Holding::of(part.node, &state),
            chain: Err(Incomplete::NotClosed { node: part.node, reported: None }),
            writes: ArchivedWrites::default(),
            size: LogSize::default(),
            has_summaries: state.level() >= Level::FIVE,
            is_summarized: false,
            lean_runs: None,
            taken: 0,
            highest_closed: None,
            highest_record: None,
            straddling: Vec::new(),
            first_later: None,
            part,
        })
    }

    /// Drops everything that only loading needs, here and in later chunks. Every judgement stays the same.
    pub fn summarize(&mut self) {
        self.is_summarized = true;
        self.part.sections.token_bounds.clear();
        self.part.sections.index_files.clear();
        self.part.sections.sharing.suppliers.clear();
        (self.part.tables, self.part.files) = (Vec::new(), Vec::new());
        (self.part.received, self.part.state) = (ReceivedSets::new(), Bytes::new());
    }

    /// Summarizes it, but keeps which chunks have records, and which records the part's files hold.
    pub fn make_lean(&mut self) {
        let mut tables = std::mem::take(&mut self.part.tables);
        let received = std::mem::take(&mut self.part.received);
        self.summarize();

        for table in &mut tables {
            (table.label, table.columns) = (Default::default(), Vec::new());
        }
        (self.part.tables, self.part.received) = (tables, received);
        self.lean_runs = Some(Vec::new());
    }

    /// The latest time that the chunks are complete for, if they continue the part.
    pub fn closed(&self) -> Option<Stamp> {
        self.highest_closed.and_then(|(closed, reaches_part)| reaches_part.then_some(closed))
    }

    /// When the node applied the removal of the [`Span`], if these chunks record that.
    pub(super) fn removed_at(&self) -> Option<Stamp> {
        self.states.removed_at
    }

    /// An upper bound of the HLC timestamps of this node's acknowledged writes to the removed data. `None` unless the
    /// log is complete up to that bound.
    pub(super) fn final_stamp(&self) -> Option<Stamp> {
        let end = self.removed_at().map(|at| Stamp(at.0.saturating_add(AFTER_REMOVAL_US)));
        end.filter(|end| self.closed() >= Some(*end))
    }

    /// Whether later chunks may still complete the log up to the point in time.
    pub fn is_open(&self) -> bool {
        matches!(self.chain, Err(Incomplete::NotClosed { .. }))
    }

    /// The number of the chunk after the last one.
    pub fn next(&self) -> u64 {
        self.part.first_chunk.saturating_add(self.taken as u64)
    }

    /// The number of the first chunk that may have a record or a state after the time.
    pub fn first_later(&self) -> u64 {
        self.first_later.unwrap_or_else(|| self.next())
    }

    /// Adds the next chunks, as far as they are contiguous and needed. The verdict is that of [`Chain::of`] on all
    /// chunks.
    pub fn take(&mut self, heads: Vec<LogChunkHead>, span: Span) -> Result<(), Undecodable> {
        for head in heads {
            self.writes.add_chunk(&head);
            if self.is_open() {
                self.take_next(head, span)?;
            }
        }

        if self.is_summarized {
            let surplus = self.chunks.len().saturating_sub(SAMPLE_CHUNKS);
            self.chunks.drain(..surplus);
        }
        Ok(())
    }

    /// Whether all chunks of a summary would be taken, with all of their mutation IDs. It has only their union.
    pub fn can_take(&self, summary: &LogSummary, span: Span) -> bool {
        let chunks = summary.chunks();
        let is_near_removal =
            self.removed_at().is_some() || (span.removed.is_some() && chunks.iter().any(|chunk| chunk.has_states));
        let is_earlier = chunks.iter().all(|chunk| chunk.head.reported < span.at && !has_later(&chunk.head, span.at));

        self.is_open() && self.is_continued_by(summary.first()) && is_earlier && !is_near_removal
    }

    /// Has the effect of [`LogTail::take`] on the chunks of a summary that it [can take](LogTail::can_take).
    /// `with_states` has the headers of those that record cluster states, by number.
    pub fn take_summary(
        &mut self,
        summary: &LogSummary,
        mut with_states: BTreeMap<u64, LogChunkHead>,
        span: Span,
    ) -> Result<(), Undecodable> {
        for (slice, set) in summary.names().iter() {
            self.names.entry(*slice).or_default().union(set);
        }

        let mut heads = Vec::with_capacity(summary.chunks().len());
        for chunk in summary.chunks() {
            self.writes.add_keyspaces(&chunk.head, chunk.keyspaces.iter().copied());
            heads.push(with_states.remove(&chunk.head.number).unwrap_or_else(|| chunk.head.clone()));
        }
        self.take(heads, span)
    }

    fn is_continued_by(&self, head: &LogChunkHead) -> bool {
        let follows = self.chunks.last().map_or(head.from <= self.part.position, |last| last.to == head.from);
        follows && head.number == self.next()
    }

    fn take_next(&mut self, mut head: LogChunkHead, span: Span) -> Result<(), Undecodable> {
        let node = self.part.node;
        let position = self.part.position;
        if !self.is_continued_by(&head) {
            self.chain = Err(Incomplete::Gap { node, chunk: self.next() });
            return Ok(());
        }

        self.taken += 1;
        self.size = self.size.plus(LogSize::of(&head));
        self.highest_closed = self.highest_closed.max(Some((head.reported, head.to >= position)));
        self.chain = match head.reported >= span.at && head.to >= position {
            true => Ok(Chain { chunks: self.taken }),
            false => Err(Incomplete::NotClosed { node, reported: Some(head.reported) }),
        };

        if has_later(&head, span.at) || head.states.iter().any(|known| known.applied_at > span.at) {
            self.first_later.get_or_insert(head.number);
        }
        let names = std::mem::take(&mut head.names);
        if !has_later(&head, span.at) {
            for (slice, set) in names.iter() {
                self.names.entry(*slice).or_default().union(set);
            }
        } else if has_records_through(&head, span.at) {
            self.straddling.push(head.number);
        }

        for known in std::mem::take(&mut head.states) {
            self.states.take(&head, known, span, &mut self.holding)?;
        }
        if self.final_stamp().is_some() {
            (self.chain, self.highest_closed) = (Ok(Chain { chunks: self.taken }), Some((Stamp(i64::MAX), true)));
        }

        self.highest_record = self.highest_record.max(head.stamps.map(|(_, highest)| highest));
        if let Some(runs) = self.lean_runs.as_mut().filter(|_| has_records_through(&head, span.at)) {
            let is_full = runs.len() >= LEAN_RUNS_MAX;
            match runs.last_mut() {
                Some(run) if is_full || run.end().saturating_add(1) == head.number => *run = *run.start()..=head.number,
                _ => runs.push(head.number..=head.number),
            }
        }
        self.chunks.push(head);
        Ok(())
    }

    /// Drops the older of two finished tails' cluster states. Only the newest of all is used.
    pub fn drop_older_state(&mut self, other: &mut LogTail) {
        let rank =
            |tail: &LogTail| tail.states.newest.as_ref().map(|(state, _)| (state.epoch(), Reverse(tail.part.node)));
        if rank(&*self) < rank(&*other) {
            self.states.newest = None;
        } else {
            other.states.newest = None;
        }
    }

    /// The numbers of the chunks that hold records both up to the time and after it. Their headers do not say which
    /// mutation IDs count, so each must be passed to [`LogTail::add_names`].
    pub fn straddling(&self) -> Vec<u64> {
        self.straddling.clone()
    }

    /// Adds the mutation IDs of a chunk's records up to `at`.
    pub fn add_names(&mut self, chunk: &LogChunk, at: Stamp) -> Result<(), Undecodable> {
        let added = chunk.for_each(|Logged { record, .. }| {
            if let Some((slice, name)) = record.name(self.part.vnode_bits).filter(|_| record.stamp() <= at) {
                self.names.entry(slice).or_default().add(name);
            }
            Ok(())
        });
        decoded(&chunk.head.key(), added)
    }
}

/// Whether a chunk has a record with an HLC timestamp after `at`.
fn has_later(head: &LogChunkHead, at: Stamp) -> bool {
    head.stamps.is_some_and(|(_, highest)| highest > at)
}

/// The newest cluster state that a chunk records up to `at`, and before the removal if one is given.
pub fn newest_state(
    head: &LogChunkHead,
    at: Stamp,
    removed: Option<Removed>,
) -> Result<Option<ClusterState>, Undecodable> {
    let mut newest: Option<ClusterState> = None;
    for known in head.states.iter().filter(|known| known.applied_at <= at) {
        let state = decoded(&head.key(), ClusterState::decode(known.state.clone()))?;
        let is_before = removed.is_none_or(|removed| !removed.is_gone(&state));
        if is_before && newest.as_ref().is_none_or(|newest| state.epoch() > newest.epoch()) {
            newest = Some(state);
        }
    }
    Ok(newest)
}

/// A summary of the cluster states that one log records up to the point in time.
#[derive(Default)]
pub(super) struct States {
    /// The latest state, if there is one, and the number of the chunk that records it.
    pub newest: Option<(ClusterState, u64)>,
    /// Tables that were under restore in a state that was in force after the backup had begun.
    loading: BTreeSet<TableId>,
    /// The tables under restore in the most recent state. Only the next state shows how long that one was in force.
    last: BTreeSet<TableId>,
    /// Keyspaces with an unfinished undo in the part's state or a later one.
    pub undone: BTreeSet<KeyspaceId>,
    /// The loads in the part's state or a later one.
    pub loads: Loads,
    /// When the first state after the span's removal was applied.
    removed_at: Option<Stamp>,
}

impl States {
    /// Adds a recorded state. The first chunk after a part also records states from before it. A load that had ended
    /// when the backup began is in the part's files, and does not count as loading.
    fn take(
        &mut self,
        head: &LogChunkHead,
        known: StateAt,
        span: Span,
        holding: &mut Holding,
    ) -> Result<(), Undecodable> {
        if known.applied_at > span.at {
            return Ok(());
        }
        if known.applied_at.0.saturating_add(CLOCKS_APART_US) > span.began_at.0 {
            self.loading.append(&mut self.last);
        }

        let state = decoded(&head.key(), ClusterState::decode(known.state))?;
        if span.removed.is_some_and(|removed| removed.is_gone(&state)) {
            self.removed_at.get_or_insert(known.applied_at);
            return Ok(());
        }

        holding.observe(&state);
        self.undone.extend(under_undo(&state));
        self.loads.observe(&state);
        self.last = under_restore(&state);
        if self.newest.as_ref().is_none_or(|(newest, _)| state.epoch() > newest.epoch()) {
            self.newest = Some((state, head.number));
        }
        Ok(())
    }

    /// Tables that a restore was loading at some moment between the backup and the time.
    pub fn loading(&self) -> impl Iterator<Item = TableId> {
        self.loading.union(&self.last).copied()
    }
}

/// The keyspaces of the tables that an undo is loading in a state.
fn under_undo(state: &ClusterState) -> impl Iterator<Item = KeyspaceId> {
    let tables = state.loads().undos().flat_map(|(_, undo)| &undo.tables);
    tables.filter_map(move |table| Some(state.schema().table(*table)?.keyspace))
}

/// The tables that a restore is loading in a state.
pub(super) fn under_restore(state: &ClusterState) -> BTreeSet<TableId> {
    state.loading_tables()
}
