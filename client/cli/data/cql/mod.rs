//! `trefoil cql` and `trefoil shell`: CQL statements from an argument, a file or a terminal.
//!
//! ```text
//! script ───────────┬─► split ─► session ─┬─► directive       the shell's own commands
//! editor ─► shell ──┘                     └─► Client::query ─► render
//!   └─► complete
//! ```

mod complete;
mod directive;
mod editor;
mod render;
mod script;
mod session;
mod shell;
pub(crate) mod split;

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args;

use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use session::Options;

/// Arguments of `trefoil cql`.
#[derive(Debug, Args)]
#[command(after_help = "\
Runs the statements in order, and stops at the first error. Rows are printed as a table, or with
--json as one object per line. docs/cql.md describes the language.

Examples:
  trefoil cql \"SELECT day, dest FROM demo.flights WHERE origin = 'JFK' AND year = 2013 AND month = 1\"
  trefoil cql --keyspace demo --expand 'SELECT * FROM flights LIMIT 1'
  trefoil cql 'DESCRIBE KEYSPACE demo' > demo.cql
  echo 'USE demo; SELECT count(*) FROM flights;' > count.cql
  trefoil cql --json -f count.cql")]
pub struct Cql {
    /// Statements, separated by semicolons [default: read stdin]
    #[arg(conflicts_with = "file")]
    statements: Option<String>,
    #[command(flatten)]
    options: Options,
}

impl Cql {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        match &self.statements {
            Some(text) if is_file_name(text) => Err(Error::Usage("that is a file name; run `trefoil cql -f FILE`")),
            Some(text) => script::run(global, &self.options, "the argument", text).await,
            None if is_typed(&self.options) => Err(Error::Usage("pass statements or -f FILE, or run `trefoil shell`")),
            None => script::run_file(global, &self.options).await,
        }
    }
}

/// Arguments of `trefoil shell`.
#[derive(Debug, Args)]
#[command(after_help = "\
Reads statements from the terminal, with history and completion; HELP lists the shell's own commands.
With -f, or if stdin is not a terminal, it runs a script as `trefoil cql` does.

Examples:
  trefoil shell --keyspace demo")]
pub struct Shell {
    #[command(flatten)]
    options: Options,
    /// The history file [default: ~/.trefoil_history]
    #[arg(long, env = "TREFOIL_HISTORY", value_name = "FILE")]
    history: Option<PathBuf>,
    /// Neither read nor write a history file
    #[arg(long)]
    no_history: bool,
}

impl Shell {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        if !is_typed(&self.options) {
            return script::run_file(global, &self.options).await;
        }
        let history = self.history.or_else(|| Some(std::env::home_dir()?.join(".trefoil_history")));
        shell::run(global, &self.options, history.filter(|_| !self.no_history)).await
    }
}

/// Whether the argument names a file, or is one word that ends like the name of a script.
fn is_file_name(text: &str) -> bool {
    let is_word = !text.contains(char::is_whitespace);
    (is_word && (text.ends_with(".cql") || text.ends_with(".sql")))
        || (text.contains(['.', '/']) && Path::new(text).is_file())
}

fn is_typed(options: &Options) -> bool {
    options.file.is_none() && io::stdin().is_terminal()
}

#[cfg(test)]
mod tests;
