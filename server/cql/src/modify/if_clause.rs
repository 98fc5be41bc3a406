//! The IF clause of a statement: checked against the table when prepared, turned into guards when executed.

use bytes::Bytes;
use trefoil_model::cold::ColdSort;
use trefoil_model::value::parts;
use trefoil_model::{Column, ColumnId, ColumnKind, Table, Type};

use super::writes::refusal;
use crate::conditional::{Condition, Guard, GuardTest, Operator, Part};
use crate::execution::BoundValue;
use crate::restrictions::column_index;
use crate::syntax::{self, Relation, Subject, Test};
use crate::term::{Binder, Context, Receiver, Term};
use crate::values::canonical;
use crate::{Error, Result};

/// The maximum number of conditions in one IF clause.
const CONDITIONS_MAX: usize = 1_000;

/// A prepared IF clause.
#[derive(Debug)]
pub(super) enum IfClause {
    Exists,
    NotExists,
    /// Conditions on columns. Those on regular columns come first, as they do in the result.
    Columns(Vec<ColumnTest>),
}

/// A prepared condition on a column.
#[derive(Debug)]
pub(super) struct ColumnTest {
    column: Column,
    part: Option<PartTerm>,
    operator: Operator,
    operands: Operands,
}

#[derive(Debug)]
enum PartTerm {
    Element(Term),
    Field(u16),
}

#[derive(Debug)]
enum Operands {
    Terms(Vec<Term>),
    /// `IN ?`, with the type of the list.
    List(Term, Type),
}

impl IfClause {
    pub(super) fn prepare(table: &Table, clause: &syntax::Condition, binder: &mut Binder<'_>) -> Result<IfClause> {
        let relations = match clause {
            syntax::Condition::Exists => return Ok(IfClause::Exists),
            syntax::Condition::NotExists => return Ok(IfClause::NotExists),
            syntax::Condition::Relations(relations) => relations,
        };
        if relations.len() > CONDITIONS_MAX {
            return Err(Error::invalid(format!("an IF clause can have at most {CONDITIONS_MAX} conditions")));
        }

        let tests = relations.iter().map(|relation| ColumnTest::prepare(table, relation, binder));
        let mut tests = tests.collect::<Result<Vec<_>>>()?;
        tests.cold_sort_by_key(ColumnTest::is_static);
        Ok(IfClause::Columns(tests))
    }

    /// The columns that it compares; `None` if it tests the existence of the row.
    pub(super) fn columns(&self) -> Option<impl Iterator<Item = ColumnId>> {
        let IfClause::Columns(tests) = self else { return None };
        Some(tests.iter().map(|test| test.column.id))
    }

    pub(super) fn compares_regular_columns(&self) -> bool {
        matches!(self, IfClause::Columns(tests) if !tests.iter().all(ColumnTest::is_static))
    }

    /// The clause's guards, for a statement on `row`. `None` is the static row.
    pub(super) fn guards(&self, row: Option<Vec<Bytes>>, context: &Context<'_>) -> Result<Vec<Guard>> {
        let tests = match self {
            IfClause::Exists => return Ok(vec![Guard { row, test: GuardTest::Exists }]),
            IfClause::NotExists => return Ok(vec![Guard { row, test: GuardTest::NotExists }]),
            IfClause::Columns(tests) => tests,
        };

        let guard = |tests: &[ColumnTest]| {
            let conditions = tests.iter().map(|test| test.evaluate(context)).collect::<Result<_>>()?;
            Ok(Guard { row: row.clone().filter(|_| !tests[0].is_static()), test: GuardTest::Columns(conditions) })
        };
        tests.chunk_by(|a, b| a.is_static() == b.is_static()).map(guard).collect()
    }
}

impl ColumnTest {
    fn prepare(table: &Table, Relation { subject, test }: &Relation, binder: &mut Binder<'_>) -> Result<ColumnTest> {
        let (Subject::Column(name) | Subject::Element(name, _) | Subject::Field(name, _)) = subject else {
            return Err(Error::syntax("a condition can only compare a column, an element or a field"));
        };
        let column = &table.columns[column_index(table, name)?];
        let operator = operator(test)?;

        let (part, shape, mut receiver) = match subject {
            Subject::Element(_, key) => {
                let word = if matches!(column.ty, Type::List { .. }) { "idx" } else { "key" };
                let receiver = Receiver::new(format!("{word}({name})"), Condition::key_type(column).map_err(refusal)?);
                let key = PartTerm::Element(binder.term(key, &receiver)?);
                (Some(key), Some(Part::Element(Bytes::new())), format!("value({name})"))
            }
            Subject::Field(_, field) => {
                let position = field_position(column, field)?;
                (Some(PartTerm::Field(position)), Some(Part::Field(position)), format!("{name}.{field}"))
            }
            _ => (None, None, name.clone()),
        };

        match operator {
            Operator::Contains => receiver = format!("value({receiver})"),
            Operator::ContainsKey => receiver = format!("key({receiver})"),
            _ => {}
        }

        let ty = Condition::operand_type(column, shape.as_ref(), operator).map_err(refusal)?;
        let receiver = Receiver::new(receiver, ty.clone());
        let operands = match test {
            Test::Compare(_, value) => Operands::Terms(vec![binder.term(value, &receiver)?]),
            Test::In(values) => {
                Operands::Terms(values.iter().map(|value| binder.term(value, &receiver)).collect::<Result<_>>()?)
            }
            Test::InMarker(marker) => {
                let list = Type::List { element: ty.freeze().into(), frozen: true };
                let receiver = Receiver::new(format!("in({})", receiver.name), list.clone());
                Operands::List(binder.term(marker, &receiver)?, list)
            }
        };

        Ok(ColumnTest { column: column.clone(), part, operator, operands })
    }

    fn is_static(&self) -> bool {
        self.column.kind == ColumnKind::Static
    }

    fn evaluate(&self, context: &Context<'_>) -> Result<Condition> {
        let missing = |what: &str| Error::invalid(format!("in the condition on {}, {what}", self.column.name));
        let part = match &self.part {
            None => None,
            Some(PartTerm::Field(position)) => Some(Part::Field(*position)),
            Some(PartTerm::Element(key)) => {
                let key = key.evaluate(context)?.into_option();
                Some(Part::Element(key.ok_or_else(|| missing("the index or key cannot be null or unset"))?))
            }
        };

        let mut operands = Vec::new();
        match &self.operands {
            Operands::Terms(terms) => {
                for term in terms {
                    match term.evaluate(context)? {
                        // As in Cassandra, IN ignores unset values.
                        BoundValue::Unset if self.operator == Operator::In => {}
                        BoundValue::Unset => return Err(missing("the value cannot be unset")),
                        value => operands.push(value.into_option()),
                    }
                }
            }
            // The list is not checked as a whole, because unlike any other it may hold null.
            Operands::List(term, list) => match term.marker().and_then(|index| context.values.get(index)) {
                Some(BoundValue::Bytes(values)) => {
                    context.meter.count(Some(values))?;
                    let invalid = |error| missing(&format!("the value after IN is not of type {list}: {error}"));
                    operands = elements(list, values).map_err(invalid)?;
                }
                Some(BoundValue::Null) => {}
                Some(BoundValue::Unset) | None => return Err(missing("the list after IN cannot be unset")),
            },
        }

        Ok(Condition { column: self.column.id, part, operator: self.operator, operands })
    }
}

/// Splits the list of an `IN ?` into its elements. Some drivers send a null element with length 0. As in Cassandra,
/// that is null unless the type has an empty value.
fn elements(list: &Type, values: &Bytes) -> Result<Vec<Option<Bytes>>> {
    let checked = |part: Option<Bytes>| {
        let given = list.part(0).zip(part).filter(|(ty, bytes)| !bytes.is_empty() || ty.has_empty_value());
        given.map(|(ty, bytes)| canonical(ty, bytes)).transpose()
    };
    parts(list, values)?.into_iter().map(checked).collect()
}

fn operator(test: &Test) -> Result<Operator> {
    let Test::Compare(operator, _) = test else { return Ok(Operator::In) };
    Ok(match operator {
        syntax::Operator::Equal => Operator::Equal,
        syntax::Operator::NotEqual => Operator::NotEqual,
        syntax::Operator::Less => Operator::Less,
        syntax::Operator::LessOrEqual => Operator::LessOrEqual,
        syntax::Operator::Greater => Operator::Greater,
        syntax::Operator::GreaterOrEqual => Operator::GreaterOrEqual,
        syntax::Operator::Contains => Operator::Contains,
        syntax::Operator::ContainsKey => Operator::ContainsKey,
        syntax::Operator::Like | syntax::Operator::IsNot => {
            return Err(Error::syntax(format!("{operator} cannot be used in a condition")));
        }
    })
}

fn field_position(column: &Column, field: &str) -> Result<u16> {
    let position = if let Type::User { definition, .. } = &column.ty { definition.position(field) } else { None };
    let missing = || Error::invalid(format!("column {} of type {} has no field {field}", column.name, column.ty));
    position.and_then(|position| u16::try_from(position).ok()).ok_or_else(missing)
}
