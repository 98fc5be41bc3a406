//! Restore drills: a node restores a sample of its own tokens from the bucket, and compares it with its own data.
//!
//! ```text
//!   plan        the tokens of each table, within a disk budget, continuing where the last drill ended
//!   reference   the node's rows now, plus its own log up to a later time T        ┐ two scratch stores
//!   (restore)   the newest backup, plus the archived logs up to T                 ┘
//!   compare     the visible cells of both, at one time
//!   judge       whether a difference can be blamed on the backup
//!   ledger      the results, the rotation and the schedule; kept in a file
//! ```
//!
//! **Invariants:** the reference never comes from the bucket. A table is *equal* only if every visible cell of the
//! sample is. It is *different* only if both sides must hold the same mutations; otherwise it is *not proven*.

mod compare;
mod judge;
mod ledger;
mod plan;
mod reference;
mod scratch;
#[cfg(test)]
mod tests;

pub use compare::compare;
pub use judge::{Judge, has_reached, refusal};
pub use ledger::{DrillLedger, Finding, Outcome, Summary, TableRecord, Verdict};
pub use plan::{Plan, Sample};
pub use reference::Reference;
pub use scratch::Scratch;

/// Called often during long work, which may then be throttled. An error stops the work.
pub type Pace<'a> = &'a mut dyn FnMut() -> trefoil_model::Result<()>;

/// The number of fragments that are read between two calls of a [`Pace`]. It is low in tests, so that their small
/// tables cause calls too.
const FRAGMENTS_PER_PACE: u64 = if cfg!(test) { 16 } else { 256 };
