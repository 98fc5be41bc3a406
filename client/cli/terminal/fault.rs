//! Errors in an input file, and the position at which an import stopped because of one.

use std::fmt;

use super::wording::{count, escaped};

/// The advice for a fault that also puts the earlier lines in doubt.
pub const START_AGAIN: &str = "and start again at line 1: earlier values may have been misread";

/// The maximum length of a name in a message, in characters. Column names are shorter, but a file may contain any name.
const NAME_SHOWN_MAX: usize = 200;

/// An error in an input, and the column that it concerns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The column, if it is about one.
    pub column: Option<String>,
    /// The reason, and what was expected.
    pub reason: String,
    /// Whether it puts earlier lines in doubt, so that an import can neither skip its line nor resume after it.
    pub needs_restart: bool,
}

impl Fault {
    /// A fault of the whole input.
    pub fn new(reason: impl Into<String>) -> Fault {
        Fault { column: None, reason: reason.into(), needs_restart: false }
    }

    /// A fault of one column.
    pub fn of(column: &str, reason: impl Into<String>) -> Fault {
        Fault { column: Some(column.chars().take(NAME_SHOWN_MAX).collect()), ..Fault::new(reason) }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.column {
            Some(column) => write!(f, "column {}: {}", escaped(column), self.reason),
            None => f.write_str(&self.reason),
        }
    }
}

impl std::error::Error for Fault {}

/// Why an import stopped, and where to resume.
#[derive(Debug)]
pub struct Stopped {
    /// The line that was not imported, if a single line is at fault.
    pub line: Option<u64>,
    /// The reason, with the column if there is one.
    pub reason: String,
    /// Every line up to this one was written or rejected.
    pub done_through: u64,
    /// The number of rows written.
    pub rows: u64,
    /// Whether the import must start again at line 1.
    pub needs_restart: bool,
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.reason)?,
            None => f.write_str(&self.reason)?,
        }

        if self.needs_restart {
            return write!(f, "\n{} written", count(self.rows, "row"));
        }
        write!(f, "\n{} written; resume with --skip-lines {}", count(self.rows, "row"), self.done_through)?;
        match self.line.filter(|line| *line == self.done_through + 1) {
            Some(line) => write!(f, " after fixing the line, or skip it with --skip-lines {line}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Stopped {}
