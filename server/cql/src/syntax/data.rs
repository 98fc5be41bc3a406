//! Parses SELECT, INSERT, UPDATE, DELETE and batches.

use std::collections::{HashMap, HashSet};

use trefoil_meta::cql::Cursor;

use super::expr::LiteralKind;
use super::expressions::{begins_expression, integer, is_column, marker_or, selector, term};
use super::parser::Parser;
use super::relations::{column_or_part, condition, relations};
use super::tree::{
    Action, Assignment, Batch, BatchKind, Condition, Modification, Operation, Ordering, Select, Selector, Subject,
    Using,
};
use crate::{Error, Result};

const TABLE: &str = "a table name";

/// Parses the rest of a statement after SELECT.
pub(super) fn select(parser: &mut Parser) -> Result<Select> {
    let json = modifier(parser, "JSON");
    let distinct = modifier(parser, "DISTINCT");
    let aliased = |parser: &mut Parser| {
        Ok(Selector { expr: selector(parser)?, alias: parser.after("AS", |parser| parser.name("an alias"))? })
    };
    let selectors = if parser.accept("*") { Vec::new() } else { parser.separated(",", aliased)? };
    parser.expect("FROM")?;

    Ok(Select {
        json,
        distinct,
        selectors,
        table: parser.qualified_name(TABLE)?,
        relations: parser.after("WHERE", relations)?.unwrap_or_default(),
        group_by: parser.after("GROUP BY", |parser| parser.separated(",", selector))?.unwrap_or_default(),
        order_by: parser.after("ORDER BY", |parser| parser.separated(",", ordering))?.unwrap_or_default(),
        per_partition_limit: parser.after("PER PARTITION LIMIT", integer)?,
        limit: parser.after("LIMIT", integer)?,
        allow_filtering: parser.clause("ALLOW FILTERING")?,
    })
}

/// Takes JSON or DISTINCT, unless it is the name of a column.
fn modifier(parser: &mut Parser, keyword: &str) -> bool {
    parser.token.is(keyword) && (parser.peek(1).is("*") || begins_expression(parser.peek(1))) && parser.accept(keyword)
}

fn ordering(parser: &mut Parser) -> Result<Ordering> {
    let column = parser.column()?;
    if parser.clause("ANN OF")? {
        parser.vector = Some(term(parser)?);
    }
    Ok(Ordering { column, descending: parser.choose(&[("ASC", false), ("DESC", true)]).unwrap_or(false) })
}

/// Parses the rest of a batch after BEGIN.
pub(super) fn batch(parser: &mut Parser) -> Result<Batch> {
    let kind = parser.choose(&[("UNLOGGED", BatchKind::Unlogged), ("COUNTER", BatchKind::Counter)]);
    parser.expect("BATCH")?;
    let using = using(parser)?;

    let mut statements = Vec::new();
    while !parser.clause("APPLY BATCH")? {
        parser.statement = statements.len();
        let statement = modification(parser)?;
        statements.push(statement.ok_or_else(|| parser.unexpected("INSERT, UPDATE, DELETE or APPLY BATCH"))?);
        parser.accept(";");
    }
    Ok(Batch { kind: kind.unwrap_or(BatchKind::Logged), using, statements })
}

/// Takes an INSERT, UPDATE or DELETE if one is next.
pub(super) fn modification(parser: &mut Parser) -> Result<Option<Modification>> {
    if parser.clause("INSERT INTO")? {
        insert(parser).map(Some)
    } else if parser.accept("UPDATE") {
        update(parser).map(Some)
    } else {
        parser.after("DELETE", delete)
    }
}

fn insert(parser: &mut Parser) -> Result<Modification> {
    let table = parser.qualified_name(TABLE)?;
    let action = if parser.accept("JSON") {
        let document = marker_or(parser, LiteralKind::String, "a string with JSON")?;
        let default_unset = parser.after("DEFAULT", |parser| {
            parser.choose(&[("NULL", false), ("UNSET", true)]).ok_or_else(|| parser.unexpected("NULL or UNSET"))
        })?;
        Action::InsertJson { document, default_unset: default_unset.unwrap_or(false) }
    } else {
        let columns = parser.parenthesized(Parser::column)?;
        parser.expect("VALUES")?;
        Action::Insert { columns, values: parser.parenthesized(term)? }
    };

    let condition = parser.clause("IF NOT EXISTS")?.then_some(Condition::NotExists);
    Ok(Modification { table, action, relations: Vec::new(), condition, using: using(parser)? })
}

fn update(parser: &mut Parser) -> Result<Modification> {
    let table = parser.qualified_name(TABLE)?;
    let using = using(parser)?;
    parser.expect("SET")?;
    let assignments = parser.separated(",", assignment)?;
    check_compatible(&assignments)?;
    let action = Action::Update(assignments);
    parser.expect("WHERE")?;
    Ok(Modification { table, action, using, relations: relations(parser)?, condition: parser.after("IF", condition)? })
}

/// Checks that a column that is set as a whole has no other change, and that a field is set only once.
fn check_compatible(assignments: &[Assignment]) -> Result<()> {
    let mut is_replaced = HashMap::new();
    let mut fields = HashSet::new();
    for Assignment { column, operation } in assignments {
        let replaces = matches!(operation, Operation::Set(_));
        if is_replaced.insert(column, replaces).is_some_and(|was_replaced| was_replaced || replaces)
            || matches!(operation, Operation::SetField(field, _) if !fields.insert((column, field)))
        {
            return Err(Error::syntax(format!("column {column} is set more than once")));
        }
    }
    Ok(())
}

fn delete(parser: &mut Parser) -> Result<Modification> {
    let action = Action::Delete(parser.until("FROM", column_or_part)?);
    let table = parser.qualified_name(TABLE)?;
    let using = Using { timestamp: parser.after("USING TIMESTAMP", integer)?, ttl: None };
    parser.expect("WHERE")?;
    Ok(Modification { table, action, using, relations: relations(parser)?, condition: parser.after("IF", condition)? })
}

fn using(parser: &mut Parser) -> Result<Using> {
    let mut using = Using::default();
    let mut is_more = parser.accept("USING");
    while is_more {
        if parser.accept("TIMESTAMP") {
            using.timestamp = Some(integer(parser)?);
        } else if parser.accept("TTL") {
            using.ttl = Some(integer(parser)?);
        } else {
            return Err(parser.unexpected("TIMESTAMP or TTL"));
        }
        is_more = parser.accept("AND");
    }
    Ok(using)
}

fn assignment(parser: &mut Parser) -> Result<Assignment> {
    let value = |parser: &mut Parser| parser.expect("=").and_then(|()| term(parser));
    let (column, operation) = match column_or_part(parser)? {
        Subject::Element(column, key) => (column, Operation::SetElement(key, value(parser)?)),
        Subject::Field(column, field) => (column, Operation::SetField(field, value(parser)?)),
        Subject::Column(column) => {
            let operation = column_operation(parser, &column)?;
            (column, operation)
        }
        Subject::Token(_) | Subject::Tuple(_) => return Err(parser.unexpected("a column name")),
    };
    Ok(Assignment { column, operation })
}

fn column_operation(parser: &mut Parser, column: &str) -> Result<Operation> {
    if parser.accept("+=") {
        return term(parser).map(Operation::Add);
    }
    if parser.accept("-=") {
        return term(parser).map(Operation::Subtract);
    }
    parser.expect("=")?;

    if !is_column(parser, 0) {
        let value = term(parser)?;
        let prepends = parser.after("+", |parser| same_column(parser, column))?.is_some();
        return Ok(if prepends { Operation::Prepend(value) } else { Operation::Set(value) });
    }

    same_column(parser, column)?;
    if parser.accept("+") {
        term(parser).map(Operation::Add)
    } else if parser.accept("-") {
        term(parser).map(Operation::Subtract)
    } else if parser.is_literal(LiteralKind::Integer) {
        integer(parser).map(Operation::Add)
    } else {
        Err(parser.unexpected("'+' or '-'"))
    }
}

fn same_column(parser: &mut Parser, column: &str) -> Result<()> {
    if parser.token.content() != column {
        let expected = format!("{column} or a value (an update cannot read other columns; text needs single quotes)");
        return Err(parser.unexpected(&expected));
    }
    parser.column().map(drop)
}
