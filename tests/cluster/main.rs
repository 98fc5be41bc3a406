//! Real nodes: `trefoild serve` as child processes, killed, paused and started again while clients look on.
//!
//! ```text
//!   cluster.rs   some nodes in a temporary directory          process.rs   one of them: its file of settings, its log
//!   door.rs      requests to one chosen node, never retried   wait.rs      conditions with a deadline; there are no sleeps
//!   small_disk.rs  a disk that can be filled                  proxy.rs     links that can be cut, one way or both
//!   slow_disk.rs   a disk that can be made slow               bucket.rs    an S3 that can be made to fail
//!   partial.rs     a table of which parts of rows are written
//!   system_clock.rs  a system clock that can be stepped
//!   identity.rs    TLS connections with any certificate
//!   chaos.rs       a load of writes and deletions, and random faults under it
//!   load/          requests in the background, and the ledger that checks their results
//!   accidents/     a secured cluster with an application that keeps a ledger, and recoveries from accidents
//!   regions/       clusters in several regions, and their tests
//!   topology/      rings that change under a checked load, and their tests
//!   size/          nodes with thousands of files and tables, and their costs
//!   own.rs         what a stopped node has in its own files
//! ```
//!
//! The other files are tests, each named for its subject. `docs/contributing.md` says how to run them for longer.
//!
//! Nodes use ports that nobody else has and end with their test. A failed test prints the end of each node's log.
//! Besides the guarantees of `docs/guarantees.md`, the tests hold a node to these rules:
//!
//! 1. After kill -9 of all nodes, each key has the last value acknowledged at QUORUM, or one sent later. kill -9 keeps
//!    the page cache; `tests/crash` shows that nothing depends on it.
//! 2. A restarted member serves after log replay and a handshake with one other node. It needs no quorum, and nodes
//!    may start in any order.
//! 3. The client port opens last. Until then `/healthz` reports the reason for the wait.
//! 4. A node refuses to start, and names the difference, if its directory belongs to another node, cluster or
//!    location, is in use, or is empty under an ID already assigned, or if its list of initial members differs.
//! 5. Malformed input ends the call, operation or connection that carried it, never the node, and is never stored.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests; what they print is shown where they fail")]

mod accidents;
mod addresses;
mod audit;
mod availability;
mod backdated;
mod backpressure;
mod backup;
mod backup_alarms;
mod backup_backlog;
mod backup_cli;
mod backup_damage;
mod backup_drops;
mod backup_idle;
mod backup_index;
mod backup_jobs;
mod bad_requests;
mod bad_starts;
mod basics;
mod before_backup;
mod bucket;
mod bucket_size;
mod bucket_throttling;
mod cassandra;
mod changes;
mod chaos;
mod chosen_coordinator;
mod client_examples;
mod clocks;
mod clones;
mod cluster;
mod collections;
mod compaction;
mod conditional;
mod conflicts;
mod console;
mod counters;
mod cql_scripts;
mod damaged;
mod dev;
mod dev_buckets;
mod dev_chaos;
mod dev_commands;
mod dev_fixture;
mod dev_spares;
mod diagnosis;
mod disk_full;
mod door;
mod drill;
mod events;
mod examples;
mod fill;
mod fleet;
mod flights;
mod following_mirror;
mod forwarded;
mod guardrails;
mod half_working;
mod health;
mod hints;
mod host_limits;
mod identity;
mod incremental_audit;
mod index_builds;
mod index_readiness;
mod indexed_queries;
mod joining;
mod kills;
mod large_rows;
mod levels;
mod limits_command;
mod liveness;
mod load;
mod loss;
mod migrate;
mod migration;
mod monitoring;
mod nightly_audit;
mod observed;
mod origins;
mod other_cluster;
mod overload;
mod own;
mod partial;
mod peer_port;
mod plant;
mod ports;
mod process;
mod proxy;
mod queries;
mod recipes;
mod regions;
mod releases;
mod repair;
mod repair_reports;
mod replay_costs;
mod replication;
mod restarts;
mod restore;
mod restore_instant;
mod restore_quorum;
mod restore_refusals;
mod roles;
mod rollbacks;
mod s3_stores;
mod salvage;
mod schema;
mod settings;
mod size;
mod slow_disk;
mod small_disk;
mod snapshots;
#[path = "../soak/mod.rs"]
mod soak;
mod start_warnings;
mod statement_timestamps;
mod statistics;
mod steps;
mod stopping;
mod streaming;
mod stuck_rebuild;
mod system_clock;
mod tls;
mod tls_files;
mod tombstones;
mod top;
mod topology;
mod truncation;
mod types;
mod upgrade;
mod upgrade_soak;
mod verify;
mod voters;
mod wait;
mod whole;
mod wide;
mod workload;
mod zone;
mod zone_traffic;
