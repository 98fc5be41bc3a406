//! Resolves the columns of one relation and types its values.

use trefoil_model::{Column, ColumnKind, Table, Type};

use super::restriction::{Condition, Limit, Member, Operand, Restriction, check_in_values};
use crate::syntax::{Expr, Operator, Relation, Subject, Test};
use crate::term::{Binder, Receiver};
use crate::{Error, Result};

/// The index of the column `name` among the table's columns.
pub(crate) fn column_index(table: &Table, name: &str) -> Result<usize> {
    let found = table.columns.iter().position(|column| column.name == name);
    // Some clients look for the first three words.
    found.ok_or_else(|| Error::invalid(format!("Undefined column name {name} in table {}", table.name)))
}

pub(super) fn bind(table: &Table, relation: &Relation, binder: &mut Binder<'_>) -> Result<Restriction> {
    let test = &relation.test;
    if let Test::In(values) = test {
        check_in_values(values.len())?;
    }

    let (columns, condition) = match &relation.subject {
        Subject::Column(name) => {
            let at = column_index(table, name)?;
            (at..at + 1, bind_column(&table.columns[at], test, binder)?)
        }
        Subject::Element(name, key) => {
            let at = column_index(table, name)?;
            (at..at + 1, bind_entry(&table.columns[at], key, test, binder)?)
        }
        Subject::Tuple(names) => {
            let first = first_of_tuple(table, names)?;
            let columns = first..first + names.len();
            (columns.clone(), bind_tuple(&table.columns[columns], test, binder)?)
        }
        Subject::Token(names) => (0..0, bind_token(table, names, test, binder)?),
        Subject::Field(name, field) => {
            return Err(Error::invalid(format!("the field {name}.{field} cannot be restricted in a WHERE clause")));
        }
    };

    let is_tuple = matches!(relation.subject, Subject::Tuple(_));
    Ok(Restriction { columns, is_tuple, is_in: matches!(test, Test::In(_)), condition })
}

fn bind_column(column: &Column, test: &Test, binder: &mut Binder<'_>) -> Result<Condition> {
    let Column { name, ty, .. } = column;
    match test {
        Test::Compare(operator @ (Operator::Contains | Operator::ContainsKey), expr) => {
            return bind_contains(column, *operator, expr, binder);
        }
        _ if ty.is_complex() => {
            return Err(Error::invalid(format!(
                "column {name} of type {ty} is not frozen, so it cannot be compared as a whole"
            )));
        }
        Test::Compare(Operator::Like, expr) => {
            return binder.term(expr, &Receiver::column(column)).map(Condition::Like);
        }
        _ => {}
    }

    let receiver = Receiver::column(column);
    let mut operand = |expr: &Expr| Ok(Operand::Terms(vec![binder.term(expr, &receiver)?]));
    match test {
        Test::Compare(operator, _) if *operator != Operator::Equal && ty.any(&mut |ty| *ty == Type::Duration) => {
            Err(Error::invalid(format!("column {name} holds durations, which have no order; {operator} needs one")))
        }
        Test::Compare(operator, expr) => comparison(*operator, || operand(expr)),
        Test::In(exprs) => Ok(one_of(exprs.iter().map(operand).collect::<Result<_>>()?)),
        Test::InMarker(marker) => in_list(format!("in({name})"), ty.clone(), marker, binder),
    }
}

fn bind_contains(column: &Column, operator: Operator, expr: &Expr, binder: &mut Binder<'_>) -> Result<Condition> {
    let Column { name, ty, .. } = column;
    let member = match (ty, operator) {
        (Type::Map { key, .. }, Operator::ContainsKey) => Member::Key(binder.term(expr, &part("key", name, key))?),
        (
            Type::List { element, .. } | Type::Set { element, .. } | Type::Map { value: element, .. },
            Operator::Contains,
        ) => Member::Value(binder.term(expr, &part("value", name, element))?),
        _ => return Err(Error::invalid(format!("{operator} cannot be used on column {name} of type {ty}"))),
    };
    Ok(Condition::Contains(vec![member]))
}

fn bind_entry(column: &Column, key_expr: &Expr, test: &Test, binder: &mut Binder<'_>) -> Result<Condition> {
    let Column { name, ty, .. } = column;
    let Type::Map { key, value, frozen: false } = ty else {
        return Err(Error::invalid(format!(
            "an element of column {name} of type {ty} cannot be restricted; that needs a map that is not frozen"
        )));
    };
    let Test::Compare(Operator::Equal, value_expr) = test else {
        return Err(Error::invalid(format!("an entry of the map {name} can only be restricted by =")));
    };

    let key = binder.term(key_expr, &part("key", name, key))?;
    let value = binder.term(value_expr, &part("value", name, value))?;
    Ok(Condition::Contains(vec![Member::Entry(key, value)]))
}

/// The receiver of a collection's key or value, named as Cassandra names its bind variable.
fn part(role: &str, column: &str, ty: &Type) -> Receiver {
    Receiver::new(format!("{role}({column})"), ty.clone())
}

/// The index of the first of `names`, which must be consecutive clustering columns.
fn first_of_tuple(table: &Table, names: &[String]) -> Result<usize> {
    let indexes = names.iter().map(|name| column_index(table, name)).collect::<Result<Vec<_>>>()?;
    let is_clustering = |at: &usize| matches!(table.columns[*at].kind, ColumnKind::Clustering(_));
    let is_valid = indexes.iter().all(is_clustering) && indexes.windows(2).all(|pair| pair[0] + 1 == pair[1]);
    indexes.first().copied().filter(|_| is_valid).ok_or_else(|| {
        Error::invalid(format!(
            "({}) cannot be restricted as a tuple; that needs consecutive clustering columns in the order of the key",
            names.join(", ")
        ))
    })
}

fn bind_tuple(columns: &[Column], test: &Test, binder: &mut Binder<'_>) -> Result<Condition> {
    let names = columns.iter().map(|column| column.name.as_str()).collect::<Vec<_>>().join(",");
    let ty = Type::Tuple(columns.iter().map(|column| column.ty.clone()).collect());
    let mut operand = |expr: &Expr| match expr {
        Expr::Tuple(exprs) if exprs.len() == columns.len() => {
            let terms = exprs.iter().zip(columns).map(|(expr, column)| binder.term(expr, &Receiver::column(column)));
            Ok(Operand::Terms(terms.collect::<Result<_>>()?))
        }
        Expr::Marker(_) => {
            Ok(Operand::Tuple(binder.term(expr, &Receiver::new(format!("({names})"), ty.clone()))?, ty.clone()))
        }
        _ => Err(Error::invalid(format!("({names}) needs a tuple of {} values, not {expr}", columns.len()))),
    };

    match test {
        Test::Compare(operator, expr) => comparison(*operator, || operand(expr)),
        Test::In(exprs) => Ok(one_of(exprs.iter().map(operand).collect::<Result<_>>()?)),
        Test::InMarker(marker) => in_list(format!("in({names})"), ty, marker, binder),
    }
}

fn bind_token(table: &Table, names: &[String], test: &Test, binder: &mut Binder<'_>) -> Result<Condition> {
    let key: Vec<&str> = table.partition_key().map(|column| column.name.as_str()).collect();
    if key != names {
        return Err(Error::invalid(format!("token() takes the partition key in its order: token({})", key.join(", "))));
    }
    let Test::Compare(operator, expr) = test else {
        return Err(Error::invalid("IN cannot be used with token()"));
    };
    let receiver = Receiver::new("partition key token".to_owned(), Type::BigInt);
    comparison(*operator, || Ok(Operand::Terms(vec![binder.term(expr, &receiver)?])))
}

fn comparison(operator: Operator, operand: impl FnOnce() -> Result<Operand>) -> Result<Condition> {
    let inclusive = matches!(operator, Operator::LessOrEqual | Operator::GreaterOrEqual);
    match operator {
        Operator::Equal => Ok(Condition::Equal(operand()?)),
        Operator::Greater | Operator::GreaterOrEqual => {
            Ok(Condition::Range { lower: Some(Limit { operand: operand()?, inclusive }), upper: None })
        }
        Operator::Less | Operator::LessOrEqual => {
            Ok(Condition::Range { lower: None, upper: Some(Limit { operand: operand()?, inclusive }) })
        }
        Operator::Contains | Operator::ContainsKey => {
            Err(Error::invalid(format!("{operator} can only be used on a collection column")))
        }
        Operator::Like => Err(Error::invalid("LIKE can only be used on a single column")),
        Operator::NotEqual | Operator::IsNot => {
            Err(Error::invalid(format!("{operator} is not supported in a WHERE clause")))
        }
    }
}

/// IN with one value is `=`, except on [analyzed keys](super::analyzed).
fn one_of(operands: Vec<Operand>) -> Condition {
    match <[Operand; 1]>::try_from(operands) {
        Ok([operand]) => Condition::Equal(operand),
        Err(operands) => Condition::In(operands),
    }
}

fn in_list(name: String, element: Type, marker: &Expr, binder: &mut Binder<'_>) -> Result<Condition> {
    let list = Type::List { element: element.into(), frozen: true };
    Ok(Condition::InList(binder.term(marker, &Receiver::new(name, list.clone()))?, list))
}
