//! Parses one CQL statement into a syntax tree, by the grammar of Cassandra 5.
//!
//! The parser knows no schema: it checks form only. Schema statements are recognized by their first words and left to
//! [`trefoil_meta::cql`].

mod admin;
mod data;
mod describe;
mod display;
mod expr;
mod expressions;
mod normalize;
mod parser;
mod references;
mod relations;
mod roles;
mod tree;
mod types;

use std::collections::BTreeSet;

use trefoil_meta::cql::Cursor;
use trefoil_meta::cql::lexer::{Dialect, Kind};

use normalize::Normalizer;
use parser::Parser;
use references::Hinted;

use crate::{Error, Result};

pub use admin::{Describe, DescribeTarget, Grant, Permission, Resource, RoleOptions, RoleStatement, Secret};
pub use expr::{Arithmetic, Attribute, Expr, Literal, LiteralKind, Name};
pub use normalize::NORMALIZED_BYTES_MAX;
pub use references::check_references;
pub use tree::{
    Action, Assignment, Batch, BatchKind, Condition, Modification, Operation, Operator, Ordering, Parsed, Relation,
    Select, Selector, Statement, Subject, Test, Using,
};

/// The maximum length of a statement, in bytes.
pub const TEXT_MAX_BYTES: usize = 16 << 20;
/// The maximum number of tokens of a statement. This bounds the memory of its tree.
pub const TOKENS_MAX: usize = 1_000_000;
/// The maximum depth of an expression; each operator of a chain is a level. This bounds every recursion over a tree.
pub const NESTING_MAX: usize = 64;
/// The maximum number of bind markers of a statement: the protocol counts values in 16 bits.
pub const MARKERS_MAX: usize = 65_535;

/// Parses one statement, with or without a closing semicolon.
pub fn parse(text: &str) -> Result<Parsed> {
    if text.len() > TEXT_MAX_BYTES {
        let length = text.len();
        return Err(Error::invalid(format!("the statement has {length} bytes, and the limit is {TEXT_MAX_BYTES}")));
    }

    let mut parser = Parser::new(text);
    parser.normalizer = Some(Normalizer::new(text));
    let statement = statement(&mut parser)?;
    if matches!(statement, Statement::Schema) {
        // The parser of schema statements reads whole scripts, and would accept a USE after this one.
        while !parser.token.is(";") && !matches!(parser.token.kind, Kind::End | Kind::Unclosed(_) | Kind::Invalid(_)) {
            parser.advance();
        }
    }

    let is_left_to_core =
        matches!((&statement, parser.token.kind), (Statement::Schema, Kind::Unclosed(_) | Kind::Invalid(_)));
    while parser.accept(";") {}
    if parser.token.kind != Kind::End && !is_left_to_core {
        return Err(parser.unexpected("the end of the statement"));
    }

    let normalized = parser.normalizer.map(Normalizer::finish).unwrap_or_default();
    Ok(Parsed { statement, markers: parser.markers, vector: parser.vector, normalized })
}

/// Parses the relations of a view's WHERE clause.
pub(crate) fn parse_filters(text: &str) -> Result<Vec<Relation>> {
    let mut parser = Parser::new(text);
    let relations = relations::relations(&mut parser)?;
    if parser.token.kind != Kind::End {
        return Err(parser.unexpected("AND or PRIMARY KEY"));
    }
    if !parser.markers.is_empty() {
        return Err(Error::invalid("the WHERE clause of a view cannot have bind markers"));
    }
    Ok(relations)
}

/// The names in a valid statement that may decide the type of a bind marker: all, except those in a list of selectors
/// that has no marker.
pub fn names_near_markers(text: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut has_marker = false;
    let mut token = Dialect::Statement.token_at(text, 0);
    while token.kind != Kind::End {
        has_marker |= token.is("?") || token.is(":");
        if token.is("FROM") && !has_marker {
            names.clear();
        } else if token.is_name() {
            names.insert(token.content());
        }
        token = Dialect::Statement.token_at(text, token.end());
    }
    names
}

fn statement(parser: &mut Parser) -> Result<Statement> {
    Ok(if parser.accept("SELECT") {
        Statement::Select(Box::new(data::select(parser)?))
    } else if let Some(modification) = data::modification(parser)? {
        Statement::Modify(Box::new(modification))
    } else if parser.accept("BEGIN") {
        Statement::Batch(Box::new(data::batch(parser)?))
    } else if parser.accept("USE") {
        Statement::Use(parser.name("a keyspace name")?)
    } else if parser.accept("DESCRIBE") || parser.accept("DESC") {
        Statement::Describe(describe::describe(parser)?)
    } else if let Some(statement) = roles::statement(parser)? {
        Statement::Role(statement)
    } else if ["CREATE", "ALTER", "DROP", "TRUNCATE"].iter().any(|verb| parser.token.is(verb)) {
        Statement::Schema
    } else {
        return Err(parser.unexpected("a statement, such as SELECT, INSERT or CREATE"));
    })
}
