//! Printing: results go to stdout; progress, warnings and errors go to stderr.
//!
//! Data, names and comments may contain control characters, which a terminal would execute. Everything that the
//! command line prints passes through this module, which escapes them on a terminal and in every message. Results that
//! go to a file or a pipe are exact.

use std::io::{self, IsTerminal, Write};

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, Table};

use super::advice;
use super::error::{Error, Result};
use super::wording::escaped_lines;
pub use super::wording::{count, escaped, is_control};

/// Prints a result and ends the line.
pub fn line(text: &str) -> Result<()> {
    let mut stdout = stdout();
    let printed = stdout.write_all(advice::in_result(text).as_bytes()).and_then(|()| stdout.write_all(b"\n"));
    printed.and_then(|()| stdout.flush()).map_err(Error::stdout)
}

/// Prints a line to stderr, ignoring a closed stream.
pub fn note(text: &str) {
    let mut stderr = io::stderr().lock();
    let _ = stderr.write_all(escaped_lines(&advice::in_note(text)).as_bytes()).and_then(|()| stderr.write_all(b"\n"));
}

/// The standard output, for results that are written incrementally.
pub fn stdout() -> Screened<io::Stdout> {
    Screened::new(io::stdout())
}

/// A writer that escapes control characters if it leads to a terminal.
pub struct Screened<W> {
    out: W,
    /// On a terminal, the incomplete last line, which is held back because a write may end within a character.
    pending: Option<Vec<u8>>,
}

impl<W: IsTerminal> Screened<W> {
    /// Wraps a stream or a file.
    pub fn new(out: W) -> Screened<W> {
        Screened { pending: out.is_terminal().then(Vec::new), out }
    }
}

impl<W: Write> Screened<W> {
    fn write_pending(&mut self) -> io::Result<()> {
        let Some(pending) = self.pending.as_mut().map(std::mem::take) else { return Ok(()) };
        self.out.write_all(escaped_lines(&String::from_utf8_lossy(&pending)).as_bytes())
    }
}

impl<W: Write> Write for Screened<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(pending) = &mut self.pending else { return self.out.write(bytes) };
        let Some(last) = bytes.iter().rposition(|byte| *byte == b'\n') else {
            pending.extend_from_slice(bytes);
            return Ok(bytes.len());
        };
        pending.extend_from_slice(&bytes[..=last]);
        self.write_pending().map(|()| last + 1)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write_pending().and_then(|()| self.out.flush())
    }
}

/// Asks for confirmation of what has just been shown. Without a terminal it fails.
pub fn confirm(question: &str) -> Result<()> {
    if !io::stdin().is_terminal() {
        return Err(Error::Arguments(
            "cannot ask for confirmation: stdin is not a terminal; review the lines above, then pass --yes".to_owned(),
        ));
    }

    let mut stderr = io::stderr();
    let asked = write!(stderr, "{} [y/N] ", escaped_lines(question)).and_then(|()| stderr.flush());
    asked.map_err(|source| Error::write("the standard error", source))?;

    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|source| Error::io("read from", "the standard input", source))?;
    if matches!(answer.trim(), "y" | "Y" | "yes") {
        Ok(())
    } else {
        Err(Error::Usage("not confirmed; nothing was changed"))
    }
}

/// The alignment of a table column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Align {
    /// Left-aligned, for words.
    Left,
    /// Right-aligned, for numbers.
    Right,
}

/// Formats a table.
pub fn table(columns: &[(&str, Align)], rows: Vec<Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(columns.iter().map(|(name, _)| *name));

    for (at, (_, align)) in columns.iter().enumerate() {
        if let Some(column) = table.column_mut(at) {
            column.set_padding((0, 2));
            if *align == Align::Right {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
    }

    if io::stdout().is_terminal() {
        // Escape the cells before their widths are measured.
        table.add_rows(rows.iter().map(|row| row.iter().map(|cell| escaped(cell))));
    } else {
        table.add_rows(rows);
    }

    table.trim_fmt()
}

/// Formats a size in binary units.
pub fn bytes(bytes: u64) -> String {
    indicatif::BinaryBytes(bytes).to_string()
}

/// Formats a time in milliseconds, so that a column can be compared at a glance.
pub fn latency(microseconds: u64) -> String {
    format!("{:.2} ms", microseconds as f64 / 1e3)
}

/// A list of node IDs: "node 3", "nodes 1, 2".
pub fn nodes(ids: &[u32]) -> String {
    let ids: Vec<String> = ids.iter().map(u32::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const TEXT: &str = "é\u{1b}[2J\u{9b}\u{7f}\u{202e}\rx\ty\r\nlast\0";

    #[test]
    fn a_terminal_gets_escapes_and_a_pipe_the_exact_bytes_however_the_writes_are_split() {
        for size in 1..TEXT.len() {
            let written = |pending| {
                let mut screened = Screened { out: Vec::new(), pending };
                TEXT.as_bytes().chunks(size).for_each(|chunk| screened.write_all(chunk).unwrap());
                screened.flush().unwrap();
                String::from_utf8(screened.out).unwrap()
            };
            assert_eq!(written(Some(Vec::new())), "é\\u001b[2J\\u009b\\u007f\\u202e\\u000dx\ty\r\nlast\\u0000");
            assert_eq!(written(None), TEXT);
        }
    }

    #[test]
    fn escaped_json_has_the_same_value_and_one_line() {
        let json = serde_json::json!(TEXT).to_string();
        assert_eq!(serde_json::from_str::<String>(&escaped_lines(&json)).unwrap(), TEXT);
        assert!(!escaped(TEXT).contains(is_control));
    }
}
