//! Tests the entries that the sources offer, and keeps the first candidates and the horizon.

use std::collections::BTreeSet;
use std::iter::successors;

use bytes::Bytes;
use trefoil_model::{
    Bound, ClusteringKey, Direction, Error, PageEnd, PagePosition, ReadCost, Result, RowPosition, Slice, Target, Token,
    Vnode,
};

use crate::index::{
    Candidate, ColumnReader, HEADER, Key, KeyRef, NominateCommand, Nominations, Rank, Ranked, ShortlistBuilder, Test,
    WHOLE,
};
use crate::sstable::Access;

/// The maximum total size of the keys in an answer, in bytes.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// How a source continues after an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Next,
    /// Nothing before this token is wanted.
    Seek(Token),
    /// Nothing after the entry is wanted.
    Stop,
}

/// The state of one nomination: the wanted range, the candidates so far, and the horizon.
pub(super) struct Collector<'a> {
    command: &'a NominateCommand,
    pub(super) column: &'a ColumnReader,
    /// Not empty, ascending and disjoint.
    pub(super) slices: &'a [Slice],
    pub(super) access: Access,
    /// The first and the last token that may be wanted.
    pub(super) tokens: (Token, Token),
    /// Only entries after this are wanted. Its `row` is never a clustering key.
    pub(super) after: Option<Key>,
    /// The end of the last slice, if only one partition is wanted.
    pub(super) last: Option<Key>,
    horizon: Option<Key>,
    found: BTreeSet<Key>,
    found_bytes: usize,
    /// A vector search keeps its candidates here instead.
    shortlist: Option<&'a mut ShortlistBuilder>,
    /// The answer ends after this many candidates. It may be lowered at any time.
    pub(super) keys_max: usize,
    /// The number of entries and terms that were tested in the current source.
    pub(super) work: u64,
    pub(super) cost: ReadCost,
}

impl<'a> Collector<'a> {
    /// `None` if the command asks for nothing.
    pub(super) fn new(
        command: &'a NominateCommand,
        column: &'a ColumnReader,
        slices: &'a [Slice],
        shortlist: Option<&'a mut ShortlistBuilder>,
        access: Access,
    ) -> Result<Option<Collector<'a>>> {
        let Some((first_slice, last_slice)) = slices.first().zip(slices.last()) else { return Ok(None) };

        let mut after = command.after.as_ref().map(key_of);
        let mut last = None;
        let (first_token, last_token) = match &command.target {
            Target::Partition(key) => {
                if command.after.as_ref().is_some_and(|after| after.partition != *key) {
                    return Err(Error::invalid("page position", "not in the partition being read"));
                }
                let start = if column.is_per_partition() { HEADER } else { &first_slice.start.bytes()[..] };
                after = after.max(Some(KeyRef::new(key, start).to_key()));
                last = Some(column.position(KeyRef::new(key, last_slice.end.bytes())).to_key());
                (Some(key.token()), key.token())
            }
            Target::Scan(range) => {
                let first = range.after.map_or(Some(i64::MIN), |after| after.0.checked_add(1));
                (first.map(Token), range.up_to.unwrap_or(Token(i64::MAX)))
            }
        };

        let Some(first_token) = first_token else { return Ok(None) };
        let tokens = (after.as_ref().map_or(first_token, |after| after.view().token.max(first_token)), last_token);
        let collector = Collector {
            command,
            column,
            slices,
            access,
            tokens,
            after,
            last,
            horizon: None,
            found: BTreeSet::new(),
            found_bytes: 0,
            shortlist,
            keys_max: command.limit_keys as usize,
            work: 0,
            cost: ReadCost::default(),
        };
        Ok(collector.next_token(tokens.0).is_some().then_some(collector))
    }

    /// The vnodes of which anything is wanted, ascending.
    pub(super) fn vnodes(&self) -> impl Iterator<Item = Vnode> {
        let set = &self.command.vnodes;
        let bits = self.command.vnode_bits;
        let first = bits.vnode(self.tokens.0);
        let last = bits.vnode(self.tokens.1);
        successors(set.first_from(first), move |vnode| set.first_from(Vnode(vnode.0 + 1)))
            .take_while(move |vnode| *vnode <= last)
    }

    /// The first wanted token from this one on.
    pub(super) fn next_token(&self, token: Token) -> Option<Token> {
        let token = token.max(self.tokens.0);
        let bits = self.command.vnode_bits;
        let vnode = self.command.vnodes.first_from(bits.vnode(token)).filter(|vnode| vnode.0 < bits.count())?;
        let token = bits.range(vnode).after.map_or(token, |before| token.max(Token(before.0 + 1)));
        (token <= self.tokens.1).then_some(token)
    }

    /// Whether any entry with this token may be wanted.
    pub(super) fn wants_token(&self, token: Token) -> bool {
        token >= self.tokens.0 && self.command.covers(token) && !self.is_past(KeyRef::before(token))
    }

    /// Whether a vector of this rank could change the shortlist.
    pub(super) fn admits(&self, rank: Rank) -> bool {
        self.shortlist.as_ref().is_some_and(|shortlist| shortlist.admits(rank))
    }

    /// Whether a position is after everything that is still wanted.
    pub(super) fn is_past(&self, at: KeyRef<'_>) -> bool {
        self.horizon.as_ref().or(self.last.as_ref()).is_some_and(|end| at > end.view())
    }

    /// Returns `None` if the entry at this position is wanted, and otherwise how the source should continue.
    pub(super) fn refuse(&self, at: KeyRef<'_>) -> Option<Step> {
        if self.is_past(at) {
            return Some(Step::Stop);
        }
        if self.after.as_ref().is_some_and(|after| at <= after.view()) {
            return Some(Step::Next);
        }
        match self.next_token(at.token) {
            Some(token) if token == at.token => None,
            Some(token) => Some(Step::Seek(token)),
            None => Some(Step::Stop),
        }
    }

    /// Tests an entry, with its row or static row. For a column of the partition, only headers may be offered.
    ///
    /// A source offers its entries in order, and omits none that matches.
    pub(super) fn visit(&mut self, at: KeyRef<'_>, row: Option<&[u8]>) -> Result<Step> {
        let at = self.column.position(at);
        if let Some(step) = self.refuse(at) {
            return Ok(step);
        }

        self.test(at, row)?;
        if self.is_exhausted() {
            self.end_at(at.to_key());
            return Ok(Step::Stop);
        }
        Ok(Step::Next)
    }

    /// Tests a wanted entry. Unlike [`Collector::visit`], it takes the entries of a vector search in any order.
    pub(super) fn test(&mut self, at: KeyRef<'_>, row: Option<&[u8]>) -> Result<()> {
        self.work += 1;
        self.cost.rows += u64::from(row.is_some());
        if !self.is_in_slices(at) {
            return Ok(());
        }

        let NominateCommand { predicate, now_s, .. } = self.command;
        if let (Some(shortlist), Test::Near(near)) = (&mut self.shortlist, &predicate.test) {
            let score = self.column.value(at, row, *now_s)?.and_then(|vector| near.admit(&vector));
            if let Some(rank) = score.map(Rank::of).filter(|rank| shortlist.admits(*rank)) {
                shortlist.offer(Ranked { rank, key: Candidate { partition: at.partition_key(), row: row_of(at)? } });
            }
        } else if self.column.matches(predicate, at, row, *now_s)? {
            self.add(at);
        }
        Ok(())
    }

    /// The work that one source may take.
    pub(super) fn work_max(&self) -> u64 {
        u64::from(self.command.limit_work.max(1))
    }

    /// Whether the current source has used up its work, and so stops at its next wanted entry.
    pub(super) fn is_exhausted(&self) -> bool {
        self.work >= self.work_max()
    }

    /// Moves the horizon back to a wanted position.
    pub(super) fn end_at(&mut self, end: Key) {
        if !self.is_past(end.view()) {
            while self.found.last().is_some_and(|last| *last > end) {
                self.drop_last();
            }
            self.horizon = Some(end);
        }
    }

    pub(super) fn finish(self) -> Result<(Nominations, ReadCost)> {
        let mut candidates = Vec::with_capacity(self.found.len());
        for key in self.found.iter().map(Key::view) {
            candidates.push(Candidate { partition: key.partition_key(), row: row_of(key)? });
        }

        let end = match &self.horizon {
            Some(horizon) => PageEnd::At(position_of(horizon.view())?),
            None => PageEnd::Complete,
        };
        Ok((Nominations { candidates, end }, self.cost))
    }

    fn is_in_slices(&self, at: KeyRef<'_>) -> bool {
        let next = self.slices.partition_point(|slice| slice.end.bytes()[..] < *at.row);
        at.row == WHOLE || self.slices.get(next).is_some_and(|slice| slice.start.bytes()[..] < *at.row)
    }

    fn add(&mut self, at: KeyRef<'_>) {
        if self.found.insert(at.to_key()) {
            self.found_bytes += at.bytes();
        }
        while self.found.len() > 1 && (self.found.len() > self.keys_max || self.found_bytes > ANSWER_BYTES_MAX) {
            self.drop_last();
            self.horizon = self.found.last().cloned();
        }
    }

    fn drop_last(&mut self) {
        self.found_bytes -= self.found.pop_last().map_or(0, |key| key.view().bytes());
    }
}

/// The clustering key of a candidate; `None` for a whole partition.
pub(super) fn row_of(key: KeyRef<'_>) -> Result<Option<ClusteringKey>> {
    (key.row != WHOLE).then(|| ClusteringKey::from_bytes(Bytes::copy_from_slice(key.row))).transpose()
}

fn key_of(position: &PagePosition) -> Key {
    let bound = position.row.bound(Direction::Forward);
    let row = match (&bound, &position.row) {
        (Some(bound), _) => &bound.bytes()[..],
        (None, RowPosition::Header) => HEADER,
        (None, _) => WHOLE,
    };
    KeyRef::new(&position.partition, row).to_key()
}

fn position_of(key: KeyRef<'_>) -> Result<PagePosition> {
    let bytes = Bytes::copy_from_slice(key.row);
    let row = if key.row == HEADER {
        RowPosition::Header
    } else if key.row == WHOLE {
        RowPosition::End
    } else if ClusteringKey::check(key.row).is_ok() {
        RowPosition::After(ClusteringKey::from_bytes(bytes)?)
    } else {
        RowPosition::At(Bound::from_bytes(bytes)?)
    };
    Ok(PagePosition { partition: key.partition_key(), row })
}
