//! A mistake in CQL text, and its position.

use std::fmt;

use trefoil_model::Error;

/// The longest message, in characters. Names in a message come from the text and can have any length.
const MESSAGE_MAX_CHARS: usize = 600;

/// The result of parsing a part of a statement.
pub(super) type Parsed<T> = Result<T, Problem>;

/// A position in the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The line, from 1.
    pub line: u32,
    /// The column in characters, from 1.
    pub column: u32,
}

impl Place {
    pub(super) const START: Place = Place { line: 1, column: 1 };

    /// An invalid statement at this position. Control characters in `message` are escaped.
    pub fn error(self, message: impl AsRef<str>) -> Problem {
        let mut chars = message.as_ref().chars();
        let mut message = String::new();
        for c in chars.by_ref().take(MESSAGE_MAX_CHARS) {
            if c.is_control() { message.extend(c.escape_debug()) } else { message.push(c) }
        }
        if chars.next().is_some() {
            message += "...";
        }
        Problem { place: self, kind: ProblemKind::Invalid, message }
    }

    pub(super) fn syntax_error(self, message: impl AsRef<str>) -> Problem {
        Problem { kind: ProblemKind::Syntax, ..self.error(message) }
    }

    pub(super) fn option_error(self, message: impl AsRef<str>) -> Problem {
        Problem { kind: ProblemKind::Option, ..self.error(message) }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// The classes of mistakes that have different error codes in Cassandra.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProblemKind {
    /// The text does not follow the grammar, or names an unknown option.
    Syntax,
    /// An option has an invalid value.
    Option,
    /// The statement is well-formed, but invalid or not supported.
    Invalid,
}

/// A mistake in CQL text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {message}")]
pub struct Problem {
    /// The position of the mistake.
    pub place: Place,
    /// The class of the mistake.
    pub kind: ProblemKind,
    /// The description, in one line without control characters.
    pub message: String,
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Error {
        Error::invalid(problem.place.to_string(), problem.message)
    }
}
