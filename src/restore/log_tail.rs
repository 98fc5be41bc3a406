//! The tail of a node's archived commit log, from its backup part up to a point in time.
//!
//! ```text
//!   chunk headers, in batches ─► those that are contiguous and needed ─► mutation IDs per vnode · newest cluster state
//! ```
//!
//! An old backup is followed by thousands of chunks, each with mutation IDs for every vnode. Only the union of the IDs
//! is kept, and for each chunk only enough to find and read it. A *summarized* tail, which suffices for a plan, keeps only
//! its last chunks and none of the part's files, so its size does not depend on either.
//!
//! **Invariant:** the mutation IDs and states come from the retained chunks and no others.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::replay::has_records_through;
use crate::backup::{
    ArchivedWrites, Chain, Holding, Incomplete, Manifest, Part, Piece, PieceHead, SAMPLE_CHUNKS, StateAt,
};
use crate::commitlog::Logged;
use crate::metadata::ClusterState;
use crate::model::{Stamp, TableId};
use crate::received::ReceivedSets;
use crate::{Error, Result};

/// An object of the bucket whose contents cannot be decoded.
#[derive(Debug)]
pub struct Undecodable {
    /// Its key.
    pub key: String,
    /// The cause.
    pub error: Error,
}

pub(super) fn decoded<T>(key: &str, outcome: Result<T>) -> Result<T, Undecodable> {
    outcome.map_err(|error| Undecodable { key: key.to_owned(), error })
}

/// How far the clocks of two nodes may be apart, in microseconds, and some more.
const CLOCKS_APART_US: i64 = 1_000_000;

/// What a log is read for.
#[derive(Debug, Clone, Copy)]
pub struct Span {
    /// When the backup was begun.
    began_at: Stamp,
    /// The time that is wanted.
    at: Stamp,
}

impl Span {
    /// For a restore from `manifest` to the time `at`.
    pub fn new(manifest: &Manifest, at: Stamp) -> Span {
        Span { began_at: manifest.began_at, at }
    }
}

/// The log behind a part.
pub struct LogTail {
    /// The part.
    pub part: Part,
    /// Its pieces, without a gap; if it is summarized, the last few. Their names and states are not in them any more.
    pub pieces: Vec<PieceHead>,
    /// The names in the part, and in those pieces that hold nothing later than the time.
    pub names: ReceivedSets,
    pub(super) states: States,
    /// The vnodes of which the part and these chunks are a copy.
    pub holding: Holding,
    /// Whether the pieces close the time.
    pub chain: Result<Chain, Incomplete>,
    /// The writes in all chunks that were read.
    pub writes: ArchivedWrites,
    is_summarized: bool,
    /// The number of chunks that were taken.
    taken: usize,
    /// Their highest closed timestamp, and whether a chunk that reaches the part's position has it.
    highest_closed: Option<(Stamp, bool)>,
    straddling: Vec<u64>,
}

impl LogTail {
    /// A tail without chunks.
    pub fn new(part: Part) -> Result<LogTail, Undecodable> {
        Ok(LogTail {
            pieces: Vec::new(),
            names: part.received.clone(),
            states: States::default(),
            holding: Holding::of(part.node, &decoded(&part.key(), ClusterState::decode(part.state.clone()))?),
            chain: Err(Incomplete::NotClosed { node: part.node, told: None }),
            writes: ArchivedWrites::default(),
            is_summarized: false,
            taken: 0,
            highest_closed: None,
            straddling: Vec::new(),
            part,
        })
    }

    /// Drops all that only loading needs, now and from later chunks. Every judgement stays the same.
    pub fn summarize(&mut self) {
        self.is_summarized = true;
        (self.part.tables, self.part.files) = (Vec::new(), Vec::new());
        (self.part.received, self.part.state) = (ReceivedSets::new(), Bytes::new());
    }

    /// The latest time that the chunks are complete for, if they continue the part.
    pub fn closed(&self) -> Option<Stamp> {
        self.highest_closed.and_then(|(closed, reaches_part)| reaches_part.then_some(closed))
    }

    /// Whether later pieces may close the time.
    pub fn is_open(&self) -> bool {
        matches!(self.chain, Err(Incomplete::NotClosed { .. }))
    }

    /// The number of the piece behind the last one.
    pub fn next(&self) -> u64 {
        self.part.first_piece.saturating_add(self.taken as u64)
    }

    /// Takes in the next pieces, as far as they follow and are needed. The verdict is that of [`Chain::of`] on all.
    pub fn take(&mut self, heads: Vec<PieceHead>, span: Span) -> Result<(), Undecodable> {
        for head in heads {
            self.writes.add_chunk(&head);
            if self.is_open() {
                self.take_next(head, span)?;
            }
        }
        if self.is_summarized {
            let surplus = self.pieces.len().saturating_sub(SAMPLE_CHUNKS);
            self.pieces.drain(..surplus);
        }
        Ok(())
    }

    fn take_next(&mut self, mut head: PieceHead, span: Span) -> Result<(), Undecodable> {
        let (node, position) = (self.part.node, self.part.position);
        let follows = self.pieces.last().map_or(head.from <= position, |last| last.to == head.from);
        if head.number != self.next() || !follows {
            self.chain = Err(Incomplete::Gap { node, piece: self.next() });
            return Ok(());
        }
        self.taken += 1;
        self.highest_closed = self.highest_closed.max(Some((head.told, head.to >= position)));
        self.chain = match head.told >= span.at && head.to >= position {
            true => Ok(Chain { pieces: self.taken }),
            false => Err(Incomplete::NotClosed { node, told: Some(head.told) }),
        };
        let names = std::mem::take(&mut head.names);
        if !has_later(&head, span.at) {
            names.iter().for_each(|(slice, set)| self.names.entry(*slice).or_default().union(set));
        } else if has_records_through(&head, span.at) {
            self.straddling.push(head.number);
        }
        for known in std::mem::take(&mut head.states) {
            self.states.take(&head, known, span, &mut self.holding)?;
        }
        self.pieces.push(head);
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
    pub fn add_names(&mut self, piece: &Piece, at: Stamp) -> Result<(), Undecodable> {
        let added = piece.for_each(|Logged { record, .. }| {
            if let Some((slice, name)) = record.name(self.part.vnode_bits).filter(|_| record.stamp() <= at) {
                self.names.entry(slice).or_default().add(name);
            }
            Ok(())
        });
        decoded(&piece.head.key(), added)
    }
}

/// Whether a piece holds something that is stamped later.
fn has_later(head: &PieceHead, at: Stamp) -> bool {
    head.stamps.is_some_and(|(_, highest)| highest > at)
}

/// The newest cluster state that a chunk records up to `at`.
pub fn newest_state(head: &PieceHead, at: Stamp) -> Result<Option<ClusterState>, Undecodable> {
    let mut newest: Option<ClusterState> = None;
    for known in head.states.iter().filter(|known| known.applied_at <= at) {
        let state = decoded(&head.key(), ClusterState::decode(known.state.clone()))?;
        if newest.as_ref().is_none_or(|newest| state.epoch() > newest.epoch()) {
            newest = Some(state);
        }
    }
    Ok(newest)
}

/// What one log tells of the cluster, up to the time.
#[derive(Default)]
pub(super) struct States {
    /// The latest state, if there is one, and the number of the chunk that records it.
    pub newest: Option<(ClusterState, u64)>,
    /// Tables that were under restore in a state that was in force after the backup had begun.
    loading: BTreeSet<TableId>,
    /// Those of the state that came last: until when that was in force the next one tells.
    last: BTreeSet<TableId>,
}

impl States {
    /// The first piece behind a part tells of states before it, too: what had come to its end when the backup was begun
    /// is in its files.
    fn take(&mut self, head: &PieceHead, known: StateAt, span: Span, holding: &mut Holding) -> Result<(), Undecodable> {
        if known.applied_at > span.at {
            return Ok(());
        }
        if known.applied_at.0.saturating_add(CLOCKS_APART_US) > span.began_at.0 {
            self.loading.append(&mut self.last);
        }
        let state = decoded(&head.key(), ClusterState::decode(known.state))?;
        holding.observe(&state);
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

/// The tables that a restore is loading in a state.
pub(super) fn under_restore(state: &ClusterState) -> BTreeSet<TableId> {
    state.restores().values().flat_map(|restore| restore.tables.iter().copied()).collect()
}
