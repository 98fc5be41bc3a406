//! One simulation of the whole product: the shipped programs, with any mix of features, commands and faults.
//!
//! ```text
//!   runner/      runs each seed in a process of its own, shrinks failures, and reports which pairs met
//!   history.rs   one seed, from the start of the cluster to the final checks
//!   operator/    commands                 clients/   requests                 faults/   what goes wrong
//!   consumers/   mirrors that change streams feed
//!   proofs/      what repair jobs claim, checked against the replicas
//!   ledger/      what the manual promises about the data                      tables.rs the schema
//!   cluster/     nodes, links, disks and buckets                              shape.rs  regions and keyspaces
//!   swarm.rs     what a seed switches on  reach.rs   what met                 trace.rs  what happened
//!   excuses.rs   why a check was waived   keys.rs    partition keys that share tokens
//!   simulator/   one order of all threads per seed, on virtual time
//! ```
//!
//! Imports point downwards. A broken promise is a panic. `runner/options.rs` lists the keys of a soak.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests; what they print is their report")]

mod clients;
mod cluster;
#[path = "../collisions/mod.rs"]
mod collisions;
mod consumers;
mod excuses;
mod faults;
mod history;
mod keys;
mod ledger;
mod operator;
mod proofs;
mod reach;
mod runner;
mod shape;
mod simulator;
#[path = "../soak/mod.rs"]
mod soak;
mod swarm;
mod tables;
mod trace;
mod wait;

#[test]
fn random_histories_keep_every_promise() {
    runner::run_seeds();
}

#[test]
fn a_seed_is_one_history() {
    runner::run_twice();
}

#[test]
#[ignore = "the runner starts it in a child process"]
fn child_process() {
    runner::run_as_child();
}
