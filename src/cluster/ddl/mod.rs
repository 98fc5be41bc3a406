//! Turns parsed schema statements into metadata entries, and checks a whole script before any of it is applied.
//!
//! ```text
//! cql::Statement + ClusterState ──plan──► Entry, or nothing to do
//! cql::Script    + ClusterState ──dry_run──► what each statement would do, every problem, notices
//! ```
//!
//! Both are pure functions. The dry run applies the entries to a copy of the state with the metadata log's own code, so
//! the two cannot disagree.

mod demands;
mod dry_run;
mod fence;
mod plan;
mod removal_history;
mod replication;
#[cfg(test)]
mod tests;
mod views;

pub use dry_run::{DryRun, dry_run};
pub use fence::RemovalFence;
pub use plan::{Plan, RingPlan, entry, plan};
pub use removal_history::RemovalHistory;
pub use replication::RegionMap;
