//! Streaming between real stores on in-memory disks, with the test in control of every message and fault.
//!
//! **Invariants:**
//!
//! - A filled vnode holds exactly the data of its sources, tombstones included, and claims only IDs whose data it has.
//! - After a fault, a vnode is either filled or still awaits its rebuild, and the next attempt fills it.
//! - The fill of an intact replica moves at most three times what it missed.
//! - No file and no pin outlives its attempt.
//!
//! `.ci/run soak streaming-faults` runs more seeds.
#![allow(clippy::unwrap_used, reason = "tests")]

mod copies;
#[path = "../simulation/divergence/data.rs"]
#[allow(dead_code, reason = "shared with the simulation")]
mod data;
mod faults;
mod fills;
#[path = "../golden/kept.rs"]
#[allow(dead_code, reason = "shared with the golden tests")]
mod kept;
#[path = "../levels/mod.rs"]
mod levels;
#[path = "../model/random.rs"]
#[allow(dead_code, reason = "shared with the model tests")]
mod random;
mod room;
mod sieve;
#[path = "../soak/mod.rs"]
mod soak;
mod ties;
mod world;

/// The name under which `data` finds its helper.
use world as metadata;
