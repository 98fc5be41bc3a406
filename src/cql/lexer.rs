//! Splits text into tokens with their line and column, one at a time.
//!
//! ```text
//! word      letter, then letters, digits, _          kept as written; the parser lowercases it if it is a name
//! quoted    "..."   with "" for a quote              a case-sensitive name
//! text      '...'   with '' for a quote, or $$...$$
//! number    -, digits
//! constant  any other literal: 0.01, 1e-4, 0xcafe, 5s, a UUID
//! comment   -- or // to the end of the line, /* to */
//! ```
//!
//! A line ends with LF, CR LF or CR. A byte order mark counts as white space.

use std::fmt;

use super::problem::Place;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// A token and where it begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) kind: Kind,
    pub(super) place: Place,
    /// Whether no other token ends on its line before it.
    pub(super) starts_line: bool,
}

/// What a token is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kind {
    Word(String),
    Quoted(String),
    Text(String),
    Number(String),
    Constant(String),
    Symbol(char),
    /// Not a token, for this reason.
    Invalid(String),
    End,
}

/// As it is named in an error.
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Word(text) | Kind::Number(text) | Kind::Constant(text) => write!(f, "{}", shortened(text)),
            Kind::Quoted(name) => write!(f, "\"{}\"", shortened(name)),
            Kind::Text(text) => write!(f, "the string '{}'", shortened(text)),
            Kind::Symbol(symbol) => write!(f, "'{symbol}'"),
            Kind::Invalid(reason) => f.write_str(reason),
            Kind::End => write!(f, "the end of the input"),
        }
    }
}

/// An error must not repeat a whole file.
fn shortened(text: &str) -> String {
    const SHOWN_CHARS: usize = 60;
    match text.char_indices().nth(SHOWN_CHARS) {
        Some((at, _)) => format!("{}...", &text[..at]),
        None => text.to_owned(),
    }
}

pub(super) struct Lexer<'a> {
    rest: &'a str,
    place: Place,
    cr_ends_comment: bool,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a str, cr_ends_comment: bool) -> Lexer<'a> {
        Lexer { rest: text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text), place: Place::START, cr_ends_comment }
    }

    /// The next token; [`Kind::End`] from the end of the text on.
    pub(super) fn next_token(&mut self) -> Token {
        let before = self.place;
        let (place, kind) = match self.skip_blanks() {
            Ok(()) => (self.place, self.kind()),
            Err(comment) => (comment, Kind::Invalid("the comment that begins here has no closing */".to_owned())),
        };
        Token { kind, place, starts_line: place.line > before.line }
    }

    fn kind(&mut self) -> Kind {
        let Some(first) = self.rest.chars().next() else { return Kind::End };
        if starts_with_uuid(self.rest) {
            return Kind::Constant(self.take(UUID_BYTES).to_owned());
        }
        if let Some(length) = number_length(self.rest) {
            let literal = self.take(length).to_owned() + self.run(is_word_char);
            let is_integer = literal.bytes().skip(1).all(|digit| digit.is_ascii_digit());
            return if is_integer { Kind::Number(literal) } else { Kind::Constant(literal) };
        }
        let unclosed = |what, end| Kind::Invalid(format!("the {what} that begins here has no closing {end}"));
        match first {
            '\'' => self.enclosed('\'').map_or_else(|| unclosed("text", "'"), Kind::Text),
            '"' => self.enclosed('"').map_or_else(|| unclosed("name", "\""), Kind::Quoted),
            '$' if self.accept("$$") => {
                self.until("$$").map_or_else(|| unclosed("text", "$$"), |text| Kind::Text(text.to_owned()))
            }
            'A'..='Z' | 'a'..='z' => Kind::Word(self.run(is_word_char).to_owned()),
            _ => {
                self.take(first.len_utf8());
                Kind::Symbol(first)
            }
        }
    }

    /// The text between two quotes, in which a doubled quote stands for one. `None` without a closing quote.
    fn enclosed(&mut self, quote: char) -> Option<String> {
        let mut bytes = [0; 4];
        let quote = &*quote.encode_utf8(&mut bytes);
        self.accept(quote);
        let mut content = self.until(quote)?.to_owned();
        while self.accept(quote) {
            content += quote;
            content += self.until(quote)?;
        }
        Some(content)
    }

    /// Skips white space and comments. The error is the position of a comment that never ends.
    fn skip_blanks(&mut self) -> Result<(), Place> {
        let cr_ends_comment = self.cr_ends_comment;
        loop {
            self.run(|c| c.is_whitespace() || c == BYTE_ORDER_MARK);
            let place = self.place;
            if self.accept("--") || self.accept("//") {
                self.run(|c| c != '\n' && !(c == '\r' && cr_ends_comment));
            } else if self.accept("/*") {
                self.until("*/").ok_or(place)?;
            } else {
                return Ok(());
            }
        }
    }

    /// Takes the text before `end`, and `end`. Without one it takes everything and returns `None`.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let text = self.take(self.rest.find(end).unwrap_or(self.rest.len()));
        self.accept(end).then_some(text)
    }

    fn run(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        self.take(self.rest.find(|c| !belongs(c)).unwrap_or(self.rest.len()))
    }

    fn accept(&mut self, symbols: &str) -> bool {
        let found = self.rest.starts_with(symbols);
        if found {
            self.take(symbols.len());
        }
        found
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        for (at, c) in taken.char_indices() {
            if c == '\n' || (c == '\r' && !self.rest[at + 1..].starts_with('\n')) {
                self.place = Place { line: self.place.line.saturating_add(1), column: 1 };
            } else {
                self.place.column = self.place.column.saturating_add(1);
            }
        }
        self.rest = rest;
        taken
    }
}

const UUID_BYTES: usize = 36;

pub(super) fn starts_with_uuid(text: &str) -> bool {
    let fits = |(at, byte): (usize, &u8)| match at {
        8 | 13 | 18 | 23 => *byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    text.as_bytes().get(..UUID_BYTES).is_some_and(|bytes| bytes.iter().enumerate().all(fits))
}

/// The length of the number at the start of `text`: `-12`, `0.5`, `1.0E-4`.
pub(super) fn number_length(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let digits_from = |at: usize| {
        let digits = bytes.iter().skip(at).take_while(|byte| byte.is_ascii_digit()).count();
        (digits > 0).then_some(at + digits)
    };
    let mut end = digits_from(usize::from(text.starts_with('-')))?;
    if bytes.get(end) == Some(&b'.') {
        end = digits_from(end + 1).unwrap_or(end + 1);
    }
    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
        end = digits_from(end + 1 + sign).unwrap_or(end);
    }
    Some(end)
}

/// Whether a word may go on with `c`.
fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Whether `name`, written without quotes, is read as itself: a lower-case word that CQL does not keep for itself.
pub(super) fn is_plain_name(name: &str) -> bool {
    let plain = name.chars().all(|c| is_word_char(c) && !c.is_ascii_uppercase());
    plain && name.starts_with(|c: char| c.is_ascii_lowercase()) && !is_reserved(name) && !ONCE_RESERVED.contains(&name)
}

/// Whether CQL keeps `word` (in lower case) for itself.
pub(super) fn is_reserved(word: &str) -> bool {
    RESERVED.contains(&word)
}

/// Words that Cassandra 3 reserved. They are accepted as names, and printed in quotes.
const ONCE_RESERVED: [&str; 5] = ["default", "mbean", "mbeans", "replace", "unset"];

/// The words that CQL does not take as names unless they are quoted.
const RESERVED: [&str; 57] = [
    "add",
    "allow",
    "alter",
    "and",
    "apply",
    "asc",
    "authorize",
    "batch",
    "begin",
    "by",
    "columnfamily",
    "create",
    "delete",
    "desc",
    "describe",
    "drop",
    "entries",
    "execute",
    "from",
    "full",
    "grant",
    "if",
    "in",
    "index",
    "infinity",
    "insert",
    "into",
    "is",
    "keyspace",
    "limit",
    "materialized",
    "modify",
    "nan",
    "norecursive",
    "not",
    "null",
    "of",
    "on",
    "or",
    "order",
    "primary",
    "rename",
    "revoke",
    "schema",
    "select",
    "set",
    "table",
    "to",
    "token",
    "truncate",
    "unlogged",
    "update",
    "use",
    "using",
    "view",
    "where",
    "with",
];
