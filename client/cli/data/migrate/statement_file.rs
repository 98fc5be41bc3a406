//! Divides the file of `check --statements` into statements, so that a missing semicolon hides none of them.

use trefoil_meta::cql::lexer::{self, Token};

use super::report::{Finding, Level};
use crate::data::cql::split;
use crate::terminal::output::count;

/// Reserved words that begin a statement.
const FIRST_WORDS: &str = "SELECT INSERT UPDATE DELETE BEGIN USE TRUNCATE CREATE ALTER DROP GRANT REVOKE";
/// The statements that can contain some of those words.
const ADMINISTRATIVE: &str = "CREATE ALTER GRANT REVOKE LIST";
/// The words of `FIRST_WORDS` that even administrative statements never contain.
const NEVER_CONTAINED: &str = "INSERT UPDATE DELETE BEGIN USE";

/// One statement.
pub struct Entry<'a> {
    /// The statement, without its semicolon.
    pub text: &'a str,
    /// The line on which it begins, for messages.
    pub place: String,
    /// The keyspace of its unqualified names, or the one that it selects.
    pub keyspace: String,
    /// Whether it is a well-formed USE.
    pub is_use: bool,
}

/// The statements of an application.
#[derive(Default)]
pub struct StatementFile<'a> {
    /// The statements, in the file's order.
    pub entries: Vec<Entry<'a>>,
    /// The faults of the file itself.
    pub problems: Vec<Finding>,
}

impl<'a> StatementFile<'a> {
    /// Splits a script. `keyspace` applies until the first USE. The last statement needs no semicolon.
    pub fn read(script: &'a str, keyspace: &str) -> StatementFile<'a> {
        let mut file = StatementFile::default();
        let mut keyspace = keyspace.to_owned();
        let mut line = 1;
        let mut counted_to = 0;
        let mut unterminated = Vec::new();

        let words: Vec<Token<'_>> = lexer::words(script).collect();
        let mut rest = words.as_slice();
        while let Some(start) = rest.iter().position(|word| !word.is(";")) {
            let (own, following) = rest[start..].split_at(first_length(&rest[start..]));
            rest = following;

            let at = own[0].at;
            line += split::line_at(&script[counted_to..], at - counted_to) - 1;
            counted_to = at;
            let place = format!("line {line}");
            if rest.first().is_some_and(|next| !next.is(";")) {
                unterminated.push(place.clone());
            }

            let is_use = matches!(own, [first, name] if first.is("USE") && name.is_name());
            if is_use {
                keyspace = own[1].content();
            }
            let text = &script[own[0].at..own[own.len() - 1].end()];
            file.entries.push(Entry { text, place, keyspace: keyspace.clone(), is_use });
        }

        if let Some(first) = unterminated.first() {
            let lacking = count(unterminated.len(), "semicolon");
            let text = format!("end this statement with a semicolon; the file lacks {lacking}");
            file.problems.push(Finding::new(Level::Problem, first, text));
        }
        if file.entries.iter().all(|entry| entry.is_use) {
            let text = "the file has no statement to prepare; list the application's, each with a semicolon";
            file.problems.push(Finding::new(Level::Problem, "--statements", text));
        }
        file
    }
}

/// The number of words in the first statement. There is at least one.
fn first_length(words: &[Token<'_>]) -> usize {
    let mut start = 1;
    if words[0].is("BEGIN") {
        start = words.iter().position(|word| word.is("APPLY")).unwrap_or(words.len());
    }

    let next = if words[0].is_any(ADMINISTRATIVE) { NEVER_CONTAINED } else { FIRST_WORDS };
    start + words[start..].iter().take_while(|word| !word.is(";") && !word.is_any(next)).count()
}
