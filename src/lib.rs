//! The core of Trefoil, a replicated wide-column store.
//!
//! This crate never awaits, sleeps, spawns a thread, opens a socket or reads a clock. Protocols are state machines,
//! file access goes through [`vfs`], and callers pass in the time. The same code therefore runs in production (the
//! `trefoil-server` crate) and in a deterministic simulation.
//!
//! ```text
//!  write   coordinator ──record──► commitlog ──position──► memtable ──flush──► sstable
//!          (mutation ID, timestamp)   (fsync)                             (listed in the manifest)
//!  read    coordinator ◄─fragments── store: one view = memtables + sstables, merged by model::merge
//! ```
//!
//! Layers, lowest first, as checked by `tests/layering.rs`: [`model`], [`vfs`] · [`codec`] · [`received`] ·
//! [`commitlog`], [`memtable`], [`sstable`] · [`compaction`], [`snapshot`] · [`store`], [`backup`] · [`hints`].
//!
//! Beside them, without file access: [`ring`], [`metadata`], [`liveness`], [`coordinator`], [`repair`], [`cql`],
//! [`ddl`], [`topology`], [`overload`]. [`requests`] is on top: it handles reads and writes. The modules
//! [`archive`], [`restore`] and [`drill`] connect the store with the formats of [`backup`].
//!
//! # What applications need
//!
//! Applications depend on `trefoil-client`, which re-exports the values, types, tokens, grants and quotas of this
//! crate. A program that inspects or changes schemas also uses [`model::schema`], [`model::ddl`], [`model::usertype`]
//! and [`cql`]. The rest is public only for the other crates of the workspace. It may change in any release.

pub mod archive;
pub mod backup;
pub mod codec;
pub mod commitlog;
pub mod compaction;
pub mod coordinator;
pub mod cql;
pub mod ddl;
pub mod drill;
mod error;
pub mod events;
pub mod feed;
pub mod hints;
pub mod index;
pub mod liveness;
pub mod memtable;
pub mod metadata;
pub mod model;
pub mod overload;
pub mod pacer;
pub mod received;
pub mod repair;
pub mod requests;
pub mod restore;
pub mod ring;
pub mod snapshot;
pub mod sstable;
pub mod store;
pub mod topology;
pub mod vfs;

pub use error::{Class, Corrupt, Error, Result};
