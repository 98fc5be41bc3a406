//! The objects that make up a backup in a bucket, and the decisions based on them. This module does no I/O.
//!
//! ```text
//!   every node   each new SSTable ─► obj/..          commit log, in chunks ─► log/<node>/<number>
//!   a backup     a snapshot of each node ─► part/<backup>/<node>
//!                choose a cut after every timestamp in the parts ─► archive each log until it is closed up to the cut
//!                all uploaded ─► manifest backup/<backup>, written last ─► index
//!   a restore    to time T >= cut: the parts' SSTables, plus all archived records with an HLC timestamp <= T
//! ```
//!
//! Log records can be filtered by HLC timestamp, but SSTables cannot. A backup's SSTables therefore lie entirely before
//! its cut, and everything later comes from the commit log. A restore to T applies exactly the mutations with an HLC
//! timestamp up to T. That is a causally consistent prefix of history, because a write that follows from another has a
//! later timestamp.
//!
//! **Invariants:**
//!
//! - Objects are immutable, except for the index, intents and damage records. A repair restores the same bytes.
//! - Every object in our own format carries its kind, version, cluster ID and hash.
//! - Keys consist only of IDs and numbers.
//! - A backup is defined by its manifest alone, and a manifest lists only objects that exist (tests `b035_*`).

pub mod checkpoints;
mod complete;
mod coverage;
pub mod damage;
pub mod empty;
pub(crate) mod followed;
pub mod formats;
pub mod gap;
pub mod gathering;
pub mod layout;
mod left_out;
pub mod mark;
mod moves;
pub mod needed;
mod partial;
mod reach;
mod source;
#[cfg(test)]
mod tests;
mod thinning;
pub mod writer;

pub use complete::{Chain, Incomplete, check_regions};
pub use coverage::{Coverage, Holding, has_moved};
pub use followed::{FollowedBackup, LogCursor, ReachCache, restorable};
pub use formats::deletion_list::{DeletionList, Hold, Lease};
pub use formats::index::{Index, IndexEntry};
pub use formats::intent::{Intent, LASTS_MAX_US, Phase};
pub use formats::log_chunk::{LogChunk, LogChunkHead, StateAt};
pub use formats::manifest::{Absent, Listed, ListedChunk, ListedPart, Manifest, Scope};
pub use formats::object::{Head, HeadRead, Kind};
pub use formats::part::{Part, StoredFile};
pub(crate) use left_out::SAMPLE_CHUNKS;
pub use left_out::{ArchivedWrites, LeftOut};
pub use moves::BackedUp;
pub use partial::{
    PARTIAL_TAG, RESTORED_TAG, SCHEDULED_TAG, TAKE_OVER_TAG, TOPOLOGY_TAG, completes_partially, is_outage,
    satisfying_schedule,
};
pub use reach::{KeyspaceReach, RequiredRegions};
pub use source::{Covered, covering};
