//! The audit: compares the replicas of a batch of vnodes by hash trees, and heals the rows that differ.
//! `docs/replication.md` explains the protocol.
//!
//! ```text
//!   Begin, Scan   every replica reads its data once, keeps a tree, and returns one root          tree.rs
//!   Changes       an incremental audit selects a page of changed rows, and scans only those      pages.rs
//!   Sums          differing ranges of units (a unit is one table in one vnode)                   descent.rs
//!   Split         differing ranges of keys, down to single items                                 descent.rs
//!   Inspect       the versions of each differing item                                            cases.rs
//!   Push, Offer   a holder offers its version; the others write the parts that they still lack   exchange.rs
//!   Evidence      whether values that differ under one timestamp are a conflict                  ties.rs
//!   End           every replica syncs, and confirms that placement and tables are unchanged
//!   Close         in a repair job, every replica records which units are proven                  changes.rs
//! ```
//!
//! [`Audit`] drives this from any node, and [`Serving`] answers one call. Both return actions and read no clock.
//! Requests to another region pass through one replica there, which merges equal answers (`round.rs`).
//!
//! **Invariants:**
//!
//! - A unit is proven only if every requested replica has all data that any of them had when the audit began, apart
//!   from data that was deleted meanwhile, and from purgeable tombstones that cover nothing. In an incremental audit
//!   this holds for the rows that any of them has received since it last recorded a proof of the unit.
//! - Live data below a replica's purge limit is written there only if a majority of all replicas has it.
//! - A value is not replaced by another of the same timestamp while mutation IDs account for all writes.
//! - Offered data carries the watermark that held before it was read, and a replica that has purged further
//!   refuses it.

use bytes::Bytes;
use trefoil_model::NodeId;

pub use driver::Audit;
pub use message::reencode;
pub use serving::{Action, Input, Serving};
pub use session::{Limits, Local, Sessions, Standing};

mod cases;
mod changes;
mod content;
mod descent;
mod driver;
mod exchange;
mod items;
mod message;
mod pages;
mod plan;
mod problem;
mod round;
mod selection;
mod serving;
mod session;
mod ties;
mod tree;
mod wire;

/// A request to a node, which may be the caller itself. The node answers it with a [`Serving`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The receiver.
    pub to: NodeId,
    /// The encoded request.
    pub body: Bytes,
    /// How long the answer may take, in microseconds. Every answer makes progress, so this is a deadline on progress.
    pub timeout_us: u64,
}

/// The answer to each [`Call`] of a step, in their order, or why there is none.
pub type Replies = Vec<Result<Bytes, String>>;
