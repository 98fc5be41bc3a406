//! The state of the parser of schema scripts: its cursor, with line and column, and the values that statements share.

use std::ops::Range;

use super::cursor::Cursor;
use super::lexer::{BYTE_ORDER_MARK, Dialect, Kind, Token};
use super::problem::{Parsed, Place, Problem, ProblemKind};
use super::script::{PROBLEMS_MAX, Settings};

/// The most tokens in one statement of a script.
const STATEMENT_MAX_TOKENS: usize = 20_000;
/// The most characters of a token that an error quotes.
const SHOWN_MAX_CHARS: usize = 60;

/// The rules by which text is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The rules of [`super::Script::parse`].
    Script,
    /// The rules of [`super::parse`]: no size limits, and only LF ends a comment.
    Plain,
}

/// The information about the current statement that is collected besides its syntax tree.
#[derive(Debug, Default)]
pub(super) struct Findings {
    tokens: usize,
    /// The keyspace and the table or type that it names first; the latter is empty for a keyspace.
    pub(super) subject: Option<(String, String)>,
    /// See [`super::Item::inert`].
    pub(super) inert: Vec<String>,
    /// See [`super::Item::notices`].
    pub(super) notices: Vec<String>,
    /// ScyllaDB describes vector indexes without a semicolon.
    pub(super) may_lack_semicolon: bool,
}

pub(super) struct Parser<'a> {
    text: &'a str,
    /// The next token, and where it begins.
    pub(super) token: Token<'a>,
    place: Place,
    /// Whether no other token ends on its line before it.
    pub(super) starts_line: bool,
    /// Whether space or a comment precedes it.
    pub(super) is_apart: bool,
    mode: Mode,
    /// The settings, whose keyspace USE changes.
    pub(super) settings: Settings,
    pub(super) findings: Findings,
    pub(super) problems: Vec<Problem>,
}

impl<'a> Parser<'a> {
    pub(super) fn new(text: &'a str, settings: Settings, mode: Mode) -> Parser<'a> {
        let mut parser = Parser {
            text: text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text),
            token: Token { kind: Kind::End, text: "", at: 0 },
            place: Place::START,
            starts_line: false,
            is_apart: false,
            mode,
            settings,
            findings: Findings::default(),
            problems: Vec::new(),
        };
        parser.skip();
        parser
    }

    /// Records a problem after which the statement can still be parsed.
    pub(super) fn report(&mut self, problem: Problem) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(problem);
        }
    }

    /// Skips a token without counting it: it belongs to no statement, or to one that has failed.
    pub(super) fn skip(&mut self) {
        let taken = self.token;
        let end = self.place_after(self.place, taken.at..taken.end());

        let dialect = Dialect::Schema { cr_ends_comment: self.mode == Mode::Script };
        self.token = dialect.token_at(self.text, taken.end());
        self.place = self.place_after(end, taken.end()..self.token.at);
        self.starts_line = self.place.line > end.line;
        self.is_apart = self.token.at > taken.end();
    }

    /// Where the bytes `range` of the text end, if they begin at `place`. A line ends with LF, CR LF or CR.
    fn place_after(&self, mut place: Place, range: Range<usize>) -> Place {
        let rest = &self.text[range.start..];
        for (at, c) in self.text[range].char_indices() {
            if c == '\n' || (c == '\r' && !rest[at + 1..].starts_with('\n')) {
                place = Place { line: place.line.saturating_add(1), column: 1 };
            } else {
                place.column = place.column.saturating_add(1);
            }
        }
        place
    }

    pub(super) fn place(&self) -> Place {
        self.place
    }

    /// Whether the statement ends here.
    pub(super) fn is_at_end(&self) -> bool {
        self.token.kind == Kind::End || self.token.is(";")
    }

    /// Whether the statement ends here, or cannot be read further.
    pub(super) fn is_exhausted(&self) -> bool {
        self.is_at_end() || matches!(self.token.kind, Kind::Unclosed(_) | Kind::Invalid(_))
    }

    pub(super) fn is_integer(&self) -> bool {
        self.token.kind == Kind::Numeric && self.token.text.bytes().skip(1).all(|digit| digit.is_ascii_digit())
    }

    /// The content of the next token, if it is a string.
    pub(super) fn peek_text(&self) -> Option<String> {
        matches!(self.token.kind, Kind::Literal(_)).then(|| self.token.content())
    }

    /// The name of the keyspace that the statement is about.
    pub(super) fn keyspace_name(&mut self) -> Parsed<String> {
        let name = self.name("a keyspace name")?;
        self.findings.subject = Some((name.clone(), String::new()));
        Ok(name)
    }

    /// `keyspace.table`, or `table` in the keyspace in use.
    pub(super) fn table_name(&mut self) -> Parsed<(String, String)> {
        self.name_in_keyspace("a table name")
    }

    /// The name of the object that the statement is about: `keyspace.name`, or `name` in the keyspace in use.
    pub(super) fn name_in_keyspace(&mut self, what: &str) -> Parsed<(String, String)> {
        let place = self.place();
        let (keyspace, name) = self.keyspace_and_name(what)?;
        let Some(keyspace) = keyspace.or_else(|| self.settings.keyspace.clone()) else {
            let option = if self.mode == Mode::Script { ", or `schema apply --keyspace`" } else { "" };
            let expected = format!("KEYSPACE.{name}, or a preceding USE statement{option}");
            return Err(place.error(format!("No keyspace has been specified: found {name}, expected {expected}")));
        };

        let names = (keyspace, name);
        self.findings.subject = Some(names.clone());
        Ok(names)
    }

    /// `keyspace.name`, or `name` in `keyspace`.
    pub(super) fn qualified_name(&mut self, what: &str, keyspace: &str) -> Parsed<(String, String)> {
        let (written, name) = self.keyspace_and_name(what)?;
        Ok((written.unwrap_or_else(|| keyspace.to_owned()), name))
    }

    pub(super) fn text(&mut self, what: &str) -> Parsed<String> {
        let text = self.peek_text().ok_or_else(|| self.unexpected(what))?;
        self.advance();
        Ok(text)
    }

    /// A whole number, with or without quotes.
    pub(super) fn number(&mut self, what: &str) -> Parsed<u32> {
        let digits = if self.is_integer() { Some(self.token.content()) } else { self.peek_text() };
        let digits = digits.ok_or_else(|| self.unexpected(what))?;
        let out_of_range = || self.unexpected(&format!("{what}, 0 to {}", u32::MAX));
        let number = digits.parse().map_err(|_| Problem { kind: ProblemKind::Option, ..out_of_range() })?;
        self.advance();
        Ok(number)
    }

    /// A string, number, boolean or other constant, as text.
    pub(super) fn scalar(&mut self) -> Parsed<String> {
        match self.token.kind {
            Kind::Literal(_) | Kind::Numeric => Ok(self.advance().content()),
            Kind::Word if self.token.is_name() => Ok(self.advance().content()),
            _ => Err(self.unexpected("a string in single quotes, a number, true or false")),
        }
    }

    /// Takes one of these words, given in lower case.
    pub(super) fn accept_one_of(&mut self, words: &[&'static str]) -> Option<&'static str> {
        words.iter().copied().find(|word| self.accept(word))
    }

    /// One or more elements separated by commas, then `close`. As in Cassandra, extra commas may follow an element.
    pub(super) fn elements<T>(
        &mut self,
        close: &str,
        mut element: impl FnMut(&mut Parser) -> Parsed<T>,
    ) -> Parsed<Vec<T>> {
        let mut elements = Vec::new();
        loop {
            elements.push(element(self)?);
            if !self.token.is(",") && !self.token.is(close) {
                return Err(self.unexpected(&format!("',' or '{close}'")));
            }

            while self.accept(",") {}
            if self.accept(close) {
                return Ok(elements);
            }
        }
    }
}

impl<'a> Cursor<'a> for Parser<'a> {
    type Error = Problem;
    const RESERVED_HINT: &'static str = "this is a reserved word; put it in double quotes to use it as a name";

    fn token(&self) -> &Token<'a> {
        &self.token
    }

    fn advance(&mut self) -> Token<'a> {
        let taken = self.token;
        self.skip();
        self.findings.tokens += 1;
        if self.mode == Mode::Script && self.findings.tokens >= STATEMENT_MAX_TOKENS && !self.is_at_end() {
            self.token.kind = Kind::Invalid("");
        }
        taken
    }

    fn unexpected(&self, expected: &str) -> Problem {
        let error = |message: String| self.place.syntax_error(message);
        let unclosed = |what: &str, mark: &str| error(format!("the {what} that begins here has no closing {mark}"));

        let found = match self.token.kind {
            Kind::Unclosed("*/") => return unclosed("comment", "*/"),
            Kind::Unclosed("\"") => return unclosed("name", "\""),
            Kind::Unclosed(mark) => return unclosed("text", mark),
            // In this dialect, only `advance` makes a token invalid.
            Kind::Invalid(_) => return error(format!("the statement has more than {STATEMENT_MAX_TOKENS} tokens")),
            Kind::End => "the end of the input".to_owned(),
            Kind::Quoted => format!("\"{}\"", shortened(&self.token.content())),
            Kind::Literal(_) => format!("the string '{}'", shortened(&self.token.content())),
            Kind::Symbol => format!("'{}'", self.token.text),
            _ => shortened(self.token.text),
        };
        error(format!("found {found}, expected {expected}"))
    }
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(SHOWN_MAX_CHARS) {
        Some((at, _)) => format!("{}...", &text[..at]),
        None => text.to_owned(),
    }
}
