//! Runs a script, up to its first error.

use super::session::{self, Flow, Options, Session};
use super::split;
use crate::connection::global::Global;
use crate::formats::cql_file;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// The longest file, in bytes. It is read in full, so that an open quote is found before anything runs.
const FILE_BYTES_MAX: usize = 256 << 20;

/// Runs the file of `-f`, or the standard input.
pub async fn run_file(global: &Global, options: &Options) -> Result<()> {
    let file = options.file.as_deref().unwrap_or("-");
    run(global, options, cql_file::name(file), &cql_file::read(file, FILE_BYTES_MAX)?).await
}

/// Runs the statements of `text`, which messages call `name`.
pub async fn run(global: &Global, options: &Options, name: &str, text: &str) -> Result<()> {
    // After a missing quote, the contents of later strings would be taken for statements.
    if let Some((at, mark)) = split::unclosed(text) {
        let line = split::line_at(text, at);
        return Err(Error::Cql(format!("{name}, line {line}: there is no closing {mark}; no statement was run")));
    }

    let mut statements = split::statements(text).enumerate().peekable();
    if statements.peek().is_none() {
        session::warn(global.json, &format!("{name} contains no statements"));
        return Ok(());
    }

    let mut session = Session::open(global, options).await?;
    while let Some((done, statement)) = statements.next() {
        let is_last = statements.peek().is_none();
        match session.run(statement, None).await {
            Ok(Flow::Continue) => {}
            Ok(Flow::Exit) => break,
            // A closed pipe counts as success only if no statement is left out.
            Err(error) if is_last && (done == 0 || error.is_broken_pipe()) => return Err(error),
            Err(error) => {
                let line = split::line_at(text, statement.at);
                let done = output::count(done, "statement");
                return Err(Error::Cql(format!("{name}, statement at line {line}: {error}; {done} ran before it")));
            }
        }
    }
    Ok(())
}
