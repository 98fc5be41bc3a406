//! The tables of a store, as they are held in memory.
//!
//! - `memory` holds all tables and inserts records into them. `unflushed` totals and ranks their memtables.
//! - `table` is one table, and `view` the immutable set of its memtables and SSTables that a read uses.
//! - `file_set` and `file_tree` hold and search the SSTables of a view.
//! - `lifecycle` adds and drops tables.
//! - `census` estimates a table's rows and partitions.

pub(super) mod census;
pub(super) mod file_set;
pub(super) mod file_tree;
pub(super) mod lifecycle;
pub(super) mod memory;
pub(super) mod table;
mod unflushed;
pub(super) mod view;
