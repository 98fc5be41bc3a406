//! Evaluates the restrictions of clustering columns to rows or to ranges of rows.
//!
//! An inequality on a tuple compares values, whatever order the columns are stored in. Where ascending and descending
//! columns mix, its rows are not contiguous: each run of columns with the same order contributes one range.

use bytes::Bytes;
use smallvec::SmallVec;
use trefoil_cluster::requests::changes::ClusteringRange;
use trefoil_model::{Bound, KEY_MAX_BYTES, Order, Slice};

use super::Restrictions;
use super::restriction::{Condition, Limit, Restriction, Values, byte_len, check_key_bytes, combinations, memory};
use crate::Result;
use crate::term::Context;

/// Which rows of a partition a statement addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusteringShape {
    /// All: the table has clustering columns, and none is restricted.
    Unrestricted,
    /// Single rows: each clustering column, if there is any, is restricted by `=` or IN.
    Rows,
    /// Ranges of rows.
    Ranges,
}

/// The position before or after all rows with a prefix.
#[derive(Clone)]
struct Edge {
    bound: Bound,
    prefix: Values,
    is_after: bool,
}

/// The rows between two edges.
#[derive(Clone)]
struct Span {
    start: Edge,
    end: Edge,
}

impl Span {
    /// Accounts for the time that encoding the span took, which is long if it has decimals.
    fn count(&self, context: &Context<'_>) -> Result<()> {
        context.meter.count(Some(self.start.bound.bytes()))?;
        context.meter.count(Some(self.end.bound.bytes()))
    }
}

impl Restrictions {
    /// Which rows of a partition the statement addresses.
    pub fn clustering_shape(&self) -> ClusteringShape {
        let listed = self.clustering[..self.sliced].iter().filter(|restriction| restriction.lists_values());
        if listed.map(|restriction| restriction.columns.len()).sum::<usize>() == self.clustering_types.len() {
            ClusteringShape::Rows
        } else if self.clustering.is_empty() {
            ClusteringShape::Unrestricted
        } else {
            ClusteringShape::Ranges
        }
    }

    /// The clustering keys of [`ClusteringShape::Rows`], each once. One empty key if no column is restricted.
    pub fn clustering_keys(&self, context: &Context<'_>) -> Result<Vec<Vec<Bytes>>> {
        Ok(combinations(self.prefix().0, &self.table, context)?.into_iter().map(SmallVec::into_vec).collect())
    }

    /// The ranges of rows: ascending, disjoint and not empty.
    pub fn clustering_ranges(&self, context: &Context<'_>) -> Result<Vec<ClusteringRange>> {
        let range = |Span { start, end }| ClusteringRange {
            from: start.prefix.into_vec(),
            from_exclusive: start.is_after,
            to: end.prefix.into_vec(),
            to_exclusive: !end.is_after,
        };
        let prefixes = combinations(self.prefix().0, &self.table, context)?;
        Ok(self.spans(&prefixes, context)?.into_iter().map(range).collect())
    }

    /// The same ranges, encoded for a read.
    pub(crate) fn slices(&self, context: &Context<'_>) -> Result<SmallVec<Slice, 1>> {
        if self.sliced == 0 {
            return Ok(SmallVec::from([Slice::all()]));
        }

        let mut prefixes = combinations(self.prefix().0, &self.table, context)?;
        // No row of a table has a longer key. A row of a view may have one, so there it is refused below.
        prefixes.retain(|prefix| self.is_of_view || byte_len(prefix) <= KEY_MAX_BYTES);
        let spans = self.spans(&prefixes, context)?.into_iter();
        let slices: SmallVec<Slice, 1> =
            spans.map(|span| Slice { start: span.start.bound, end: span.end.bound }).collect();
        Ok(if slices.len() > 1 { Slice::joined(&slices).into() } else { slices })
    }

    /// The restrictions that list values of the first columns, and the inequality that follows them.
    fn prefix(&self) -> (&[Restriction], Option<&Restriction>) {
        match &self.clustering[..self.sliced] {
            [listed @ .., last] if !last.lists_values() => (listed, Some(last)),
            listed => (listed, None),
        }
    }

    fn spans(&self, prefixes: &[Values], context: &Context<'_>) -> Result<SmallVec<Span, 1>> {
        let (_, inequality) = self.prefix();
        let mut spans = SmallVec::<Span, 1>::new();
        if let Some(restriction @ Restriction { condition: Condition::Range { lower, upper }, .. }) = inequality {
            let evaluate = |limit: &Limit| {
                restriction.values(&limit.operand, &self.table, context).map(|values| (values, limit.inclusive))
            };
            let lower = lower.as_ref().map(evaluate).transpose()?;
            let upper = upper.as_ref().map(evaluate).transpose()?;
            let more_bytes = lower.iter().chain(&upper).map(|(values, _)| memory(values)).max().unwrap_or(0);
            // Each change of the order among the columns of the inequality adds ranges.
            let columns = &self.table.columns[restriction.columns.clone()];
            check_key_bytes(prefixes, more_bytes, columns.chunk_by(|left, right| left.kind == right.kind).count())?;

            for prefix in prefixes {
                let above = self.beyond(prefix, lower.as_ref(), Order::Ascending)?;
                let below = self.beyond(prefix, upper.as_ref(), Order::Descending)?;
                above.iter().chain(&below).try_for_each(|span| span.count(context))?;
                for below in below {
                    spans.extend(above.iter().filter_map(|above| intersection(above, &below)));
                }
            }
        } else {
            for prefix in prefixes {
                let span = self.around(prefix)?;
                span.count(context)?;
                spans.push(span);
            }
        }

        spans.sort_unstable_by(|left, right| left.start.bound.cmp(&right.start.bound));
        Ok(spans)
    }

    /// The rows with `prefix` whose next columns come after the values of `limit`, if values are sorted in `order`.
    fn beyond(&self, prefix: &[Bytes], limit: Option<&(Values, bool)>, order: Order) -> Result<Vec<Span>> {
        let Some((values, inclusive)) = limit else { return Ok(vec![self.around(prefix)?]) };
        let key: Values = prefix.iter().chain(values).cloned().collect();

        let mut spans = Vec::new();
        let mut from = prefix.len();
        for run in self.clustering_types[from..key.len()].chunk_by(|left, right| left.1 == right.1) {
            let to = from + run.len();
            let includes_equal = *inclusive && to == key.len();
            spans.push(match run[0].1 == order {
                true => Span { start: self.edge(&key[..to], !includes_equal)?, end: self.edge(&key[..from], true)? },
                false => Span { start: self.edge(&key[..from], false)?, end: self.edge(&key[..to], includes_equal)? },
            });
            from = to;
        }
        Ok(spans)
    }

    fn around(&self, prefix: &[Bytes]) -> Result<Span> {
        Ok(Span { start: self.edge(prefix, false)?, end: self.edge(prefix, true)? })
    }

    fn edge(&self, prefix: &[Bytes], is_after: bool) -> Result<Edge> {
        let encode = if is_after { Bound::after } else { Bound::before };
        Ok(Edge { bound: encode(prefix, &self.clustering_types)?, prefix: prefix.into(), is_after })
    }
}

fn intersection(left: &Span, right: &Span) -> Option<Span> {
    let start = if left.start.bound >= right.start.bound { &left.start } else { &right.start };
    let end = if left.end.bound <= right.end.bound { &left.end } else { &right.end };
    (start.bound < end.bound).then(|| Span { start: start.clone(), end: end.clone() })
}
