//! The system tables that drivers and tools read.

mod catalog;

pub use catalog::{SystemTable, is_keyspace, table};
