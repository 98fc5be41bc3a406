//! The types that a constant can have, and its value as one of them.

use bytes::Bytes;
use trefoil_model::Type;

use super::fit::Fit;
use super::receiver::Receiver;
use crate::syntax::{Literal, LiteralKind};
use crate::values::{Decimal, NUMERIC_TYPES, Number, canonical, text};
use crate::{Error, Result};

/// The maximum number of characters of a constant that an error message quotes.
const SHOWN_MAX_CHARS: usize = 60;

/// The type that suits the constant best.
pub(crate) fn preferred_type(Literal { kind, text }: &Literal) -> Type {
    match kind {
        LiteralKind::String if text.is_ascii() => Type::Ascii,
        LiteralKind::String => Type::Text,
        LiteralKind::Integer if text.parse::<i32>().is_ok() => Type::Int,
        LiteralKind::Integer if text.parse::<i64>().is_ok() => Type::BigInt,
        LiteralKind::Integer => Type::VarInt,
        LiteralKind::Float if is_double(text) => Type::Double,
        LiteralKind::Float => Type::Decimal,
        LiteralKind::Boolean => Type::Boolean,
        LiteralKind::Uuid if text.as_bytes().get(14) == Some(&b'1') => Type::TimeUuid,
        LiteralKind::Uuid => Type::Uuid,
        LiteralKind::Hex => Type::Blob,
        LiteralKind::Duration => Type::Duration,
    }
}

/// Whether a double keeps all digits of the number.
fn is_double(text: &str) -> bool {
    let Ok(written) = Decimal::parse(text) else { return text == "NaN" || text.ends_with("Infinity") };
    let kept = Number::Double(text.parse().unwrap_or(f64::NAN)).to_decimal();
    let digits = |number: Decimal| number.unscaled.to_string().trim_end_matches('0').to_owned();
    kept.is_ok_and(|kept| digits(kept) == digits(written))
}

pub(super) fn fit(literal: &Literal, ty: &Type) -> Fit {
    match is_assignable(literal.kind, ty) {
        true if preferred_type(literal) == *ty => Fit::Exact,
        is_assignable => Fit::weak_if(is_assignable),
    }
}

fn is_assignable(kind: LiteralKind, ty: &Type) -> bool {
    let is_time = matches!(ty, Type::Date | Type::Time | Type::Timestamp);
    match kind {
        LiteralKind::String => is_time || matches!(ty, Type::Ascii | Type::Text | Type::Inet),
        LiteralKind::Integer => is_time || NUMERIC_TYPES.contains(ty) || *ty == Type::Duration,
        LiteralKind::Float => matches!(ty, Type::Float | Type::Double | Type::Decimal),
        LiteralKind::Boolean => *ty == Type::Boolean,
        LiteralKind::Uuid => matches!(ty, Type::Uuid | Type::TimeUuid),
        LiteralKind::Hex => matches!(ty, Type::Blob | Type::TinyInt),
        LiteralKind::Duration => *ty == Type::Duration,
    }
}

pub(super) fn value(literal: &Literal, Receiver { name, ty, .. }: &Receiver) -> Result<Bytes> {
    let value = match literal.kind {
        kind if !is_assignable(kind, ty) => {
            let kind = format!("{kind:?}").to_uppercase();
            let shown = shown(literal);
            let own = preferred_type(literal);
            return Err(Error::invalid(format!(
                "Invalid {kind} constant {shown} for {name} of type {ty}: it is a constant of type {own}"
            )));
        }
        LiteralKind::Hex => text::parse(&Type::Blob, &literal.text)
            .and_then(|bytes| canonical(ty, bytes).map_err(|error| error.message)),
        LiteralKind::String => text::parse_quoted(ty, &literal.text),
        _ => text::parse(ty, &literal.text),
    };
    value.map_err(|reason| Error::invalid(format!("{} is not valid for {name} of type {ty}: {reason}", shown(literal))))
}

fn shown(literal: &Literal) -> String {
    literal.to_string().chars().take(SHOWN_MAX_CHARS).collect()
}
