//! Splits a script into statements.
//!
//! A semicolon ends a statement, except within a batch. As in cqlsh, the end of the line also ends DESCRIBE and the
//! shell's own commands.

use trefoil_meta::cql::lexer::{self, Kind, Token};

use super::directive;

/// One statement or shell command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Statement<'a> {
    /// The text from the first token to the last, without the closing semicolon.
    pub text: &'a str,
    /// The byte offset of the statement in the script.
    pub at: usize,
    /// False if the script ends before the statement does.
    pub is_terminated: bool,
}

impl Statement<'_> {
    /// Whether it begins with one of these keywords, which are separated by spaces.
    pub fn begins_with(&self, keywords: &str) -> bool {
        lexer::words(self.text).next().is_some_and(|first| first.is_any(keywords))
    }

    /// Whether it certainly changes nothing.
    pub fn only_reads(&self) -> bool {
        self.begins_with("SELECT DESCRIBE DESC LIST USE")
    }
}

/// The statements of a script, without empty ones.
pub fn statements(script: &str) -> impl Iterator<Item = Statement<'_>> {
    let mut tokens = lexer::tokens(script);
    std::iter::from_fn(move || {
        let first = tokens.find(|token| !token.is_layout() && !token.is(";"))?;
        let ends_with_line = first.is_any(directive::KEYWORDS) || first.is_any("DESCRIBE DESC");

        let mut previous = first;
        let mut last = first;
        let is_terminated = loop {
            let Some(token) = tokens.next() else { break ends_with_line && !matches!(last.kind, Kind::Unclosed(_)) };
            let is_in_batch = first.is("BEGIN") && !(previous.is("APPLY") && last.is("BATCH"));
            if (token.is(";") && !is_in_batch) || (token.kind == Kind::LineEnd && ends_with_line) {
                break true;
            }
            if !token.is_layout() {
                (previous, last) = (last, token);
            }
        };

        Some(Statement { text: &script[first.at..last.end()], at: first.at, is_terminated })
    })
}

/// Whether typed input can run, or needs another line.
pub fn is_complete(input: &str) -> bool {
    statements(input).all(|statement| statement.is_terminated)
}

/// The offset of a string, name or comment that is never closed, and the closing delimiter that it lacks.
pub fn unclosed(script: &str) -> Option<(usize, &'static str)> {
    match lexer::tokens(script).last()? {
        Token { kind: Kind::Unclosed(mark), at, .. } => Some((at, mark)),
        _ => None,
    }
}

/// The number of the line that has this offset, counted from 1. Lines end with LF, CRLF or CR.
pub fn line_at(script: &str, at: usize) -> usize {
    let before = &script[..at];
    1 + before.matches(['\n', '\r']).count() - before.matches("\r\n").count()
}
