//! `count`, `min`, `max`, `sum` and `avg`. All skip nulls, and all but `count` return the type of their argument.

use std::cmp::Ordering;

use bytes::Bytes;
use trefoil_model::Type;
use trefoil_model::value::compare_numerically;

use crate::syntax::Name;
use crate::values::{Checked, Decimal, NUMERIC_TYPES, Number, Rounding};
use crate::{Error, Result};

/// An aggregate function for one type of argument.
#[derive(Debug, Clone)]
pub struct Aggregate {
    kind: Kind,
    argument: Type,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Count,
    Min,
    Max,
    Sum,
    Average,
}

impl Kind {
    fn named(name: &str) -> Option<Kind> {
        Some(match name {
            "count" => Kind::Count,
            "min" => Kind::Min,
            "max" => Kind::Max,
            "sum" => Kind::Sum,
            "avg" => Kind::Average,
            _ => return None,
        })
    }
}

impl Aggregate {
    /// Whether this is the name of an aggregate.
    pub fn is_named(name: &Name) -> bool {
        name.native().and_then(Kind::named).is_some()
    }

    /// `None` if no aggregate has this name; an error if it does not take this type.
    pub fn find(name: &Name, argument: &Type) -> Option<Result<Aggregate>> {
        Aggregate::new(name.native()?, argument)
    }

    pub(super) fn new(name: &str, argument: &Type) -> Option<Result<Aggregate>> {
        let kind = Kind::named(name)?;
        Some(if matches!(kind, Kind::Sum | Kind::Average) && !NUMERIC_TYPES.contains(argument) {
            Err(Error::invalid(format!("{name} needs numbers, not values of type {argument}")))
        } else {
            Ok(Aggregate { kind, argument: argument.clone() })
        })
    }

    /// The type of its result.
    pub fn result_type(&self) -> Type {
        if self.kind == Kind::Count { Type::BigInt } else { self.argument.clone() }
    }

    /// The state before the first value.
    pub fn start(&self) -> Accumulator {
        let state = match (self.kind, &self.argument) {
            (Kind::Count, _) => State::Count,
            (Kind::Min | Kind::Max, _) => State::Extreme(None),
            (_, Type::Float | Type::Double) => State::Floats(KahanSum::default()),
            (_, Type::Decimal | Type::VarInt) => State::Exact(Decimal::default()),
            _ => State::Integers(0),
        };
        Accumulator { aggregate: self.clone(), count: 0, state }
    }
}

/// An aggregate over the values so far.
#[derive(Debug, Clone)]
pub struct Accumulator {
    aggregate: Aggregate,
    count: i64,
    state: State,
}

#[derive(Debug, Clone)]
enum State {
    Count,
    Extreme(Option<Bytes>),
    Integers(i128),
    Floats(KahanSum),
    Exact(Decimal),
}

impl Accumulator {
    /// Adds the value of one row.
    pub fn add(&mut self, value: Option<&Bytes>) -> Result<()> {
        value.map_or(Ok(()), |value| self.add_value(value)).map_err(failure)
    }

    fn add_value(&mut self, value: &Bytes) -> Checked<()> {
        let Aggregate { kind, argument } = &self.aggregate;
        match &mut self.state {
            State::Count => self.count += 1,
            State::Extreme(best) => {
                let better = if *kind == Kind::Min { Ordering::Less } else { Ordering::Greater };
                if best.as_ref().is_none_or(|best| compare_numerically(argument, value, best) == better) {
                    *best = Some(value.clone());
                }
            }
            state => {
                let Some(number) = Number::decode(argument, value)? else { return Ok(()) };
                self.count += 1;
                state.add_number(&number)?;
            }
        }
        Ok(())
    }

    /// The result. Without values, `min` and `max` are null and the others zero. A sum must fit its type.
    pub fn finish(&self) -> Result<Option<Bytes>> {
        let divisor = if self.aggregate.kind == Kind::Average { self.count.max(1) } else { 1 };
        let number = match &self.state {
            State::Extreme(best) => return Ok(best.clone()),
            State::Count => Number::Integer(self.count),
            State::Integers(sum) => Number::from_i128(sum / i128::from(divisor)),
            State::Floats(sum) => Number::Double(sum.total() / divisor as f64),
            State::Exact(sum) if self.aggregate.argument == Type::VarInt => Number::VarInt(&sum.unscaled / divisor),
            State::Exact(sum) if divisor == 1 => Number::Decimal(sum.clone()),
            State::Exact(sum) => {
                let mean = sum.divide(&Decimal::integer(divisor));
                Number::Decimal(mean.with_scale(mean.scale.max(sum.scale), Rounding::Down))
            }
        };
        number.encode(&self.aggregate.result_type()).map(Some).map_err(failure)
    }
}

impl State {
    fn add_number(&mut self, number: &Number) -> Checked<()> {
        match self {
            State::Count | State::Extreme(_) => {}
            State::Integers(sum) => *sum += i128::from(number.to_i64()?),
            State::Floats(sum) => {
                let before = sum.rounded;
                let value = number.to_f64();
                sum.add(value);
                // The result may be in range although the sum so far is not.
                if sum.rounded.is_infinite() && before.is_finite() && value.is_finite() {
                    *self = State::Exact(Number::Double(before).to_decimal()?.add(&number.to_decimal()?));
                }
            }
            State::Exact(_) if !number.is_finite() => {
                *self = State::Floats(KahanSum::default());
                self.add_number(number)?;
            }
            State::Exact(sum) => *sum = sum.add(&number.to_decimal()?.bounded()?),
        }
        Ok(())
    }
}

/// Compensated summation, step for step as in Cassandra, so that the last bits agree.
#[derive(Debug, Clone, Default)]
struct KahanSum {
    rounded: f64,
    compensation: f64,
    plain: f64,
}

impl KahanSum {
    fn add(&mut self, value: f64) {
        let corrected = value - self.compensation;
        let rounded = self.rounded + corrected;
        *self = KahanSum { rounded, compensation: (rounded - self.rounded) - corrected, plain: self.plain + value };
    }

    fn total(&self) -> f64 {
        let total = self.rounded + self.compensation;
        // An infinite value turns the compensation into NaN.
        if total.is_nan() && self.plain.is_infinite() { self.plain } else { total }
    }
}

fn failure(reason: String) -> Error {
    Error::invalid(format!("cannot compute the aggregate: {reason}"))
}
