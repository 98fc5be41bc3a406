//! One store at the counts of a large, old node, reached with small files and a simulated clock.
//!
//! 1. At ten times the SSTables, tables and days, a request costs at most 1.3 times as much, and no other cost grows
//!    faster than its job (`store_costs`).
//! 2. Under an endless workload, disk use stops growing and reads equal a model (`year`).
//!
//! Costs are counted: file system calls and bytes, and allocations. Times are only printed. A loop that neither
//! allocates nor reads a file therefore shows only in the times of `.ci/run soak size`.
//!
//! `tests/cluster/size` measures the server and the backup repository. It shares `dataset`, `meter`, `report` and
//! `tables` with this suite.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests, which print their measurements")]
#![allow(clippy::disallowed_methods, reason = "elapsed times are printed")]

mod allocator;
mod dataset;
mod meter;
mod replica;
mod report;
#[path = "../soak/mod.rs"]
mod soak;
mod store_costs;
mod tables;
mod year;
