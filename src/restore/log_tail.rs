//! The tail of a node's archived commit log, from its backup part up to a point in time.
//!
//! ```text
//!   chunk headers, in batches ─► those that are contiguous and needed ─► mutation IDs per vnode · newest cluster state
//! ```
//!
//! An old backup is followed by thousands of chunks, each with mutation IDs for every vnode. Only the union of the IDs
//! is kept, and for each chunk only enough to find and read it.
//!
//! **Invariant:** the mutation IDs and states come from the retained chunks and no others.

use std::collections::BTreeSet;

use crate::backup::{ArchivedWrites, Chain, Holding, Incomplete, Manifest, Part, Piece, PieceHead, StateAt};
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
    /// Its pieces, without a gap. Their names and states are not in them any more.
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
}

impl LogTail {
    /// A tail without chunks.
    pub fn new(part: Part) -> Result<LogTail, Undecodable> {
        let holding = Holding::of(part.node, &decoded(&part.key(), ClusterState::decode(part.state.clone()))?);
        let (names, chain) = (part.received.clone(), Err(Incomplete::NotClosed { node: part.node, told: None }));
        let (states, writes) = (States::default(), ArchivedWrites::default());
        Ok(LogTail { part, pieces: Vec::new(), names, states, holding, chain, writes })
    }

    /// The latest time that the chunks are complete for, if they continue the part.
    pub fn closed(&self) -> Option<Stamp> {
        let told = self.pieces.iter().map(|head| head.told).max()?;
        Chain::of(&self.part, &self.pieces, told).is_ok().then_some(told)
    }

    /// Whether later pieces may close the time.
    pub fn is_open(&self) -> bool {
        matches!(self.chain, Err(Incomplete::NotClosed { .. }))
    }

    /// The number of the piece behind the last one.
    pub fn next(&self) -> u64 {
        self.part.first_piece.saturating_add(self.pieces.len() as u64)
    }

    /// Takes in the next pieces, as far as they follow and are needed.
    pub fn take(&mut self, heads: Vec<PieceHead>, span: Span) -> Result<(), Undecodable> {
        let known = self.pieces.len();
        let mut told = Vec::with_capacity(heads.len());
        for mut head in heads {
            self.writes.add_chunk(&head);
            told.push((std::mem::take(&mut head.names), std::mem::take(&mut head.states)));
            self.pieces.push(head);
        }
        self.chain = Chain::of(&self.part, &self.pieces, span.at);
        let needed = match &self.chain {
            Ok(chain) => chain.pieces,
            Err(Incomplete::NotClosed { .. }) => self.pieces.len(),
            Err(_) => whole_prefix(&self.part, &self.pieces),
        };
        self.pieces.truncate(needed);
        for (head, (names, states)) in self.pieces.iter().skip(known).zip(told) {
            if !has_later(head, span.at) {
                names.iter().for_each(|(slice, set)| self.names.entry(*slice).or_default().union(set));
            }
            states.into_iter().try_for_each(|state| self.states.take(&head.key(), state, span, &mut self.holding))?;
        }
        Ok(())
    }

    /// The numbers of the chunks that also hold records after `at`. Their headers do not say which mutation IDs count,
    /// so each must be passed to [`LogTail::add_names`].
    pub fn straddling(&self, at: Stamp) -> Vec<u64> {
        self.pieces.iter().filter(|head| has_later(head, at)).map(|head| head.number).collect()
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

/// How many of these pieces follow the part and each other.
fn whole_prefix(part: &Part, heads: &[PieceHead]) -> usize {
    let (mut number, mut end) = (part.first_piece, None);
    let follow = heads.iter().take_while(|head| {
        let follows = head.number == number && end.map_or(head.from <= part.position, |end| end == head.from);
        (number, end) = (number.saturating_add(1), Some(head.to));
        follows
    });
    follow.count()
}

/// What one log tells of the cluster, up to the time.
#[derive(Default)]
pub(super) struct States {
    /// The latest state, if there is one.
    pub newest: Option<ClusterState>,
    /// Tables that were under restore in a state that was in force after the backup had begun.
    loading: BTreeSet<TableId>,
    /// Those of the state that came last: until when that was in force the next one tells.
    last: BTreeSet<TableId>,
}

impl States {
    /// The first piece behind a part tells of states before it, too: what had come to its end when the backup was begun
    /// is in its files.
    fn take(&mut self, key: &str, known: StateAt, span: Span, holding: &mut Holding) -> Result<(), Undecodable> {
        if known.applied_at > span.at {
            return Ok(());
        }
        if known.applied_at.0.saturating_add(CLOCKS_APART_US) > span.began_at.0 {
            self.loading.append(&mut self.last);
        }
        let state = decoded(key, ClusterState::decode(known.state))?;
        holding.observe(&state);
        self.last = under_restore(&state);
        if self.newest.as_ref().is_none_or(|newest| state.epoch() > newest.epoch()) {
            self.newest = Some(state);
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
