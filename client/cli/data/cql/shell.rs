//! The interactive loop: reads until a statement is complete, runs it, and survives errors and Ctrl-C.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::signal::ctrl_c;
use trefoil_driver::{Client, Consistency};

use super::complete::{self, Names};
use super::editor::{Completion, Editor, Input};
use super::session::{Flow, Options, Session};
use super::split;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;

/// How long Tab waits for the schema before it offers only keywords.
const NAMES_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the shell until EXIT or the end of the input.
pub async fn run(global: &Global, options: &Options, history: Option<PathBuf>) -> Result<()> {
    let mut session = Session::open(global, options).await?;
    let editor = Editor::open(history)?;
    let pager = io::stdout().is_terminal().then_some(&editor);
    output::note("End a statement with a semicolon. HELP lists the commands, and Ctrl-D leaves.");

    while let Some(input) = read(&editor, &session)? {
        if !may_hold_password(&input) {
            editor.remember(input.trim());
        }

        let mut interrupt = pin!(ctrl_c());
        for statement in split::statements(&input) {
            let result = tokio::select! {
                biased;
                Ok(()) = &mut interrupt => {
                    let doubt = if statement.only_reads() { "" } else { "; the statement may have been applied" };
                    output::note(&format!("\ncancelled{doubt}"));
                    break;
                }
                result = session.run(statement, pager) => result,
            };

            match result {
                Ok(Flow::Continue) => {}
                Ok(Flow::Exit) => return Ok(()),
                Err(error) if error.is_broken_pipe() => return Err(error),
                Err(error) => {
                    // The shell continues, so the exit code is not used.
                    let _ = global.report(&error);
                    break;
                }
            }
        }
    }

    Ok(())
}

/// Reads lines until no statement is open. `None` at the end of the input.
fn read(editor: &Editor, session: &Session) -> Result<Option<String>> {
    let name = session.keyspace.as_ref().map_or_else(|| "trefoil".to_owned(), |keyspace| format!("trefoil:{keyspace}"));
    let name = output::escaped(&name);
    let mut input = String::new();

    loop {
        let prompt = if input.is_empty() { format!("{name}> ") } else { format!("{:>1$}> ", "...", name.len()) };
        // The first poll installs the signal handler. The handler stays installed, so Ctrl-C never ends the process.
        let mut interrupt = pin!(ctrl_c().fuse());
        let _ = interrupt.as_mut().now_or_never();
        let typed = editor.read(&prompt, Some(completion(session, input.clone())))?;

        // A dumb terminal sends a signal instead of a key, and discards only its own line.
        if interrupt.now_or_never().is_some() {
            input.clear();
        }

        match typed {
            Input::Line(line) => {
                input += &line;
                if split::is_complete(&input) {
                    return Ok(Some(input));
                }
                input.push('\n');
            }
            Input::Interrupted => input.clear(),
            Input::End => {
                if !input.is_empty() {
                    output::note("the unfinished statement was not run");
                }
                return Ok(None);
            }
        }
    }
}

/// Completes a line that follows `earlier` lines. The first Tab of each line fetches the current names.
fn completion(session: &Session, earlier: String) -> Completion {
    let client = session.client.clone();
    let keyspace = session.keyspace.clone();
    let runtime = Handle::current();
    let names = OnceLock::new();
    let none = Names::new();

    Box::new(move |line, cursor| {
        let fetch = || runtime.block_on(fetch_names(&client)).ok().map(|found| names.get_or_init(|| found));
        let names = names.get().or_else(fetch).unwrap_or(&none);
        let input = format!("{earlier}{line}");
        let (start, words) = complete::complete(&input, earlier.len() + cursor, names, keyspace.as_deref());
        start.checked_sub(earlier.len()).map_or((cursor, Vec::new()), |start| (start, words))
    })
}

async fn fetch_names(client: &Client) -> Result<Names> {
    let rows = |text: &str| client.query(text).consistency(Consistency::One).timeout(NAMES_TIMEOUT).all();
    let mut names = Names::new();

    for row in rows("SELECT keyspace_name FROM system_schema.keyspaces").await? {
        names.entry(row.get("keyspace_name")?).or_default();
    }

    for row in rows("SELECT keyspace_name, table_name, column_name FROM system_schema.columns").await? {
        let tables = names.entry(row.get("keyspace_name")?).or_default();
        tables.entry(row.get("table_name")?).or_default().push(row.get("column_name")?);
    }

    Ok(names)
}

/// Whether the input may contain a password, even in a statement that is mistyped or commented out.
pub fn may_hold_password(input: &str) -> bool {
    let input = input.to_ascii_lowercase();
    let words: Vec<&str> = input.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let has = |any: &[&str]| words.iter().any(|word| any.contains(word));
    input.contains("password") || words.first() == Some(&"login") || (has(&["role", "user"]) && has(&["with"]))
}
