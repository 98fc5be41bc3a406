//! The terms that a read of a materialized view asks for, and a replica's answer.

use bytes::Bytes;
use trefoil_model::{Bound, Direction, PagePosition, RowPosition, Slice, Target, Token, wire_struct};

use super::view_keys::{TOKEN_BYTES, term_within, token_prefix};

/// Stretches of a view's terms, and the direction in which they are read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewRange {
    /// Ascending and disjoint. Each includes its start, but not its end.
    pub spans: Vec<(Bytes, Bytes)>,
    /// Whether the terms are read in descending order.
    pub is_reversed: bool,
}

/// The first terms of a range that any memtable or SSTable of a replica has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewTerms {
    /// In the direction of the read.
    pub terms: Vec<Bytes>,
    /// No term up to and including this one is missing. `None`: none of the range is.
    pub end: Option<Bytes>,
}

wire_struct!(ViewRange { spans, is_reversed });
wire_struct!(ViewTerms { terms, end });

impl ViewRange {
    /// The terms of some slices of a partition, or of all rows in a range of tokens. Only the former can be reversed.
    pub fn of(target: &Target, slices: &[Slice], direction: Direction) -> ViewRange {
        let (spans, is_reversed) = match target {
            Target::Partition(key) => {
                let at = |bound: &Bound| Bytes::from(term_within(key, bound.bytes()));
                (
                    slices.iter().map(|slice| (at(&slice.start), at(&slice.end))).collect(),
                    direction == Direction::Reverse,
                )
            }
            Target::Scan(range) => {
                let start = range.after.map_or(token_prefix(i64::MIN.into()).into(), after_token);
                (vec![(start, after_token(range.up_to.unwrap_or(Token(i64::MAX))))], false)
            }
        };
        ViewRange { spans, is_reversed }
    }

    /// Removes the terms of the partitions up to this token.
    pub fn skip_token(&mut self, token: Token) {
        self.skip(after_token(token));
    }

    /// Removes the terms before a position.
    pub fn skip_to(&mut self, position: &PagePosition) {
        let direction = if self.is_reversed { Direction::Reverse } else { Direction::Forward };
        let is_top = (position.row == RowPosition::End) != self.is_reversed;
        let bound = position.row.bound(direction).unwrap_or_else(if is_top { Bound::top } else { Bound::bottom });
        self.skip(term_within(&position.partition, bound.bytes()).into());
    }

    /// Removes a term, and those before it.
    pub fn skip_term(&mut self, term: &Bytes) {
        self.skip(if self.is_reversed { term.clone() } else { term.iter().copied().chain([0]).collect() });
    }

    fn skip(&mut self, cut: Bytes) {
        for (start, end) in &mut self.spans {
            if self.is_reversed && cut < *end {
                *end = cut.clone();
            } else if !self.is_reversed && cut > *start {
                *start = cut.clone();
            }
        }
        self.spans.retain(|(start, end)| start < end);
    }

    /// Whether `term` lies in one of the spans.
    pub fn contains(&self, term: &[u8]) -> bool {
        let next = self.spans.partition_point(|(_, end)| end[..] <= *term);
        self.spans.get(next).is_some_and(|(start, _)| start[..] <= *term)
    }

    /// Whether `left` is read before `right`.
    pub fn precedes(&self, left: &[u8], right: &[u8]) -> bool {
        if self.is_reversed { left > right } else { left < right }
    }

    /// The spans in the direction of the read.
    pub fn in_order(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let spans = (0..self.spans.len()).map(|at| if self.is_reversed { self.spans.len() - 1 - at } else { at });
        spans.map(|at| (&self.spans[at].0[..], &self.spans[at].1[..]))
    }

    /// The token with which all its terms start, if they share one.
    pub fn token(&self) -> Option<&[u8]> {
        let first = self.spans.first()?.0.get(..TOKEN_BYTES)?;
        let last = self.spans.last()?.1.get(..TOKEN_BYTES)?;
        (first == last).then_some(first)
    }
}

/// The position after all terms with this token.
fn after_token(token: Token) -> Bytes {
    token_prefix(i128::from(token.0) + 1).into()
}
