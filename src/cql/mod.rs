//! Parses and prints CQL's data definition language (DDL).
//!
//! ```text
//! statements ──lexer──► tokens ──parser──► DdlStatement (model::ddl), validated and applied by `metadata`
//! Keyspace, Table ──describe──► statements that parse back to the same schema
//! ```
//!
//! The supported statements are CREATE and DROP of KEYSPACE, TABLE and TYPE; ALTER of TABLE and TYPE; TRUNCATE; and
//! USE. Other CQL features are rejected by name, never partly accepted. Every error gives the position, the token found
//! and the tokens expected.

mod alter;
mod describe;
mod lexer;
mod parser;
mod table;
mod types;

pub use describe::{describe, describe_with_types};
pub use parser::parse;

#[cfg(test)]
mod tests;
