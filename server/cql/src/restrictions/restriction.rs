//! The restriction of one column, of a tuple of clustering columns, or of the token.

use std::ops::Range;

use std::cmp::Ordering;

use bytes::Bytes;
use smallvec::SmallVec;
use trefoil_model::decimal::normal_form;
use trefoil_model::{Column, ColumnKind, Table, Type, value};

use super::{IN_BYTES_MAX, IN_KEYS_MAX, IN_VALUES_MAX};
use crate::execution::BoundValue;
use crate::term::{Context, Term};
use crate::{Error, Result};

/// One value for each of some consecutive columns.
pub(super) type Values = SmallVec<Bytes, 2>;

/// All relations on the same columns.
#[derive(Debug)]
pub(super) struct Restriction {
    /// Indexes into the table's columns. Empty for the token.
    pub(super) columns: Range<usize>,
    /// Whether it was written with a tuple of columns.
    pub(super) is_tuple: bool,
    /// Whether it was written as IN with a list, even of one value.
    pub(super) is_in: bool,
    pub(super) condition: Condition,
}

#[derive(Debug)]
pub(super) enum Condition {
    Equal(Operand),
    In(Vec<Operand>),
    /// `IN ?`, with the type of the list.
    InList(Term, Type),
    Range {
        lower: Option<Limit>,
        upper: Option<Limit>,
    },
    Contains(Vec<Member<Term>>),
    /// The pattern, with its `%`.
    Like(Term),
}

/// The right side of a relation.
#[derive(Debug)]
pub(super) enum Operand {
    /// One term for each column.
    Terms(Vec<Term>),
    /// One bind marker for a tuple of columns, with the tuple's type.
    Tuple(Term, Type),
}

/// One end of a range.
#[derive(Debug)]
pub(super) struct Limit {
    pub(super) operand: Operand,
    pub(super) inclusive: bool,
}

/// An element, key or entry that a collection must contain.
#[derive(Debug)]
pub(super) enum Member<T> {
    Value(T),
    Key(T),
    Entry(T, T),
}

impl Restriction {
    pub(super) fn is_token(&self) -> bool {
        self.columns.is_empty()
    }

    pub(super) fn is_equality(&self) -> bool {
        matches!(self.condition, Condition::Equal(_))
    }

    /// Whether it is `=` or IN.
    pub(super) fn lists_values(&self) -> bool {
        matches!(self.condition, Condition::Equal(_) | Condition::In(_) | Condition::InList(..))
    }

    /// Describes the restricted columns, for messages.
    pub(super) fn subject(&self, table: &Table) -> String {
        let names: Vec<&str> = table.columns[self.columns.clone()].iter().map(|column| column.name.as_str()).collect();
        match names[..] {
            [] => "the token".to_owned(),
            [name] => format!("column {name}"),
            _ => format!("columns ({})", names.join(", ")),
        }
    }

    /// Adds a relation that shares a column with this restriction.
    pub(super) fn merge(&mut self, other: Restriction, table: &Table) -> Result<()> {
        let same_start = self.columns.start == other.columns.start;
        let conflict = match (&mut self.condition, other.condition) {
            (Condition::Contains(members), Condition::Contains(more)) => {
                members.extend(more);
                return Ok(());
            }
            (Condition::Range { .. }, Condition::Range { .. }) if !same_start => {
                "two inequalities that start with different columns"
            }
            (Condition::Range { lower: Some(_), .. }, Condition::Range { lower: Some(_), .. }) => "two lower bounds",
            (Condition::Range { upper: Some(_), .. }, Condition::Range { upper: Some(_), .. }) => "two upper bounds",
            (Condition::Range { lower, upper }, Condition::Range { lower: new_lower, upper: new_upper }) => {
                (*lower, *upper) = (lower.take().or(new_lower), upper.take().or(new_upper));
                self.columns.end = self.columns.end.max(other.columns.end);
                self.is_tuple |= other.is_tuple;
                return Ok(());
            }
            (Condition::Like(_), _) | (_, Condition::Like(_)) => "both LIKE and another relation",
            (Condition::Contains(_), _) | (_, Condition::Contains(_)) => "both CONTAINS and a comparison",
            _ => "more than one relation if one of them is = or IN",
        };
        Err(Error::invalid(format!("{} cannot be restricted by {conflict}", self.subject(table))))
    }

    /// The value of one of its terms, which must be neither null nor unset.
    pub(super) fn value(&self, term: &Term, table: &Table, context: &Context<'_>) -> Result<Bytes> {
        match term.evaluate(context)? {
            BoundValue::Bytes(bytes) => Ok(bytes),
            BoundValue::Null => Err(self.missing("null", table)),
            BoundValue::Unset => Err(self.missing("unset", table)),
        }
    }

    /// The values of one of its operands.
    pub(super) fn values(&self, operand: &Operand, table: &Table, context: &Context<'_>) -> Result<Values> {
        match operand {
            Operand::Terms(terms) => terms.iter().map(|term| self.value(term, table, context)).collect(),
            Operand::Tuple(term, ty) => self.parts(ty, &self.value(term, table, context)?, table),
        }
    }

    /// The values that `=` or IN allows, as written. None for other conditions.
    pub(super) fn alternatives(&self, table: &Table, context: &Context<'_>) -> Result<Vec<Values>> {
        match &self.condition {
            Condition::Equal(operand) => Ok(vec![self.values(operand, table, context)?]),
            Condition::In(operands) => operands.iter().map(|operand| self.values(operand, table, context)).collect(),
            Condition::InList(term, list) => {
                let bytes = self.value(term, table, context)?;
                // A list starts with its number of elements.
                check_in_values(bytes.first_chunk().map_or(0, |count| u32::from_be_bytes(*count) as usize))?;
                let elements = self.parts(list, &bytes, table)?.into_iter();
                match list.part(0).filter(|_| self.is_tuple) {
                    Some(tuple) => elements.map(|element| self.parts(tuple, &element, table)).collect(),
                    None => Ok(elements.map(|element| Values::from_iter([element])).collect()),
                }
            }
            Condition::Range { .. } | Condition::Contains(_) | Condition::Like(_) => Ok(Vec::new()),
        }
    }

    fn parts(&self, ty: &Type, bytes: &Bytes, table: &Table) -> Result<Values> {
        value::parts(ty, bytes)?.into_iter().map(|part| part.ok_or_else(|| self.missing("null", table))).collect()
    }

    fn missing(&self, state: &str, table: &Table) -> Error {
        Error::invalid(format!("Invalid {state} value in condition for {}", self.subject(table)))
    }
}

pub(super) fn check_in_values(count: usize) -> Result<()> {
    match count > IN_VALUES_MAX {
        true => Err(Error::invalid(format!("IN has {count} values, more than the limit of {IN_VALUES_MAX}"))),
        false => Ok(()),
    }
}

/// All combinations of the values that `restrictions` list, each once and ascending by value. They are counted before
/// they are built.
pub(super) fn combinations(
    restrictions: &[Restriction],
    table: &Table,
    context: &Context<'_>,
) -> Result<SmallVec<Values, 1>> {
    let mut combinations = SmallVec::from([Values::new()]);
    for restriction in restrictions {
        let columns = &table.columns[restriction.columns.clone()];
        if let Condition::Equal(operand) = &restriction.condition {
            let mut values = restriction.values(operand, table, context)?;
            normalize(columns, &mut values)?;
            for prefix in combinations.iter_mut() {
                prefix.extend(values.iter().cloned());
            }
            continue;
        }

        let mut alternatives = restriction.alternatives(table, context)?;
        alternatives.iter_mut().try_for_each(|values| normalize(columns, values))?;
        alternatives.sort_by(|left, right| {
            let by = |compare: fn(&Type, &[u8], &[u8]) -> Ordering| {
                let pairs = columns.iter().zip(left.iter().zip(right));
                let mut orders = pairs.map(|(column, (left, right))| compare(&column.ty, left, right));
                orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
            };
            by(value::compare_numerically).then_with(|| by(value::compare))
        });
        alternatives.dedup();

        let count = combinations.len().saturating_mul(alternatives.len());
        if count > IN_KEYS_MAX {
            return Err(Error::invalid(format!(
                "IN on {} expands to {count} keys, more than the limit of {IN_KEYS_MAX}; split the statement",
                restriction.subject(table)
            )));
        }
        let width = restrictions.iter().map(|it| it.columns.len()).sum::<usize>();
        check_memory(count * width * size_of::<Bytes>())?;
        (0..count).try_for_each(|_| context.meter.count(None))?;

        let extend = |prefix: &Values, values: &Values| prefix.iter().chain(values).cloned().collect::<Values>();
        let extended = combinations.iter().flat_map(|prefix| alternatives.iter().map(|values| extend(prefix, values)));
        combinations = extended.collect();
    }

    check_key_bytes(&combinations, 0, 1)?;
    Ok(combinations)
}

/// Gives decimals in clustering columns their normal form, so that values which name the same row are equal.
pub(crate) fn normalize(columns: &[Column], values: &mut [Bytes]) -> Result<()> {
    for (column, value) in columns.iter().zip(values) {
        if matches!(column.kind, ColumnKind::Clustering(_)) {
            *value = normal_form(&column.ty, std::mem::take(value))?;
        }
    }
    Ok(())
}

pub(super) fn byte_len(values: &[Bytes]) -> usize {
    values.iter().map(Bytes::len).sum()
}

/// The memory of a copy of `values`, and of the key that is encoded from them.
pub(super) fn memory(values: &[Bytes]) -> usize {
    size_of_val(values) + byte_len(values)
}

/// Limits the memory of `copies` keys for each of `prefixes`, each with `more_bytes` of further columns.
pub(super) fn check_key_bytes(prefixes: &[Values], more_bytes: usize, copies: usize) -> Result<()> {
    if prefixes.len() <= 1 {
        return Ok(());
    }
    check_memory(prefixes.iter().map(|prefix| memory(prefix) + more_bytes).sum::<usize>().saturating_mul(copies))
}

fn check_memory(bytes: usize) -> Result<()> {
    if bytes > IN_BYTES_MAX {
        let limit = IN_BYTES_MAX >> 20;
        return Err(Error::invalid(format!("IN expands to more than {limit} MiB of keys; split the statement")));
    }
    Ok(())
}
