//! The restrictions that select neither keys nor ranges, as the core's predicates. They are applied to rows after the
//! replicas' answers have been merged, even if replicas have applied them too.

use bytes::Bytes;
use trefoil_model::value;
use trefoil_storage::index::{self as stored, Analyzer, Like, Test};

use super::restriction::{Condition, Limit, Member, Restriction};
use super::{Restrictions, index};
use crate::term::Context;
use crate::{Error, Result};

/// A test of one column, with the values of one execution.
#[derive(Debug)]
pub(crate) struct Predicate {
    /// The column's index in the table.
    pub(crate) column: usize,
    pub(crate) test: stored::Predicate,
    /// Whether an index supports it.
    pub(crate) is_indexed: bool,
}

impl Restrictions {
    /// The indexes of the filtered columns.
    pub(crate) fn filtered_columns(&self) -> impl Iterator<Item = usize> {
        self.filters().flat_map(|restriction| restriction.columns.clone())
    }

    /// The tests that a row must pass.
    pub(crate) fn predicates(&self, context: &Context<'_>) -> Result<Vec<Predicate>> {
        let mut predicates = Vec::new();
        for restriction in self.filters() {
            self.add_predicates(restriction, context, &mut predicates)?;
        }
        Ok(predicates)
    }

    /// The indexed restrictions that select ranges of rows. They are not filters, but a scan can look them up.
    pub(crate) fn indexed_ranges(&self, context: &Context<'_>) -> Result<Vec<Predicate>> {
        let mut predicates = Vec::new();
        for restriction in &self.clustering[..self.sliced] {
            let is_by_column = !restriction.is_tuple || matches!(restriction.condition, Condition::Equal(_));
            if is_by_column && index::supports(&self.table, restriction) {
                self.add_predicates(restriction, context, &mut predicates)?;
            }
        }
        Ok(predicates)
    }

    fn filters(&self) -> impl Iterator<Item = &Restriction> {
        let partition = if self.names_keys { &[] } else { &self.partition[..] };
        partition.iter().chain(&self.clustering[self.sliced..]).chain(&self.regular)
    }

    fn add_predicates(&self, restriction: &Restriction, context: &Context<'_>, out: &mut Vec<Predicate>) -> Result<()> {
        let table = &*self.table;
        let column = restriction.columns.start;
        let predicate = |column: usize, test: Test| {
            let index = index::of(table, column, &restriction.condition, &test);
            let analyzer = index.map(Analyzer::of).unwrap_or_default();
            let test = stored::Predicate { column: table.columns[column].id, test, analyzer };
            Predicate { column, test, is_indexed: index.is_some() }
        };

        match &restriction.condition {
            Condition::Equal(operand) => {
                let values = restriction.columns.clone().zip(restriction.values(operand, table, context)?);
                out.extend(values.map(|(column, value)| predicate(column, Test::OneOf(vec![value]))));
            }
            Condition::In(_) | Condition::InList(..) if restriction.columns.len() == 1 => {
                let mut values: Vec<Bytes> = restriction.alternatives(table, context)?.into_iter().flatten().collect();
                values.sort_by(|left, right| value::compare_numerically(&table.columns[column].ty, left, right));
                out.push(predicate(column, Test::OneOf(values)));
            }
            Condition::Range { lower, upper } if !restriction.is_tuple => {
                let evaluate = |limit: &Option<Limit>| -> Result<Option<stored::Limit>> {
                    let Some(Limit { operand, inclusive }) = limit else { return Ok(None) };
                    let value = restriction.values(operand, table, context)?.pop();
                    Ok(value.map(|value| stored::Limit { value, inclusive: *inclusive }))
                };
                out.push(predicate(column, Test::Range { lower: evaluate(lower)?, upper: evaluate(upper)? }));
            }
            Condition::Contains(members) => {
                let value = |term| restriction.value(term, table, context);
                for member in members {
                    let test = match member {
                        Member::Value(element) => Test::Contains(value(element)?),
                        Member::Key(key) => Test::ContainsKey(value(key)?),
                        Member::Entry(key, element) => Test::Entry(value(key)?, value(element)?),
                    };
                    out.push(predicate(column, test));
                }
            }
            Condition::Like(pattern) => {
                let like = predicate(column, parse_pattern(restriction.value(pattern, table, context)?)?);
                if !like.is_indexed {
                    return Err(Error::invalid(format!(
                        "the index on {} does not support this pattern: a leading % needs the mode CONTAINS, and with \
                         a delimiter a prefix needs the mode PREFIX",
                        restriction.subject(table)
                    )));
                }
                out.push(like);
            }
            _ => {
                return Err(Error::invalid(format!(
                    "{}: IN and inequalities on a tuple cannot filter; restrict the preceding columns by = or IN",
                    restriction.subject(table)
                )));
            }
        }
        Ok(())
    }
}

/// Parses the pattern of LIKE. Only a `%` at either end is a wildcard.
fn parse_pattern(pattern: Bytes) -> Result<Test> {
    let (like, text) = match &pattern[..] {
        [] | [b'%'] | [b'%', b'%'] => return Err(Error::invalid("the pattern of LIKE cannot be empty")),
        [b'%', text @ .., b'%'] => (Like::Substring, text),
        [b'%', text @ ..] => (Like::Suffix, text),
        [text @ .., b'%'] => (Like::Prefix, text),
        text => (Like::Whole, text),
    };
    Ok(Test::Like(like, pattern.slice_ref(text)))
}
