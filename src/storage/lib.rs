//! The storage engine of one node.
//!
//! ```text
//!  write   record ──► commitlog ──position──► memtable ──flush──► sstable
//!                      (fsync)                              (listed in the manifest)
//!  read    fragments ◄── store: one view = memtables + sstables, merged by trefoil_model::Merge
//! ```
//!
//! This crate never awaits, sleeps, spawns a thread or reads a clock. Files are reached through [`vfs`], and callers
//! pass in the time. The same code therefore runs in a node and in a deterministic simulation.

pub mod commitlog;
pub mod compaction;
pub mod index;
pub mod memtable;
pub mod pacer;
pub mod received;
pub mod snapshot;
pub mod sstable;
pub mod store;
pub mod vfs;

#[cfg(test)]
#[path = "../model/naive.rs"]
#[allow(dead_code, reason = "each crate's tests use a part")]
mod naive;
