//! Parses WHERE and IF clauses.

use trefoil_meta::cql::Cursor;

use super::expr::Expr;
use super::expressions::{marker, term};
use super::parser::Parser;
use super::tree::{Condition, Operator, Relation, Subject, Test};
use crate::{Error, Result};

const COMPARISONS: [(&str, Operator); 6] = [
    ("=", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<", Operator::Less),
    ("<=", Operator::LessOrEqual),
    (">", Operator::Greater),
    (">=", Operator::GreaterOrEqual),
];

/// Parses the relations after WHERE.
pub(super) fn relations(parser: &mut Parser) -> Result<Vec<Relation>> {
    let relations = parser.separated("AND", relation)?;
    if parser.token.is("OR") {
        return Err(parser.error("CQL has no OR; use IN, or several statements"));
    }
    Ok(relations)
}

/// Parses the condition after IF in an UPDATE or a DELETE.
pub(super) fn condition(parser: &mut Parser) -> Result<Condition> {
    // A column may be called `exists`.
    if !COMPARISONS.iter().any(|(symbol, _)| parser.peek(1).is(symbol)) && parser.accept("EXISTS") {
        return Ok(Condition::Exists);
    }
    let relation = |parser: &mut Parser| Ok(Relation { subject: column_or_part(parser)?, test: test(parser)? });
    parser.separated("AND", relation).map(Condition::Relations)
}

/// `column`, `column[key]` or `column.field`
pub(super) fn column_or_part(parser: &mut Parser) -> Result<Subject> {
    let column = parser.column()?;
    if parser.accept("[") {
        let key = term(parser)?;
        parser.expect("]")?;
        Ok(Subject::Element(column, key))
    } else if parser.accept(".") {
        Ok(Subject::Field(column, parser.name("a field name")?))
    } else {
        Ok(Subject::Column(column))
    }
}

fn relation(parser: &mut Parser) -> Result<Relation> {
    if parser.accept("TOKEN") {
        let subject = Subject::Token(parser.parenthesized(Parser::column)?);
        return Ok(Relation { subject, test: comparison(parser, term)? });
    }
    if parser.token.is("(") {
        return tuple_or_nested(parser);
    }
    if parser.token.is("expr") && parser.peek(1).is("(") {
        return Err(Error::invalid("custom index expressions (expr) are not supported; restrict columns instead"));
    }

    let subject = column_or_part(parser)?;
    let test = match subject {
        Subject::Column(_) if parser.accept("LIKE") => Test::Compare(Operator::Like, term(parser)?),
        Subject::Column(_) if parser.clause("IS NOT NULL")? => Test::Compare(Operator::IsNot, Expr::Null),
        Subject::Column(_) => test(parser)?,
        Subject::Element(..) => comparison(parser, term)?,
        _ => return Err(parser.error("WHERE cannot restrict a field; compare the whole column")),
    };
    Ok(Relation { subject, test })
}

fn tuple_or_nested(parser: &mut Parser) -> Result<Relation> {
    if !parser.peek(2).is(",") && !parser.peek(2).is(")") {
        parser.advance();
        let inner = parser.nested(relation)?;
        parser.expect(")")?;
        return Ok(inner);
    }

    let subject = Subject::Tuple(parser.parenthesized(Parser::column)?);
    let test = if parser.accept("IN") { in_values(parser, tuple)? } else { comparison(parser, tuple)? };
    if let Test::In(values) = &test
        && values.windows(2).any(|pair| matches!(pair[0], Expr::Marker(_)) != matches!(pair[1], Expr::Marker(_)))
    {
        return Err(Error::syntax("IN on several columns takes either tuples or markers, not both"));
    }
    Ok(Relation { subject, test })
}

fn tuple(parser: &mut Parser) -> Result<Expr> {
    match marker(parser)? {
        Some(marker) => Ok(marker),
        None => parser.parenthesized(term).map(Expr::Tuple),
    }
}

fn test(parser: &mut Parser) -> Result<Test> {
    if parser.accept("IN") {
        in_values(parser, term)
    } else if parser.accept("CONTAINS") {
        let operator = if parser.accept("KEY") { Operator::ContainsKey } else { Operator::Contains };
        Ok(Test::Compare(operator, term(parser)?))
    } else {
        comparison(parser, term)
    }
}

fn comparison(parser: &mut Parser, value: fn(&mut Parser) -> Result<Expr>) -> Result<Test> {
    let operator = parser.choose(&COMPARISONS).ok_or_else(|| parser.unexpected("an operator, such as = or <"))?;
    Ok(Test::Compare(operator, value(parser)?))
}

fn in_values(parser: &mut Parser, value: fn(&mut Parser) -> Result<Expr>) -> Result<Test> {
    if let Some(marker) = marker(parser)? {
        return Ok(Test::InMarker(marker));
    }
    parser.expect("(")?;
    parser.until(")", value).map(Test::In)
}
