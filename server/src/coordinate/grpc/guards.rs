//! Resolves the guards of a conditional write against its table.

use trefoil_convert::key;
use trefoil_cql::conditional::{Condition, Guard, GuardTest, Operator, Part};
use trefoil_model::{Column, Table, Type};
use trefoil_proto::convert::{Result, value};
use trefoil_proto::v1::condition::Operator as WireOperator;
use trefoil_proto::v1::guard::Kind;
use trefoil_proto::v1::value::Kind as ValueKind;
use trefoil_proto::v1::{self, InvalidDetail};

/// The most guards of one conditional write. Each is a row to read while the partition's other writes wait.
const GUARDS_MAX: usize = 1_000;

pub(super) fn resolve(guards: Vec<v1::Guard>, table: &Table) -> Result<Vec<Guard>> {
    if guards.len() > GUARDS_MAX {
        return Err(InvalidDetail::new(format!("the write has {} guards; the limit is {GUARDS_MAX}", guards.len())));
    }
    let one = |(index, wire): (usize, v1::Guard)| {
        guard(wire, table)
            .map_err(|detail| InvalidDetail { reason: format!("guard {index}: {}", detail.reason), ..detail })
    };
    guards.into_iter().enumerate().map(one).collect()
}

fn guard(guard: v1::Guard, table: &Table) -> Result<Guard> {
    let is_static = guard.clustering.is_empty() && table.clustering().next().is_some();
    let row = if is_static { None } else { Some(key::clustering_prefix(guard.clustering, table)?) };
    let test = match guard.kind {
        Some(Kind::Exists(true)) => GuardTest::Exists,
        Some(Kind::Exists(false)) => GuardTest::NotExists,
        Some(Kind::AllOf(all)) => {
            GuardTest::Columns(all.conditions.into_iter().map(|wire| condition(wire, table)).collect::<Result<_>>()?)
        }
        None => return Err(InvalidDetail::new("it has neither `exists` nor `all_of`")),
    };
    Ok(Guard { row, test })
}

fn condition(condition: v1::Condition, table: &Table) -> Result<Condition> {
    let v1::Condition { column: name, path, operator: code, operands } = condition;
    let resolve = || {
        let column = table.column(&name).ok_or_else(|| InvalidDetail::new("there is no such column"))?;
        let part = path.map(|path| part(path, column)).transpose()?;
        let operator = operator(code)?;
        let ty = Condition::operand_type(column, part.as_ref(), operator)?;
        let operands = operands.into_iter().map(|operand| value::to_bytes(operand, ty)).collect::<Result<_>>()?;
        Ok(Condition { column: column.id, part, operator, operands })
    };
    resolve().map_err(|detail: InvalidDetail| detail.column(&name))
}

fn part(path: v1::Value, column: &Column) -> Result<Part> {
    let Type::User { definition, .. } = &column.ty else {
        let key = value::to_bytes(path, &Condition::key_type(column)?)?;
        return key
            .map(Part::Element)
            .ok_or_else(|| InvalidDetail::new("the key or index of an element cannot be null"));
    };

    let position = match &path.kind {
        Some(ValueKind::Text(name)) => definition.position(name).and_then(|position| u16::try_from(position).ok()),
        Some(ValueKind::Integer(position)) => u16::try_from(*position).ok(),
        _ => return Err(InvalidDetail::new("a field is named by its position, an `integer`, or its name, a `text`")),
    };
    position.map(Part::Field).ok_or_else(|| InvalidDetail::new(format!("{} has no such field", column.ty)))
}

fn operator(code: i32) -> Result<Operator> {
    Ok(match WireOperator::try_from(code) {
        Ok(WireOperator::Equal) => Operator::Equal,
        Ok(WireOperator::NotEqual) => Operator::NotEqual,
        Ok(WireOperator::LessThan) => Operator::Less,
        Ok(WireOperator::AtMost) => Operator::LessOrEqual,
        Ok(WireOperator::MoreThan) => Operator::Greater,
        Ok(WireOperator::AtLeast) => Operator::GreaterOrEqual,
        Ok(WireOperator::In) => Operator::In,
        Ok(WireOperator::Contains) => Operator::Contains,
        Ok(WireOperator::ContainsKey) => Operator::ContainsKey,
        Ok(WireOperator::Unspecified) | Err(_) => return Err(InvalidDetail::new(format!("{code} is not an operator"))),
    })
}
