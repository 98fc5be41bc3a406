//! Parses the types in hints and casts.

use std::sync::Arc;

use trefoil_meta::cql::Cursor;
use trefoil_meta::cql::lexer::Kind;
use trefoil_model::{TYPE_DEPTH_MAX, Type, UserType};

use super::parser::Parser;
use crate::Result;

/// A type such as `int`, which is made of no others.
pub(super) fn scalar(parser: &mut Parser) -> Result<Type> {
    accept_scalar(parser).ok_or_else(|| parser.unexpected("a scalar type, such as int or text"))
}

fn accept_scalar(parser: &mut Parser) -> Option<Type> {
    parser.attempt(|parser| {
        let word = Some(parser.advance()).filter(|token| token.kind == Kind::Word)?;
        Type::from_word(&word.content())
    })
}

/// Takes a type if one is next. Only the token after it shows whether it was meant as one, so there are no errors.
pub(super) fn accept(parser: &mut Parser) -> Option<Type> {
    parser.attempt(|parser| any(parser, 0))
}

fn any(parser: &mut Parser, depth: usize) -> Option<Type> {
    if let Some(ty) = accept_scalar(parser) {
        return Some(ty);
    }
    if parser.peek(1).is("<") {
        // Each level may be wrapped in `frozen`.
        return if depth < 2 * TYPE_DEPTH_MAX { composite(parser, depth + 1) } else { None };
    }

    let first = name(parser)?;
    let definition =
        if parser.accept(".") { UserType::named(first, name(parser)?) } else { UserType::named("", first) };
    Some(Type::User { definition: Arc::new(definition), frozen: false })
}

fn name(parser: &mut Parser) -> Option<String> {
    parser.token.is_name().then(|| parser.advance().content())
}

fn composite(parser: &mut Parser, depth: usize) -> Option<Type> {
    let word = parser.advance().text.to_ascii_lowercase();
    parser.advance();
    let first = any(parser, depth)?.freeze();

    let ty = match word.as_str() {
        "frozen" => first,
        "list" => Type::List { element: Arc::new(first), frozen: false },
        "set" => Type::Set { element: Arc::new(first), frozen: false },
        "map" if parser.accept(",") => {
            Type::Map { key: Arc::new(first), value: Arc::new(any(parser, depth)?.freeze()), frozen: false }
        }
        "vector" if parser.accept(",") => {
            Type::Vector { element: Arc::new(first), dimension: parser.advance().text.parse().ok()? }
        }
        "tuple" => {
            let mut elements = vec![first];
            while parser.accept(",") {
                elements.push(any(parser, depth)?.freeze());
            }
            Type::Tuple(elements.into())
        }
        _ => return None,
    };
    parser.accept(">").then_some(ty)
}
