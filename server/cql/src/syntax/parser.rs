//! The state of the parser of statements: its cursor, bind markers, errors and limits.

use trefoil_meta::cql::Cursor;
use trefoil_meta::cql::constants::Constant;
use trefoil_meta::cql::lexer::{Dialect, Kind, Token};

use super::expr::{Expr, LiteralKind, Name};
use super::normalize::Normalizer;
use super::{Hinted, MARKERS_MAX, NESTING_MAX, TOKENS_MAX};
use crate::{Error, Result};

/// The maximum number of characters of a token that an error message quotes.
const SHOWN_MAX_CHARS: usize = 60;

pub(super) struct Parser<'a> {
    text: &'a str,
    /// The next token.
    pub(super) token: Token<'a>,
    tokens: usize,
    pub(super) markers: Vec<Option<String>>,
    pub(super) hinted: Vec<Hinted>,
    /// The vector that follows ANN OF.
    pub(super) vector: Option<Expr>,
    /// If set, it receives the tokens that are taken.
    pub(super) normalizer: Option<Normalizer>,
    /// The index of the current statement within its batch.
    pub(super) statement: usize,
    /// How many expressions enclose the next token.
    depth: usize,
    /// The greatest depth within the innermost operator chain.
    deepest: usize,
}

impl<'a> Parser<'a> {
    pub(super) fn new(text: &'a str) -> Parser<'a> {
        Parser {
            text,
            token: Dialect::Statement.token_at(text, 0),
            tokens: 1,
            markers: Vec::new(),
            hinted: Vec::new(),
            vector: None,
            normalizer: None,
            statement: 0,
            depth: 0,
            deepest: 0,
        }
    }

    fn is_too_long(&self) -> bool {
        self.tokens > TOKENS_MAX && self.token.kind != Kind::End
    }

    /// The token that lies `ahead` places after the next one.
    pub(super) fn peek(&self, ahead: usize) -> Token<'a> {
        (0..ahead).fold(self.token, |token, _| Dialect::Statement.token_at(self.text, token.end()))
    }

    /// The first byte after `token` that is not ASCII white space. It may begin a comment.
    pub(super) fn byte_after(&self, token: Token<'_>) -> Option<u8> {
        self.text.as_bytes()[token.end()..].trim_ascii_start().first().copied()
    }

    /// Runs `parse`, and takes no token unless it yields something. It must read no marker.
    pub(super) fn attempt<T>(&mut self, parse: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let before = (self.token, self.tokens);
        let parsed = parse(self);
        if parsed.is_none() {
            (self.token, self.tokens) = before;
        }
        parsed
    }

    pub(super) fn column(&mut self) -> Result<String> {
        self.name("a column name")
    }

    /// `name` or `keyspace.name`
    pub(super) fn qualified_name(&mut self, what: &str) -> Result<Name> {
        self.keyspace_and_name(what).map(|(keyspace, name)| Name { keyspace, name })
    }

    /// The form of the current token, if it is a constant.
    pub(super) fn literal(&self) -> Option<LiteralKind> {
        let Kind::Literal(form) = self.token.kind else { return None };
        Some(match form {
            Constant::String => LiteralKind::String,
            Constant::Integer => LiteralKind::Integer,
            Constant::Float => LiteralKind::Float,
            Constant::Boolean => LiteralKind::Boolean,
            Constant::Uuid => LiteralKind::Uuid,
            Constant::Hex => LiteralKind::Hex,
            Constant::Duration => LiteralKind::Duration,
        })
    }

    pub(super) fn is_literal(&self, kind: LiteralKind) -> bool {
        self.literal() == Some(kind)
    }

    /// Registers a bind marker and returns its position.
    pub(super) fn add_marker(&mut self, name: Option<String>) -> Result<usize> {
        if self.markers.len() == MARKERS_MAX {
            return Err(Error::invalid(format!("the statement has more than {MARKERS_MAX} bind markers; split it")));
        }
        self.markers.push(name);
        Ok(self.markers.len() - 1)
    }

    /// Runs `parse` one level deeper.
    pub(super) fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.reach(self.depth + 1)?;
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    /// Runs `parse` on a chain such as `a + b + c`, which calls [`Parser::lengthen_chain`] for each operator.
    pub(super) fn chain<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let outside = std::mem::replace(&mut self.deepest, self.depth);
        let parsed = parse(self);
        self.deepest = self.deepest.max(outside);
        parsed
    }

    /// An operator puts everything on its left one level deeper in the tree.
    pub(super) fn lengthen_chain(&mut self) -> Result<()> {
        self.reach(self.deepest + 1)
    }

    fn reach(&mut self, depth: usize) -> Result<()> {
        if depth > NESTING_MAX {
            return Err(
                self.error(&format!("the expression has more than {NESTING_MAX} levels of nesting and operators"))
            );
        }
        self.deepest = self.deepest.max(depth);
        Ok(())
    }

    /// A syntax error at the next token. As in Cassandra, lines count from 1 and columns from 0.
    pub(super) fn error(&self, message: &str) -> Error {
        let before = &self.text[..self.token.at];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|c| *c != '\n').count();
        Error::syntax(format!("line {line}:{column} {message}"))
    }
}

impl<'a> Cursor<'a> for Parser<'a> {
    type Error = Error;
    const RESERVED_HINT: &'static str = "a reserved word needs double quotes to be a name";

    fn token(&self) -> &Token<'a> {
        &self.token
    }

    fn advance(&mut self) -> Token<'a> {
        let taken = self.token;
        if let Some(normalizer) = &mut self.normalizer {
            normalizer.push(taken);
        }
        self.token = self.peek(1);
        self.tokens += 1;
        if self.is_too_long() {
            self.token.kind = Kind::Invalid("");
        }
        taken
    }

    fn unexpected(&self, expected: &str) -> Error {
        if self.is_too_long() {
            return Error::invalid(format!(
                "the statement has more than {TOKENS_MAX} tokens; split it, or bind its values"
            ));
        }

        let found = match self.token.kind {
            Kind::Unclosed("*/") => return self.error("this comment has no closing */"),
            Kind::Unclosed("\"") => return self.error("this name has no closing \""),
            Kind::Unclosed(mark) => return self.error(&format!("this string has no closing {mark}")),
            Kind::Invalid(reason) => return self.error(reason),
            Kind::Symbol if ["%s", "%("].iter().any(|marker| self.text[self.token.at..].starts_with(marker)) => {
                return self.error(&format!("found '%', expected {expected}; a marker is ? or :name, not %s"));
            }
            Kind::End => "the end of the statement".to_owned(),
            // It may be a password.
            Kind::Literal(Constant::String) => "a string".to_owned(),
            Kind::Symbol => format!("'{}'", self.token.text),
            _ => self.token.text.chars().take(SHOWN_MAX_CHARS).collect(),
        };
        self.error(&format!("found {found}, expected {expected}"))
    }
}
