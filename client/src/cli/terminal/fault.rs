//! What is wrong with an input, and where an import stopped because of it.

use std::fmt;

use super::wording::{count, escaped};

/// Part of the reason of a fault that also puts the earlier lines in doubt.
pub const START_AGAIN: &str = "and start again at line 1: earlier numbers may have been misread";

/// The longest name in a message, in characters. A column's name is shorter, but a file may name anything.
const NAME_SHOWN_MAX: usize = 200;

/// What is wrong with an input, and with which column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The column, if it is about one.
    pub column: Option<String>,
    /// Why, and what would be right.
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
    /// The line that did not get in, if it is one line's fault.
    pub line: Option<u64>,
    /// Column and reason.
    pub reason: String,
    /// Everything up to this line is in the table, or was rejected.
    pub done_through: u64,
    /// Rows that were written.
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
