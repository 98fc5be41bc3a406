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

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use trefoil::backup::{ArchivedWrites, Chain, Holding, Incomplete, Manifest, Part, PieceHead, StateAt};
use trefoil::commitlog::Logged;
use trefoil::metadata::ClusterState;
use trefoil::model::{Stamp, TableId};
use trefoil::received::ReceivedSets;

use super::{AT_ONCE, Repository, decoded};
use crate::Result;

/// Pieces behind a part that are asked for before anybody knows which there are: a backup's own cut needs no more, so
/// that no keys are listed for it.
const NEXT_PIECES: u64 = 4;

/// How far the clocks of two nodes may be apart, in microseconds, and some more.
const CLOCKS_APART_US: i64 = 1_000_000;

/// What a log is read for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    /// When the backup was begun.
    began_at: Stamp,
    /// The time that is wanted.
    at: Stamp,
}

impl Span {
    pub(super) fn new(manifest: &Manifest, at: Stamp) -> Span {
        Span { began_at: manifest.began_at, at }
    }
}

/// The log behind a part.
pub(super) struct LogTail {
    pub(super) part: Part,
    /// Its pieces, without a gap. Their names and states are not in them any more.
    pub(super) pieces: Vec<PieceHead>,
    /// The names in the part, and in those pieces that hold nothing later than the time.
    pub(super) names: ReceivedSets,
    pub(super) states: States,
    /// The vnodes of which the part and these chunks are a copy.
    pub(super) holding: Holding,
    /// Whether the pieces close the time.
    pub(super) chain: Result<Chain, Incomplete>,
    /// The writes in all chunks that were read.
    pub(super) writes: ArchivedWrites,
}

impl LogTail {
    fn new(part: Part) -> Result<LogTail> {
        let holding = Holding::of(part.node, &decoded(&part.key(), ClusterState::decode(part.state.clone()))?);
        let (names, chain) = (part.received.clone(), Err(Incomplete::NotClosed { node: part.node, told: None }));
        let (states, writes) = (States::default(), ArchivedWrites::default());
        Ok(LogTail { part, pieces: Vec::new(), names, states, holding, chain, writes })
    }

    /// The latest time that the chunks are complete for, if they continue the part.
    pub(super) fn closed(&self) -> Option<Stamp> {
        let told = self.pieces.iter().map(|head| head.told).max()?;
        Chain::of(&self.part, &self.pieces, told).is_ok().then_some(told)
    }

    /// Whether later pieces may close the time.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.chain, Err(Incomplete::NotClosed { .. }))
    }

    /// The number of the piece behind the last one.
    pub(super) fn next(&self) -> u64 {
        self.part.first_piece.saturating_add(self.pieces.len() as u64)
    }

    /// Takes in the next pieces, as far as they follow and are needed.
    fn take(&mut self, heads: Vec<PieceHead>, span: Span) -> Result<()> {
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
    pub(super) newest: Option<ClusterState>,
    /// Tables that were under restore in a state that was in force after the backup had begun.
    loading: BTreeSet<TableId>,
    /// Those of the state that came last: until when that was in force the next one tells.
    last: BTreeSet<TableId>,
}

impl States {
    /// The first piece behind a part tells of states before it, too: what had come to its end when the backup was begun
    /// is in its files.
    fn take(&mut self, key: &str, known: StateAt, span: Span, holding: &mut Holding) -> Result<()> {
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
    pub(super) fn loading(&self) -> impl Iterator<Item = TableId> {
        self.loading.union(&self.last).copied()
    }
}

/// The tables that a restore is loading in a state.
pub(super) fn under_restore(state: &ClusterState) -> BTreeSet<TableId> {
    state.restores().values().flat_map(|restore| restore.tables.iter().copied()).collect()
}

impl Repository {
    /// The pieces behind a part, without a gap, up to the one that closes the time, if one does.
    pub(super) async fn log_tail(&self, part: Part, span: Span) -> Result<LogTail> {
        let mut tail = LogTail::new(part)?;
        let (node, first) = (tail.part.node, tail.part.first_piece);
        let next = first..first.saturating_add(NEXT_PIECES);
        let next = join_all(next.map(|number| self.head(node, number))).await;
        // What became of the others does not matter if these suffice, and shows below if they do not.
        tail.take(next.into_iter().map_while(Result::ok).collect(), span)?;
        if tail.is_open() {
            let numbers = self.pieces(node, tail.next()).await?;
            self.take_heads(&mut tail, numbers.into_iter(), span).await?;
        }
        Ok(tail)
    }

    /// The same pieces again as when `last` was the last of them, whatever has come since.
    pub(super) async fn log_tail_up_to(&self, part: Part, last: u64, span: Span) -> Result<LogTail> {
        let numbers = part.first_piece..=last;
        let mut tail = LogTail::new(part)?;
        self.take_heads(&mut tail, numbers, span).await?;
        Ok(tail)
    }

    /// Takes in pieces by their numbers, until the time is closed or some are missing.
    async fn take_heads(&self, tail: &mut LogTail, mut numbers: impl Iterator<Item = u64>, span: Span) -> Result<()> {
        let node = tail.part.node;
        while tail.is_open() {
            let some: Vec<u64> = numbers.by_ref().take(AT_ONCE).collect();
            if some.is_empty() {
                break;
            }
            let asked = some.into_iter().map(|number| self.head(node, number));
            let heads: Vec<PieceHead> = stream::iter(asked).buffered(AT_ONCE).try_collect().await?;
            tail.take(heads, span)?;
        }
        Ok(())
    }

    /// Adds the names of those pieces that hold something later too: only their records tell which are of the time.
    pub(super) async fn all_names(&self, tail: &mut LogTail, at: Stamp) -> Result<()> {
        let LogTail { part, pieces, names, .. } = tail;
        for head in pieces.iter().filter(|head| has_later(head, at)) {
            let piece = self.piece(head.node, head.number).await?;
            let add = piece.for_each(|Logged { record, .. }| {
                if let Some((slice, name)) = record.name(part.vnode_bits).filter(|_| record.stamp() <= at) {
                    names.entry(slice).or_default().add(name);
                }
                Ok(())
            });
            decoded(&head.key(), add)?;
        }
        Ok(())
    }
}
