//! Real nodes: `trefoild serve` as child processes, killed, paused and started again while clients look on.
//!
//! ```text
//!   cluster.rs   some nodes in a temporary directory          process.rs   one of them: its file of settings, its log
//!   door.rs      requests to one chosen node, never retried   wait.rs      conditions with a deadline; there are no sleeps
//!   small_disk.rs  a disk that can be filled                  proxy.rs     links that can be cut, one way or both
//!   slow_disk.rs   a disk that can be made slow               bucket.rs    an S3 that can be made to fail
//!   partial.rs     a table of which parts of rows are written
//!   system_clock.rs  a system clock that can be stepped
//!   own.rs         what a stopped node has in its own files
//! ```
//!
//! The other files are the tests, each named for what it shows. `docs/testing.md` lists them, and how to run them for
//! longer.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests; what they print is shown where they fail")]

mod backup;
mod backup_cli;
mod backup_jobs;
mod bad_requests;
mod bad_starts;
mod basics;
mod bucket;
mod chaos;
mod clocks;
mod cluster;
mod collections;
mod compaction;
mod counters;
mod damaged;
mod dev;
mod dev_commands;
mod disk_full;
mod door;
mod examples;
mod flights;
mod guardrails;
mod health;
mod hints;
mod host_limits;
mod kills;
mod large_rows;
mod levels;
mod liveness;
mod loss;
mod observed;
mod overload;
mod own;
mod partial;
mod peer_port;
mod process;
mod proxy;
mod releases;
mod repair;
mod replication;
mod restore;
mod restore_quorum;
mod restore_refusals;
mod s3_stores;
mod schema;
mod slow_disk;
mod small_disk;
mod snapshots;
mod steps;
mod stopping;
mod stuck_rebuild;
mod system_clock;
mod tombstones;
mod types;
mod verify;
mod voters;
mod wait;
mod whole;
mod wide;
mod zone;
