//! Turns the edited text into the output that shows it, over as many rows as it needs.

use unicode_width::UnicodeWidthChar;

use crate::cli::output;

/// The rows that the text occupies.
#[derive(Debug, Default)]
pub struct Screen {
    /// Counted from the text's first row.
    cursor_row: usize,
}

impl Screen {
    /// The output that clears the whole screen.
    pub fn clear(&mut self) -> &'static str {
        self.cursor_row = 0;
        "\x1b[H\x1b[2J"
    }

    /// The output that replaces the text, and puts the cursor between `before` and `after`.
    pub fn draw(&mut self, before: &str, after: &str, columns: usize) -> String {
        let (before, after) = (visible(before), visible(after));
        let cursor = advance((0, 0), &before, columns);
        let (mut last_row, last_column) = advance(cursor, &after, columns);
        let mut out = format!("{}\r\x1b[J{before}{after}", moved(self.cursor_row, 'A'));
        // A terminal wraps only when it gets the next character.
        if last_column >= columns {
            out.push_str("\r\n");
            last_row += 1;
        }
        let (row, column) = if cursor.1 >= columns { (cursor.0 + 1, 0) } else { cursor };
        self.cursor_row = row;
        format!("{out}{}\r{}", moved(last_row - row, 'A'), moved(column, 'C'))
    }
}

/// Pasted and recalled text may contain control characters.
fn visible(text: &str) -> String {
    let lines: Vec<_> =
        text.split('\n').map(|line| output::escaped(&line.replace('\t', "    ")).into_owned()).collect();
    lines.join("\n")
}

/// The row and column after a text that starts at `place`.
fn advance(place: (usize, usize), text: &str, columns: usize) -> (usize, usize) {
    text.chars().fold(place, |(row, column), character| match character.width().unwrap_or(0) {
        _ if character == '\n' => (row + 1, 0),
        width if width > 0 && column + width > columns => (row + 1, width),
        width => (row, column + width),
    })
}

/// Moves the cursor up (`A`) or right (`C`). A terminal reads 0 as 1.
fn moved(steps: usize, direction: char) -> String {
    if steps == 0 { String::new() } else { format!("\x1b[{steps}{direction}") }
}
