//! Splits CQL text into tokens that borrow from it, for statements, schema scripts and the shell.
//!
//! All three agree on where strings, quoted names and comments end. A [`Dialect`] selects what counts as white space,
//! and which constants and operators are recognized.

use super::constants::{Constant, constant, unchecked_length, word_length};

pub(super) const BYTE_ORDER_MARK: char = '\u{feff}';
const TWO_CHARACTER_SYMBOLS: [&str; 6] = ["<=", ">=", "!=", "+=", "-=", ".."];

/// The kind of text that is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// A statement, as Cassandra reads it: the longest match wins, and a minus sign belongs to the number that follows
    /// it, so `a-1` is two tokens.
    Statement,
    /// A schema script. Any Unicode white space or byte order mark separates tokens, and every symbol is one character.
    Schema {
        /// Whether CR ends a line comment, as LF does.
        cr_ends_comment: bool,
    },
    /// The shell's input, which may be incomplete. Comments and line ends are tokens, and digits are part of words.
    Shell,
}

/// A token and where it is.
#[derive(Debug, Clone, Copy)]
pub struct Token<'a> {
    /// The token's class.
    pub kind: Kind,
    /// As written, with its quotes.
    pub text: &'a str,
    /// The offset of its first byte.
    pub at: usize,
}

/// The classes of tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A keyword, or a name without quotes.
    Word,
    /// A name in double quotes.
    Quoted,
    /// A constant. Outside [`Dialect::Statement`], only a string.
    Literal(Constant),
    /// In [`Dialect::Schema`], a UUID or a number with any suffix: `12`, `1e-4`, `0xcafe`, `5s`.
    Numeric,
    /// An operator, or any other character.
    Symbol,
    /// In [`Dialect::Shell`], a comment without the end of its line.
    Comment,
    /// In [`Dialect::Shell`], CR or LF.
    LineEnd,
    /// A string, name or comment that lacks this closing mark. It extends to the end of the text.
    Unclosed(&'static str),
    /// In [`Dialect::Statement`], not a token, for this reason.
    Invalid(&'static str),
    /// The end of the text.
    End,
}

impl Token<'_> {
    /// Whether it is this symbol, or this keyword in any case.
    pub fn is(&self, expected: &str) -> bool {
        matches!(self.kind, Kind::Word | Kind::Symbol) && self.text.eq_ignore_ascii_case(expected)
    }

    /// Whether it is one of these keywords, which are separated by spaces.
    pub fn is_any(&self, keywords: &str) -> bool {
        keywords.split(' ').any(|keyword| self.is(keyword))
    }

    /// Whether it can be the name of a column, a table or the like.
    pub fn is_name(&self) -> bool {
        self.kind == Kind::Quoted || (self.kind == Kind::Word && !is_reserved(&self.text.to_ascii_lowercase()))
    }

    /// Whether it is a comment or a line end.
    pub fn is_layout(&self) -> bool {
        matches!(self.kind, Kind::Comment | Kind::LineEnd)
    }

    /// The offset after its last byte.
    pub fn end(&self) -> usize {
        self.at + self.text.len()
    }

    /// The content of a word, even a reserved one, or of a quoted name.
    pub fn name(&self) -> Option<String> {
        matches!(self.kind, Kind::Word | Kind::Quoted).then(|| self.content())
    }

    /// The token's value: without quotes and escapes, or in lower case if it is a word.
    pub fn content(&self) -> String {
        let inside = |quotes: usize| &self.text[quotes..self.text.len() - quotes];
        match self.kind {
            Kind::Word => self.text.to_ascii_lowercase(),
            Kind::Quoted => inside(1).replace("\"\"", "\""),
            Kind::Literal(Constant::String) if self.text.starts_with('$') => inside(2).to_owned(),
            Kind::Literal(Constant::String) => inside(1).replace("''", "'"),
            Kind::Literal(Constant::Float) => match self.text.to_ascii_lowercase().as_str() {
                "nan" | "-nan" => "NaN".to_owned(),
                "infinity" => "Infinity".to_owned(),
                "-infinity" => "-Infinity".to_owned(),
                _ => self.text.to_owned(),
            },
            _ => self.text.to_owned(),
        }
    }
}

/// All tokens of the shell's input.
pub fn tokens(text: &str) -> impl Iterator<Item = Token<'_>> {
    let next = move |at| Some(Dialect::Shell.token_at(text, at)).filter(|token| token.kind != Kind::End);
    std::iter::successors(next(0), move |token| next(token.end()))
}

/// The tokens of the shell's input without comments and line ends.
pub fn words(text: &str) -> impl Iterator<Item = Token<'_>> {
    tokens(text).filter(|token| !token.is_layout())
}

impl Dialect {
    /// The first token of `text` at or after the offset `at`, which is 0 or the end of a token.
    pub fn token_at(self, text: &str, mut at: usize) -> Token<'_> {
        loop {
            let rest = text[at..].trim_start_matches(|c| self.is_blank(c));
            at = text.len() - rest.len();
            let (kind, length) = self.scan(rest);
            if kind != Kind::Comment || self == Dialect::Shell {
                return Token { kind, text: &rest[..length], at };
            }
            at += length;
        }
    }

    fn is_blank(self, c: char) -> bool {
        match self {
            Dialect::Statement => matches!(c, ' ' | '\t' | '\n' | '\r'),
            Dialect::Shell if matches!(c, '\n' | '\r') => false,
            // Concatenated files have byte order marks between their statements.
            Dialect::Schema { .. } | Dialect::Shell => c.is_whitespace() || c == BYTE_ORDER_MARK,
        }
    }

    /// The kind and length of the token with which `text` begins.
    fn scan(self, text: &str) -> (Kind, usize) {
        const STRING: Kind = Kind::Literal(Constant::String);
        let Some(first) = text.chars().next() else { return (Kind::End, 0) };
        let enclosed =
            |kind, mark, length: Option<usize>| length.map_or((Kind::Unclosed(mark), text.len()), |n| (kind, n));
        let until = |mark| text[2..].find(mark).map(|end| end + 4);

        match first {
            ',' | '(' | ')' | '?' | '=' | ';' => (Kind::Symbol, 1),
            '\n' | '\r' => (Kind::LineEnd, 1),
            '\'' => enclosed(STRING, "'", quoted_length(text, '\'')),
            '"' => match quoted_length(text, '"') {
                Some(2) if self == Dialect::Statement => (Kind::Invalid("a name cannot be empty"), 2),
                length => enclosed(Kind::Quoted, "\"", length),
            },
            '$' if text.starts_with("$$") => enclosed(STRING, "$$", until("$$")),
            '/' if text.starts_with("/*") => enclosed(Kind::Comment, "*/", until("*/")),
            '-' | '/' if text[1..].starts_with(first) => {
                let cr_ends_comment = self != Dialect::Schema { cr_ends_comment: false };
                (Kind::Comment, text.find(|c| c == '\n' || (c == '\r' && cr_ends_comment)).unwrap_or(text.len()))
            }
            _ => match self.own_token(text) {
                Some(token) => token,
                None if first.is_ascii_alphabetic() => (Kind::Word, word_length(text)),
                None => (Kind::Symbol, first.len_utf8()),
            },
        }
    }

    /// The constant, operator or word at the start of `text` that only this dialect knows.
    fn own_token(self, text: &str) -> Option<(Kind, usize)> {
        match self {
            Dialect::Statement => constant(text).map(|(form, length)| (Kind::Literal(form), length)).or_else(|| {
                TWO_CHARACTER_SYMBOLS.iter().any(|symbol| text.starts_with(symbol)).then_some((Kind::Symbol, 2))
            }),
            Dialect::Schema { .. } => unchecked_length(text).map(|length| (Kind::Numeric, length)),
            Dialect::Shell => Some((Kind::Word, word_length(text))).filter(|(_, length)| *length > 0),
        }
    }
}

/// The length of a quoted token, including its closing quote; `None` if it has none. A doubled quote does not close it.
fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut end = 0;
    while text[end..].starts_with(quote) {
        end += text[end + 1..].find(quote)? + 2;
    }
    Some(end)
}

/// Whether `name`, written without quotes, is read as itself: a lower-case word, neither reserved nor a constant.
pub(super) fn is_plain_name(name: &str) -> bool {
    // Cassandra 3 reserved these. They are accepted as names, and printed in quotes.
    const ONCE_RESERVED: [&str; 5] = ["default", "mbean", "mbeans", "replace", "unset"];
    let plain = word_length(name) == name.len() && !name.contains(|c: char| c.is_ascii_uppercase());
    let is_word = plain && name.starts_with(|c: char| c.is_ascii_lowercase()) && constant(name).is_none();
    is_word && !is_reserved(name) && !ONCE_RESERVED.contains(&name)
}

/// Whether a word, in lower case, needs quotes to be a name.
#[rustfmt::skip]
fn is_reserved(word: &str) -> bool {
    matches!(
        word,
        "add" | "allow" | "alter" | "and" | "apply" | "asc" | "authorize" | "batch" | "begin" | "by" | "columnfamily"
            | "create" | "delete" | "desc" | "describe" | "drop" | "entries" | "execute" | "from" | "full" | "grant"
            | "if" | "in" | "index" | "infinity" | "insert" | "into" | "is" | "keyspace" | "limit" | "materialized"
            | "modify" | "nan" | "norecursive" | "not" | "null" | "of" | "on" | "or" | "order" | "primary"
            | "rename" | "revoke" | "schema" | "select" | "set" | "table" | "to" | "token" | "truncate" | "unlogged"
            | "update" | "use" | "using" | "view" | "where" | "with"
    )
}
