//! Parses terms and selectors. A selector is a term that may also read columns.
//!
//! ```text
//! sum       product (('+' | '-') product)*
//! product   signed (('*' | '/' | '%') signed)*
//! signed    '-' signed | primary, in a selector followed by .field, [key] or [from..to]
//! primary   constant | NULL | marker | [...] | {...} | (...) | (type) primary | CAST | call | column
//! ```

use trefoil_meta::cql::Cursor;
use trefoil_meta::cql::lexer::{Kind, Token};
use trefoil_model::Type;

use super::expr::{Arithmetic, Attribute, Expr, Literal, LiteralKind, Name};
use super::parser::Parser;
use super::types;
use crate::Result;

const ADDITIVE: [(&str, Arithmetic); 2] = [("+", Arithmetic::Add), ("-", Arithmetic::Subtract)];
const MULTIPLICATIVE: [(&str, Arithmetic); 3] =
    [("*", Arithmetic::Multiply), ("/", Arithmetic::Divide), ("%", Arithmetic::Remainder)];
const ATTRIBUTES: [(&str, Attribute); 3] =
    [("writetime", Attribute::WriteTime), ("maxwritetime", Attribute::MaxWriteTime), ("ttl", Attribute::Ttl)];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Term,
    Selector,
}

pub(super) fn term(parser: &mut Parser) -> Result<Expr> {
    sum(parser, Mode::Term)
}

pub(super) fn selector(parser: &mut Parser) -> Result<Expr> {
    sum(parser, Mode::Selector)
}

/// Takes a bind marker if one is next.
pub(super) fn marker(parser: &mut Parser) -> Result<Option<Expr>> {
    let name = parser.after(":", |parser| parser.name("the name of a bind marker"))?;
    if name.is_none() && !parser.accept("?") {
        return Ok(None);
    }
    Ok(Some(Expr::Marker(parser.add_marker(name)?)))
}

/// A marker, or a constant of one kind.
pub(super) fn marker_or(parser: &mut Parser, kind: LiteralKind, what: &str) -> Result<Expr> {
    if parser.is_literal(kind) {
        return Ok(Expr::Literal(Literal { kind, text: parser.advance().content() }));
    }
    marker(parser)?.ok_or_else(|| parser.unexpected(&format!("{what} or a bind marker")))
}

pub(super) fn integer(parser: &mut Parser) -> Result<Expr> {
    marker_or(parser, LiteralKind::Integer, "an integer")
}

/// Whether an expression can begin with this token.
pub(super) fn begins_expression(token: Token) -> bool {
    matches!(token.kind, Kind::Literal(_))
        || (token.is_name() && !token.is("AS"))
        || ["NULL", "TOKEN", "(", "[", "{", "?", ":", "-"].iter().any(|first| token.is(first))
}

/// Whether the token `ahead` places after the next one names a column rather than a function.
pub(super) fn is_column(parser: &Parser, ahead: usize) -> bool {
    parser.peek(ahead).is_name() && !is_call(parser, ahead)
}

fn is_call(parser: &Parser, ahead: usize) -> bool {
    let first = parser.peek(ahead);
    // The second token is needed only if a parenthesis, a point, a comment or unusual white space follows.
    if parser.byte_after(first).is_none_or(|byte| byte.is_ascii_graphic() && !b"(./-".contains(&byte)) {
        return false;
    }
    let second = parser.peek(ahead + 1);
    (first.is_name() || first.is("TOKEN")) && (second.is("(") || (second.is(".") && parser.peek(ahead + 3).is("(")))
}

fn sum(parser: &mut Parser, mode: Mode) -> Result<Expr> {
    operations(parser, mode, &ADDITIVE, |parser, mode| operations(parser, mode, &MULTIPLICATIVE, signed))
}

fn operations(
    parser: &mut Parser,
    mode: Mode,
    operators: &[(&str, Arithmetic)],
    operand: fn(&mut Parser, Mode) -> Result<Expr>,
) -> Result<Expr> {
    parser.chain(|parser| {
        let mut left = operand(parser, mode)?;
        // In `SET l = [1] + l` the term ends before the plus.
        while !(mode == Mode::Term && parser.token.is("+") && is_column(parser, 1))
            && let Some(operator) = parser.choose(operators)
        {
            parser.lengthen_chain()?;
            let right = parser.nested(|parser| operand(parser, mode))?;
            left = Expr::Arithmetic(Box::new(left), operator, Box::new(right));
        }
        Ok(left)
    })
}

fn signed(parser: &mut Parser, mode: Mode) -> Result<Expr> {
    match (parser.accept("-"), mode) {
        (true, Mode::Term) => Ok(Expr::Negate(Box::new(parser.nested(|parser| primary(parser, mode))?))),
        (true, Mode::Selector) => Ok(Expr::Negate(Box::new(parser.nested(|parser| signed(parser, mode))?))),
        (false, Mode::Term) => primary(parser, mode),
        (false, Mode::Selector) => with_parts(parser, |parser| primary(parser, mode)),
    }
}

/// Parses an expression with `whole`, and the fields, elements and slices that follow it.
fn with_parts(parser: &mut Parser, whole: impl FnOnce(&mut Parser) -> Result<Expr>) -> Result<Expr> {
    parser.chain(|parser| {
        let mut expr = whole(parser)?;
        while parser.token.is(".") || parser.token.is("[") {
            parser.lengthen_chain()?;
            expr = if parser.advance().is(".") {
                Expr::Field(Box::new(expr), parser.name("a field name")?)
            } else {
                parser.nested(|parser| element_or_slice(parser, Box::new(expr)))?
            };
        }
        Ok(expr)
    })
}

fn element_or_slice(parser: &mut Parser, collection: Box<Expr>) -> Result<Expr> {
    let expr = if parser.accept("..") {
        Expr::Slice(collection, None, Some(Box::new(term(parser)?)))
    } else {
        let key = Box::new(term(parser)?);
        match parser.accept("..") {
            true if parser.token.is("]") => Expr::Slice(collection, Some(key), None),
            true => Expr::Slice(collection, Some(key), Some(Box::new(term(parser)?))),
            false => Expr::Element(collection, key),
        }
    };
    parser.expect("]")?;
    Ok(expr)
}

fn primary(parser: &mut Parser, mode: Mode) -> Result<Expr> {
    if let Some(kind) = parser.literal() {
        return Ok(Expr::Literal(Literal { kind, text: parser.advance().content() }));
    }
    if let Some(marker) = marker(parser)? {
        return Ok(marker);
    }

    if parser.accept("NULL") {
        Ok(Expr::Null)
    } else if parser.accept("[") {
        parser.nested(|parser| parser.until("]", |parser| sum(parser, mode))).map(Expr::List)
    } else if parser.accept("{") {
        parser.nested(|parser| braces(parser, mode))
    } else if parser.token.is("(") {
        parser.nested(|parser| hint_or_tuple(parser, mode))
    } else if is_call(parser, 0) {
        parser.nested(|parser| call(parser, mode))
    } else if mode == Mode::Selector {
        parser.name("a column name or another selector").map(Expr::Column)
    } else if parser.token.is_name() {
        Err(parser.unexpected("a value (text needs single quotes)"))
    } else {
        Err(parser.unexpected("a value"))
    }
}

/// Parses the rest of a set, a map or a user-defined value after `{`.
fn braces(parser: &mut Parser, mode: Mode) -> Result<Expr> {
    if parser.accept("}") {
        return Ok(Expr::Set(Vec::new()));
    }
    if mode == Mode::Term && parser.token.is_name() && parser.peek(1).is(":") {
        let field = |parser: &mut Parser| Ok((parser.name("a field name")?, entry_value(parser, mode)?));
        return parser.until("}", field).map(Expr::Fields);
    }

    let first = sum(parser, mode)?;
    let expr = if parser.token.is(":") {
        let mut pairs = vec![(first, entry_value(parser, mode)?)];
        while parser.accept(",") {
            pairs.push((sum(parser, mode)?, entry_value(parser, mode)?));
        }
        Expr::Map(pairs)
    } else {
        let mut elements = vec![first];
        while parser.accept(",") {
            elements.push(sum(parser, mode)?);
        }
        Expr::Set(elements)
    };

    parser.expect("}")?;
    Ok(expr)
}

fn entry_value(parser: &mut Parser, mode: Mode) -> Result<Expr> {
    parser.expect(":")?;
    sum(parser, mode)
}

fn hint_or_tuple(parser: &mut Parser, mode: Mode) -> Result<Expr> {
    let hint = parser.attempt(|parser| {
        parser.advance();
        let ty = types::accept(parser)?;
        // `(a) - b` is a subtraction.
        (parser.accept(")") && begins_expression(parser.token) && !parser.token.is("-")).then_some(ty)
    });
    let Some(ty) = hint else { return parser.parenthesized(|parser| sum(parser, mode)).map(Expr::Tuple) };

    let mut inner = primary(parser, mode)?;
    if ty.any(&mut |ty| matches!(ty, Type::User { .. })) {
        keys_to_fields(&mut inner);
        note_user_types(parser, &ty);
    }
    Ok(Expr::Hint(ty, Box::new(inner)))
}

fn note_user_types(parser: &mut Parser, ty: &Type) {
    match ty {
        Type::User { definition, .. } => parser.hinted.push((parser.statement, definition.clone())),
        _ => {
            for part in ty.parts() {
                note_user_types(parser, part);
            }
        }
    }
}

/// Under a hint with a user-defined type, the names in `{a: 1}` are fields rather than columns.
fn keys_to_fields(expr: &mut Expr) {
    if let Expr::Map(pairs) = expr
        && pairs.iter().all(|(key, _)| matches!(key, Expr::Column(_)))
    {
        *expr = Expr::Fields(pairs.drain(..).map(|(key, value)| (key.to_string(), value)).collect());
    }
    if !matches!(expr, Expr::Hint(..)) {
        for child in expr.children_mut() {
            keys_to_fields(child);
        }
    }
}

fn call(parser: &mut Parser, mode: Mode) -> Result<Expr> {
    if parser.peek(1).is("(") {
        if parser.clause("CAST (")? {
            let inner = if mode == Mode::Term { primary(parser, mode)? } else { sum(parser, mode)? };
            parser.expect("AS")?;
            let ty = types::scalar(parser)?;
            parser.expect(")")?;
            return Ok(Expr::Cast(Box::new(inner), ty));
        }
        if mode == Mode::Selector && parser.token.is("COUNT") && parser.peek(2).is("*") {
            return parser.expect("COUNT ( * )").map(|()| Expr::CountRows);
        }
        if mode == Mode::Selector
            && let Some(attribute) = parser.choose(&ATTRIBUTES)
        {
            parser.expect("(")?;
            let column = with_parts(parser, |parser| parser.column().map(Expr::Column))?;
            parser.expect(")")?;
            return Ok(Expr::Attribute(attribute, Box::new(column)));
        }
    }

    let name = function_name(parser)?;
    parser.expect("(")?;
    let arguments = parser.until(")", |parser| sum(parser, mode))?;
    Ok(match (name.native(), arguments.as_slice()) {
        (Some("count"), [Expr::Literal(_)]) | (Some("count_rows"), []) if mode == Mode::Selector => Expr::CountRows,
        _ => Expr::Call(name, arguments),
    })
}

fn function_name(parser: &mut Parser) -> Result<Name> {
    let mut keyspace = None;
    if parser.peek(1).is(".") {
        keyspace = Some(parser.name("a keyspace name")?);
        parser.advance();
    }
    let name = if parser.accept("TOKEN") { "token".to_owned() } else { parser.name("a function name")? };
    Ok(Name { keyspace, name })
}
