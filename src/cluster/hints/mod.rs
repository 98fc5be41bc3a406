//! Hinted handoff: stores writes that a replica missed, in one log per target node, and delivers them later.
//!
//! ```text
//!   append ─► <target>/00000000000000000007.hints ─► ...0008.hints    log.rs: segments, limits, acknowledged position
//!                        ▲ acknowledged             ▲ next
//!                        └── window: sent, waiting ─┘                 delivery.rs: order, rate, when to give up
//!                                       └─► route.rs: to the vnode's current owner ─ TOO_LATE ─► late.rs
//! ```
//!
//! A hint is the logged record, unchanged, with the same mutation ID and HLC timestamp. Delivering it twice is
//! harmless, so the acknowledged position is saved only periodically. [`check()`] verifies the hints of a stopped node.
//!
//! **Invariants:**
//!
//! - A file is removed only when every hint in it was acknowledged, has expired, or was dropped by an operator (tests
//!   `b068_*`).
//! - Unreadable data is never delivered and never prevents a start: its segment is set aside and counted.
//! - Memory use is bounded by the delivery window (tests `b119_*`).
//! - The period for which hints are written starts at the oldest undelivered hint on disk (tests `b067_*`).

mod check;
pub mod delivery;
pub mod late;
mod log;
mod progress;
pub mod route;
mod segment;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use trefoil_model::{KeyspaceId, Vnode};

pub use check::{HintsReport, check};
pub use log::{Appended, Bound, HintLog, Loaded, LogOptions, targets};

/// A position in the hint log for one node. Earlier appends have lower positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Place {
    /// The segment number. Numbers increase, and 0 precedes every segment.
    pub segment: u64,
    /// The offset in bytes from the start of the segment.
    pub offset: u64,
}

/// A write that a node has missed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hint {
    /// When the hint was written, in microseconds since 1970, by the wall clock of the node that stores it.
    pub written_at_us: i64,
    /// The keyspace of the record.
    pub keyspace: KeyspaceId,
    /// The vnode of the record's partition.
    pub vnode: Vnode,
    /// The record, as it was sent to the replicas.
    pub record: Bytes,
}

/// A hint and its position in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// The position just after the hint. Acknowledging this position includes the hint.
    pub end: Place,
    /// The hint.
    pub hint: Hint,
}

impl Place {
    /// The checksum salt of a frame that starts here. It makes the frame invalid at any other position.
    fn salt(self) -> u64 {
        (self.segment << 32) ^ self.offset
    }
}
