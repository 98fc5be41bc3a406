//! Parses and prints CQL's data definition language (DDL), as Cassandra and ScyllaDB write it.
//!
//! ```text
//! text ──lexer──► tokens ──parser──► Script, which `ddl` plans against a cluster
//! Keyspace, Table ──describe──► statements that parse back to the same schema
//! ```
//!
//! The supported statements are CREATE, ALTER and DROP of KEYSPACE, TABLE, TYPE and MATERIALIZED VIEW; CREATE and DROP
//! INDEX; TRUNCATE; and USE. Other CQL features are rejected by name, never partly accepted. Every problem has a line
//! and a column, and parsing resumes at the next statement.

mod alter;
pub mod classes;
mod compaction;
pub mod constants;
mod cursor;
mod describe;
mod index;
mod keyspace;
pub mod lexer;
mod mask;
mod options;
mod parser;
mod problem;
mod script;
mod statement;
mod table;
mod types;
mod view;

pub use cursor::Cursor;
pub use describe::{describe, describe_with_types};
pub use problem::{Place, Problem, ProblemKind};
pub use script::PROBLEMS_MAX;
pub use script::{Item, SCRIPT_MAX_BYTES, Script, Settings, parse};
pub use statement::{Replication, Statement};

/// The parts of [`describe()`] that other printers of CQL share.
pub mod spelling {
    pub use crate::cql::classes::{declared_compaction, has_simple_strategy, without_classes};
    pub use crate::cql::describe::{index_class, inert_option, made_before_used, map, name, quoted, type_name};
    pub use crate::cql::view::{describe_view, where_clause};
}

#[cfg(test)]
mod tests;
