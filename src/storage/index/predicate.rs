//! A test of one column.

use std::cmp::Ordering;

use bytes::Bytes;
use trefoil_model::value::{self, compare_numerically};
use trefoil_model::{ColumnId, Result, Type};

use super::{Analyzer, Similarity};

/// A test of one column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Predicate {
    /// The column, of any kind.
    pub column: ColumnId,
    /// The test. Its values are as the query gave them: see [`Analyzer::fold`].
    pub test: Test,
    /// The analyzer of the index that supports the test, or the default.
    pub analyzer: Analyzer,
}

/// The condition that a value must satisfy. All values are valid CQL bytes of the column's type, or of its elements'
/// types.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Test {
    /// It equals one of these values, which ascend by `value::compare_numerically`.
    OneOf(Vec<Bytes>),
    /// It lies between the limits.
    Range {
        /// The lower limit, if any.
        lower: Option<Limit>,
        /// The upper limit, if any.
        upper: Option<Limit>,
    },
    /// A list or set has this element, or a map has this value.
    Contains(Bytes),
    /// A map has this key.
    ContainsKey(Bytes),
    /// A map has this key, with this value.
    Entry(Bytes, Bytes),
    /// Text has this pattern, which is given without its `%`.
    Like(Like, Bytes),
    /// A vector scores above a threshold.
    Near(Near),
}

/// The test of a vector search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Near {
    pub(crate) similarity: Similarity,
    pub(crate) vector: Bytes,
    /// The bits of the float that a score must exceed.
    pub(crate) threshold_bits: u32,
    /// Set if only this many of the nearest rows that pass the whole filter are needed. It is not sent to replicas.
    pub count: Option<u32>,
}

/// One end of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limit {
    /// Where the range ends.
    pub value: Bytes,
    /// Whether the value itself is in the range.
    pub inclusive: bool,
}

/// Where LIKE looks for its pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Like {
    /// `'a%'`
    Prefix,
    /// `'%a'`
    Suffix,
    /// `'%a%'`
    Substring,
    /// `'a'`
    Whole,
}

impl Predicate {
    /// Whether a value of the column, whose type is `ty`, passes. A collection is given as one value. Null never passes.
    pub fn accepts(&self, ty: &Type, found: Option<&Bytes>) -> Result<bool> {
        found.map_or(Ok(false), |found| self.accepts_value(ty, found, || found.clone()))
    }

    /// Like `accepts`, for a value that is not null. Only tests that split the value call `to_owned`.
    #[inline]
    pub fn accepts_value(&self, ty: &Type, found: &[u8], to_owned: impl FnOnce() -> Bytes) -> Result<bool> {
        let is_within = |limit: &Option<Limit>, side| {
            limit.as_ref().is_none_or(|limit| limit.admits(compare_numerically(ty, found, &limit.value), side))
        };

        match &self.test {
            Test::OneOf(values) if self.analyzer.is_identity(ty) => {
                Ok(values.binary_search_by(|value| compare_numerically(ty, value, found)).is_ok())
            }
            Test::Range { lower, upper } if self.analyzer.is_identity(ty) => {
                Ok(is_within(lower, Ordering::Greater) && is_within(upper, Ordering::Less))
            }
            _ => self.accepts_pieces(ty, &to_owned()),
        }
    }

    fn accepts_pieces(&self, ty: &Type, found: &Bytes) -> Result<bool> {
        Ok(match &self.test {
            Test::OneOf(values) => values.iter().any(|value| self.equals(ty, found, value)),
            Test::Range { lower, upper } => self.analyzer.pieces(ty, found).iter().any(|piece| {
                self.is_within(ty, piece, lower.as_ref(), Ordering::Greater)
                    && self.is_within(ty, piece, upper.as_ref(), Ordering::Less)
            }),
            Test::Contains(element) => self.contains(ty, found, None, Some(element))?,
            Test::ContainsKey(key) => self.contains(ty, found, Some(key), None)?,
            Test::Entry(key, element) => self.contains(ty, found, Some(key), Some(element))?,
            Test::Like(like, pattern) => {
                let pattern = self.analyzer.fold(ty, pattern);
                self.analyzer.pieces(ty, found).iter().any(|piece| like.matches(piece, &pattern))
            }
            Test::Near(near) => near.admit(found).is_some(),
        })
    }

    /// Whether the test applies to a column of type `ty`, and all its values are valid.
    pub fn fits(&self, ty: &Type) -> bool {
        let is = |ty: &Type, bytes: &Bytes| value::validate(ty, bytes).is_ok();
        match (&self.test, ty) {
            (Test::OneOf(_) | Test::Range { .. }, _) | (Test::Like(..), Type::Text | Type::Ascii) => {
                self.values().into_iter().all(|bytes| is(ty, bytes))
            }
            (Test::Contains(wanted), Type::List { element, .. } | Type::Set { element, .. }) => is(element, wanted),
            (Test::Contains(wanted), Type::Map { value, .. }) => is(value, wanted),
            (Test::ContainsKey(wanted), Type::Map { key, .. }) => is(key, wanted),
            (Test::Entry(at, wanted), Type::Map { key, value, .. }) => is(key, at) && is(value, wanted),
            (Test::Near(near), _) => Similarity::applies_to(ty) && is(ty, &near.vector),
            _ => false,
        }
    }

    /// The size of its values.
    pub fn value_bytes(&self) -> usize {
        self.values().into_iter().map(|value| value.len() + 1).sum()
    }

    fn values(&self) -> Vec<&Bytes> {
        match &self.test {
            Test::OneOf(values) => values.iter().collect(),
            Test::Range { lower, upper } => lower.iter().chain(upper).map(|limit| &limit.value).collect(),
            Test::Contains(value) | Test::ContainsKey(value) | Test::Like(_, value) => vec![value],
            Test::Entry(key, value) => vec![key, value],
            Test::Near(near) => vec![&near.vector],
        }
    }

    fn equals(&self, ty: &Type, found: &Bytes, wanted: &Bytes) -> bool {
        let wanted = self.analyzer.fold(ty, wanted);
        self.analyzer.pieces(ty, found).iter().any(|piece| compare_numerically(ty, piece, &wanted).is_eq())
    }

    fn is_within(&self, ty: &Type, piece: &Bytes, limit: Option<&Limit>, side: Ordering) -> bool {
        limit.is_none_or(|it| it.admits(compare_numerically(ty, piece, &self.analyzer.fold(ty, &it.value)), side))
    }

    fn contains(&self, ty: &Type, found: &Bytes, key: Option<&Bytes>, element: Option<&Bytes>) -> Result<bool> {
        let parts = value::parts(ty, found)?;
        let is = |at: usize, wanted: Option<&Bytes>| {
            wanted.is_none_or(|wanted| match (ty.part(at), parts.get(at)) {
                (Some(ty), Some(Some(part))) => self.equals(ty, part, wanted),
                _ => false,
            })
        };

        // The parts of a map alternate between keys and values.
        let step = if matches!(ty, Type::Map { .. }) { 2 } else { 1 };
        Ok((0..parts.len()).step_by(step).any(|at| is(at, key) && is(at + step - 1, element)))
    }
}

impl Limit {
    /// Whether a value whose comparison with the limit gives `order` is in a range that lies on this `side` of it.
    fn admits(&self, order: Ordering, side: Ordering) -> bool {
        order == side || (order.is_eq() && self.inclusive)
    }
}

impl Near {
    /// The score of a vector that passes.
    pub fn admit(&self, found: &[u8]) -> Option<f32> {
        self.similarity.score(&self.vector, found).filter(|score| *score > f32::from_bits(self.threshold_bits))
    }
}

impl Like {
    /// Whether `text` has `pattern` at this place. Both have passed the analyzer.
    pub fn matches(self, text: &[u8], pattern: &[u8]) -> bool {
        match self {
            Like::Prefix => text.starts_with(pattern),
            Like::Suffix => text.ends_with(pattern),
            // Unlike a comparison at each offset, the search of `str` takes linear time.
            Like::Substring => String::from_utf8_lossy(text).contains(&*String::from_utf8_lossy(pattern)),
            Like::Whole => text == pattern,
        }
    }
}
