//! Printing: results go to stdout; progress, warnings and errors go to stderr.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, Table};

use super::error::{Error, Result};

/// Prints a result and ends the line.
pub fn line(text: &str) -> Result<()> {
    let mut stdout = io::stdout().lock();
    let printed = stdout.write_all(text.as_bytes()).and_then(|()| stdout.write_all(b"\n"));
    printed.and_then(|()| stdout.flush()).map_err(Error::stdout)
}

/// Prints a line to stderr, ignoring a closed stream.
pub fn note(text: &str) {
    let mut stderr = io::stderr().lock();
    let _ = stderr.write_all(text.as_bytes()).and_then(|()| stderr.write_all(b"\n"));
}

/// Asks for confirmation. Without a terminal it fails, naming the `preview` command to run before passing `--yes`.
pub fn confirm(question: &str, preview: &str) -> Result<()> {
    if !io::stdin().is_terminal() {
        return Err(Error::Arguments(format!(
            "cannot ask for confirmation: stdin is not a terminal; review `{preview}`, then pass --yes"
        )));
    }
    let mut stderr = io::stderr();
    let asked = write!(stderr, "{question} [y/N] ").and_then(|()| stderr.flush());
    asked.map_err(|source| Error::io("write to", "the standard error", source))?;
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
    /// Words.
    Left,
    /// Numbers.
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
    table.add_rows(rows);
    table.trim_fmt()
}

/// Formats a size in binary units.
pub fn bytes(bytes: u64) -> String {
    indicatif::BinaryBytes(bytes).to_string()
}

/// A number with its noun: "1 row", "2 rows".
pub fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    let ending = if number == "1" { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

/// A list of node IDs: "node 3", "nodes 1, 2".
pub fn nodes(ids: &[u32]) -> String {
    let ids: Vec<String> = ids.iter().map(u32::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}
