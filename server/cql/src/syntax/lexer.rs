//! Splits a statement into tokens that borrow from its text.
//!
//! As in Cassandra, the longest match wins, and a minus sign belongs to the number that follows it: `a-1` is two tokens.
//! The core's lexer serves schema scripts, and tells neither the forms of constants nor operators apart.

use super::expr::LiteralKind;

const UUID_SHAPE: &[u8] = b"xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";
const ISO_DURATION_SHAPE: &[u8] = b"P9999-99-99T99:99:99";
/// Longer units come before their prefixes.
const DURATION_UNITS: [&str; 11] = ["mo", "ms", "us", "µs", "ns", "y", "w", "d", "h", "m", "s"];
const TWO_CHARACTER_SYMBOLS: [&str; 6] = ["<=", ">=", "!=", "+=", "-=", ".."];

/// A token and where it is.
#[derive(Debug, Clone, Copy)]
pub(super) struct Token<'a> {
    pub(super) kind: Kind,
    /// As written, with its quotes.
    pub(super) text: &'a str,
    /// The offset of its first byte.
    pub(super) at: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A keyword, or a name without quotes.
    Word,
    /// A name in double quotes.
    Quoted,
    Literal(LiteralKind),
    Symbol,
    /// Not a token, for this reason.
    Invalid(&'static str),
    End,
}

impl Token<'_> {
    /// Whether it is this symbol, or this keyword in any case.
    pub(super) fn is(&self, expected: &str) -> bool {
        matches!(self.kind, Kind::Word | Kind::Symbol) && self.text.eq_ignore_ascii_case(expected)
    }

    /// Whether it can be the name of a column, a table or the like.
    pub(super) fn is_name(&self) -> bool {
        self.kind == Kind::Quoted || (self.kind == Kind::Word && !is_reserved(&self.text.to_ascii_lowercase()))
    }

    /// What it stands for: without quotes and escapes, or in lower case if it is a word.
    pub(super) fn content(&self) -> String {
        let inside = |quotes: usize| &self.text[quotes..self.text.len() - quotes];
        match self.kind {
            Kind::Word => self.text.to_ascii_lowercase(),
            Kind::Quoted => inside(1).replace("\"\"", "\""),
            Kind::Literal(LiteralKind::String) if self.text.starts_with('$') => inside(2).to_owned(),
            Kind::Literal(LiteralKind::String) => inside(1).replace("''", "'"),
            Kind::Literal(LiteralKind::Float) => match self.text.to_ascii_lowercase().as_str() {
                "nan" | "-nan" => "NaN".to_owned(),
                "infinity" => "Infinity".to_owned(),
                "-infinity" => "-Infinity".to_owned(),
                _ => self.text.to_owned(),
            },
            _ => self.text.to_owned(),
        }
    }
}

/// The first token of `text` at or after the offset `at`.
pub(super) fn token_at(text: &str, mut at: usize) -> Token<'_> {
    loop {
        let rest = text[at..].trim_start_matches([' ', '\t', '\n', '\r']);
        at = text.len() - rest.len();
        if rest.starts_with("--") || rest.starts_with("//") {
            at += rest.find(['\n', '\r']).unwrap_or(rest.len());
        } else if let Some(end) = rest.strip_prefix("/*").and_then(|comment| comment.find("*/")) {
            at += end + 4;
        } else {
            let (kind, length) = scan(rest);
            return Token { kind, text: &rest[..length], at };
        }
    }
}

/// The kind and length of the token with which `text` begins.
fn scan(text: &str) -> (Kind, usize) {
    let Some(first) = text.chars().next() else { return (Kind::End, 0) };
    let unclosed = |reason| (Kind::Invalid(reason), text.len());
    let string = |length| (Kind::Literal(LiteralKind::String), length);
    match first {
        '\'' => quoted_length(text, '\'').map_or(unclosed("this string has no closing '"), string),
        '$' if text.starts_with("$$") => {
            text[2..].find("$$").map_or(unclosed("this string has no closing $$"), |end| string(end + 4))
        }
        '"' => match quoted_length(text, '"') {
            Some(2) => (Kind::Invalid("a name cannot be empty"), 2),
            Some(length) => (Kind::Quoted, length),
            None => unclosed("this name has no closing \""),
        },
        '/' if text.starts_with("/*") => unclosed("this comment has no closing */"),
        ',' | '(' | ')' | '?' | '=' | ';' => (Kind::Symbol, 1),
        _ if has_shape(text, UUID_SHAPE) => (Kind::Literal(LiteralKind::Uuid), UUID_SHAPE.len()),
        _ => match constant(text) {
            Some((kind, length)) => (Kind::Literal(kind), length),
            None if first.is_ascii_alphabetic() => (Kind::Word, word_length(text)),
            None if TWO_CHARACTER_SYMBOLS.iter().any(|symbol| text.starts_with(symbol)) => (Kind::Symbol, 2),
            None => (Kind::Symbol, first.len_utf8()),
        },
    }
}

/// A constant other than a string or a UUID.
fn constant(text: &str) -> Option<(LiteralKind, usize)> {
    if let Some(hex) = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        return Some((LiteralKind::Hex, 2 + hex.bytes().take_while(u8::is_ascii_hexdigit).count()));
    }
    let sign = usize::from(text.starts_with('-'));
    let unsigned = &text[sign..];
    let (kind, length) = if digits(unsigned) > 0 {
        match duration_length(unsigned) {
            0 => number(unsigned),
            length => (LiteralKind::Duration, length),
        }
    } else {
        let word = &unsigned[..word_length(unsigned)];
        let is_any = |words: [&str; 2]| words.iter().any(|other| word.eq_ignore_ascii_case(other));
        match iso_duration_length(unsigned) {
            Some(length) if length >= word.len() => (LiteralKind::Duration, length),
            _ if is_any(["nan", "infinity"]) => (LiteralKind::Float, word.len()),
            _ if sign == 0 && is_any(["true", "false"]) => (LiteralKind::Boolean, word.len()),
            _ => return None,
        }
    };
    Some((kind, sign + length))
}

fn number(text: &str) -> (LiteralKind, usize) {
    let whole = digits(text);
    let mut end = whole;
    // In `m[1..2]` the points are a range.
    let is_range = text[end..].starts_with("..") && !text[end..].starts_with("...");
    if text[end..].starts_with('.') && !is_range {
        end += 1 + digits(&text[end + 1..]);
    }
    if let Some(exponent) = text[end..].strip_prefix(['e', 'E']) {
        let unsigned = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
        if digits(unsigned) > 0 {
            end = text.len() - unsigned.len() + digits(unsigned);
        }
    }
    (if end == whole { LiteralKind::Integer } else { LiteralKind::Float }, end)
}

/// `1h30m`; 0 if there is none.
fn duration_length(text: &str) -> usize {
    let mut end = 0;
    loop {
        let unit_at = end + digits(&text[end..]);
        let follows =
            |unit: &&str| text.get(unit_at..unit_at + unit.len()).is_some_and(|it| it.eq_ignore_ascii_case(unit));
        match DURATION_UNITS.into_iter().find(follows) {
            Some(unit) if unit_at > end => end = unit_at + unit.len(),
            _ => return end,
        }
    }
}

/// `P1Y2M3DT4H5M6S`, `P2W` or `P0001-02-03T04:05:06`
fn iso_duration_length(text: &str) -> Option<usize> {
    text.strip_prefix('P')?;
    if has_shape(text, ISO_DURATION_SHAPE) {
        return Some(ISO_DURATION_SHAPE.len());
    }
    let parts = |start: usize, units: &str| {
        units.chars().fold(start, |end, unit| {
            let unit_at = end + digits(&text[end..]);
            if unit_at > end && text[unit_at..].starts_with(unit) { unit_at + 1 } else { end }
        })
    };
    let date = parts(1, "YMD");
    let time = text[date..].starts_with('T').then(|| parts(date + 1, "HMS")).filter(|end| *end > date + 1);
    Some(time.unwrap_or(date).max(parts(1, "W"))).filter(|end| *end > 1)
}

/// In `shape`, `x` is a hexadecimal digit and `9` a decimal one.
fn has_shape(text: &str, shape: &[u8]) -> bool {
    text.len() >= shape.len()
        && text.bytes().zip(shape).all(|(byte, expected)| match expected {
            b'x' => byte.is_ascii_hexdigit(),
            b'9' => byte.is_ascii_digit(),
            _ => byte == *expected,
        })
}

/// Up to and including the closing quote. A doubled quote does not close.
fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut end = 0;
    while text[end..].starts_with(quote) {
        end += text[end + 1..].find(quote)? + 2;
    }
    Some(end)
}

fn digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}

fn word_length(text: &str) -> usize {
    text.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count()
}

/// Whether a word, in lower case, needs quotes to be a name.
#[rustfmt::skip]
fn is_reserved(word: &str) -> bool {
    matches!(
        word,
        "add" | "allow" | "alter" | "and" | "apply" | "asc" | "authorize" | "batch" | "begin" | "by" | "columnfamily"
            | "create" | "delete" | "desc" | "describe" | "drop" | "entries" | "execute" | "from" | "full" | "grant"
            | "if" | "in" | "index" | "insert" | "into" | "is" | "keyspace" | "limit" | "materialized" | "modify"
            | "norecursive" | "not" | "null" | "of" | "on" | "or" | "order" | "primary" | "rename" | "revoke" | "schema"
            | "select" | "set" | "table" | "to" | "token" | "truncate" | "unlogged" | "update" | "use" | "using"
            | "view" | "where" | "with"
    )
}
