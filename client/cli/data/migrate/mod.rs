//! `trefoil migrate`: moves from a live Cassandra or ScyllaDB cluster, the *source*, into this one, the *target*.
//!
//! ```text
//! source ─► catalog ─► ddl ─► schema ─► target                         the schema
//! source ─► reader ─► decode ─► edits ─► target                        copy
//! source ─► reader ─► decode ─┬─► difference ─► edits ─► target        compare
//! target ───────────► decode ─┘
//! ```
//!
//! The application writes to both clusters meanwhile, with its own timestamps. Copied cells keep theirs, so the order
//! in which the two arrive does not matter. `docs/decisions/0105-migrations-copy-cells.md` has the exceptions.

mod assumptions;
mod check;
mod clusters;
mod compare;
mod copy;
mod ddl;
mod decode;
mod difference;
mod edits;
mod existing;
mod guesses;
mod options;
mod pace;
mod policies;
mod progress_file;
mod record;
mod report;
mod roles;
mod scan;
mod schema;
mod source;
mod span;
mod statement_file;
mod statements;
mod survey;
mod target;
mod verdict;

use clap::Subcommand;

use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};

/// The subcommands of `trefoil migrate`.
#[derive(Debug, Subcommand)]
pub enum MigrateCommand {
    /// Report what will not carry over, which tables need a pause in their writes, and their size
    Check(check::CheckCommand),
    /// Create the schema, and copy all rows with their write times and TTLs
    Copy(copy::CopyCommand),
    /// Copy the roles with their password hashes, memberships and grants
    Roles(roles::RolesCommand),
    /// Compare the values, write times and expiries of both clusters, and optionally correct this one
    Compare(compare::CompareCommand),
}

impl MigrateCommand {
    /// Runs the command.
    pub async fn run(&self, global: &Global) -> Result<()> {
        let result = match self {
            MigrateCommand::Check(command) => Box::pin(command.run(global)).await,
            MigrateCommand::Copy(command) => Box::pin(command.run(global)).await,
            MigrateCommand::Roles(command) => Box::pin(command.run(global)).await,
            MigrateCommand::Compare(command) => Box::pin(command.run(global)).await,
        };
        // Other commands succeed on a broken pipe. Here success would wrongly claim that the work is complete.
        result.map_err(|error| if error.is_broken_pipe() { Error::Migration(error.to_string()) } else { error })
    }
}

#[cfg(test)]
mod tests;
