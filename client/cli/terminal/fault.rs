//! Errors in an input file, and the position at which an import stopped because of one.

use std::fmt;

use super::wording::{count, escaped};

/// Marks the reason of a fault that also puts the earlier lines in doubt.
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
}

impl Fault {
    /// A fault of the whole input.
    pub fn new(reason: impl Into<String>) -> Fault {
        Fault { column: None, reason: reason.into() }
    }

    /// A fault of one column.
    pub fn of(column: &str, reason: impl Into<String>) -> Fault {
        Fault { column: Some(column.chars().take(NAME_SHOWN_MAX).collect()), reason: reason.into() }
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

/// Whether the import can neither skip the line with this fault nor be resumed after it.
pub fn needs_restart(reason: &str) -> bool {
    // The name of a Parquet file may follow.
    reason.contains(START_AGAIN)
}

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
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.reason)?,
            None => f.write_str(&self.reason)?,
        }

        if needs_restart(&self.reason) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_is_needed_also_if_the_file_is_named() {
        assert!(needs_restart(&format!("1,5 is ambiguous, {START_AGAIN} (in rows/part-1.parquet)")));
        assert!(!needs_restart("1,5 is ambiguous (in rows/part-1.parquet)"));
    }
}
