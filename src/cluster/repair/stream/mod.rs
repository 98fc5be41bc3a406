//! Streaming: fills the vnodes that await a rebuild with SSTable blocks from another replica.
//!
//! ```text
//!   status     every source: its mutation IDs and watermarks, under the current placement version     receiver.rs
//!   verify     only if the disk cannot keep the old files: equalize all vnodes, then ask again        room.rs
//!   clear      the vnodes with enough sources leave this node's files
//!   then, for one batch of vnodes after the other:
//!     sift       the sources compare hashes of long stretches                                          sieve.rs
//!     equalize   where those differ, they compare pages, and each gets the rows that it lacks          equalize.rs
//!     open       the nearest source takes its IDs, flushes, and pins its files                         source.rs
//!     pull       their blocks, several pieces at a time, into new files                                pull.rs
//!     commit     one manifest edit adds the files and adopts the IDs
//! ```
//!
//! A *learner*, to which a plan moves a vnode, needs one intact member of the old set, and adopts only its IDs. A
//! replica that has lost data, or inherits from a dead node, needs a quorum of the others and adopts the IDs of all of
//! them.
//!
//! [`Receiver`] is the receiving side and [`answer`] the sending side. Both block on the disk. No progress is saved
//! within a batch: after an error, the next attempt starts with the vnodes that are left.
//!
//! The fill of an intact vnode uses the same calls and checks (`fill.rs`).
//!
//! **Invariants:**
//!
//! - IDs are adopted only if their source reported them before its data was read, and without a restart in between.
//! - A batch counts only if its placement versions are unchanged.
//! - A new holder enters service with a closed timestamp no lower than a source's, so it accepts no void mutation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Instant, KeyspaceId, NodeId, Result, Stamp, Vnode};
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::received::reported_state::IncarnationWatermarks;
use trefoil_storage::store::{Adoption, Refill, Store};
use uuid::Uuid;

use super::{Demand, Setback};

pub use fill::{Fill, FillAction};
pub use message::{Request, reencode};
pub use receiver::Receiver;
pub use source::{Reply, SESSION_IDLE_US, Sessions, answer};

mod batch;
mod calls;
mod equalize;
pub mod error;
mod fill;
mod fill_source;
mod items;
mod message;
mod pull;
mod receiver;
mod room;
mod sieve;
mod sketch;
mod source;

/// The local node, as both sides of the protocol use it. The functions return current values on every call.
pub struct Local<'a> {
    /// The node's ID.
    pub node: NodeId,
    /// The metadata by which the node serves requests.
    pub state: &'a dyn Fn() -> Arc<ClusterState>,
    /// The node's store.
    pub store: &'a Store,
    /// See [`Standing::of`].
    pub standing: &'a dyn Fn(Slice) -> Standing,
    /// The free space on the node's disk, in bytes.
    pub free_bytes: &'a dyn Fn() -> u64,
    /// Monotonic time.
    pub now: Instant,
    /// The timestamp for repair records.
    pub wall: Stamp,
}

/// A node's replication state of one keyspace vnode.
#[derive(Debug, Clone)]
pub struct Standing {
    incarnation: u64,
    placement: u64,
    /// `None` while the vnode awaits a rebuild.
    watermarks: Option<IncarnationWatermarks>,
    /// Whether the node lacks mutations that its peers had when it started.
    is_catching_up: bool,
    reconciled: Stamp,
    purged: Stamp,
    closed: Stamp,
}

impl Standing {
    /// Reads the state of `slice` from the node's exchange.
    pub fn of(exchange: &Exchange, slice: Slice) -> Standing {
        Standing {
            incarnation: exchange.incarnation(),
            placement: exchange.placement(slice).unwrap_or(0),
            watermarks: exchange.is_intact(slice).then(|| exchange.watermarks(slice)),
            is_catching_up: !exchange.may_answer(slice),
            reconciled: exchange.reconciled(slice),
            purged: exchange.purged(slice),
            closed: exchange.published(),
        }
    }
}

/// One attempt at the vnodes of a keyspace that await a rebuild.
#[derive(Debug, Clone)]
pub struct Task {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnodes, each with the number of sources that it needs unless this node is its learner.
    pub vnodes: BTreeMap<Vnode, Demand>,
    /// The quarantined files that may be removed; see [`Store::clear_withdrawn`].
    pub quarantined: BTreeSet<Uuid>,
    /// The time of day for a snapshot of lost vnodes, in microseconds.
    pub now_us: i64,
    /// The sizes of batches and pieces.
    pub limits: Limits,
}

/// The sizes in which data is copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of vnodes in a batch. Each batch costs its source one flush, and yields one file per source
    /// file.
    pub batch_vnodes: usize,
    /// The maximum size of a batch of several vnodes, in bytes. It bounds the work that an error can waste.
    pub batch_bytes: u64,
    /// The bytes of blocks in one answer.
    pub piece_bytes: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { batch_vnodes: 1_024, batch_bytes: 2 << 30, piece_bytes: 1 << 20 }
    }
}

/// The action that the caller of [`Receiver::step`] performs before the next step.
pub enum Action {
    /// Send these calls, and do not wait. Pass the reply or failure of each to [`Receiver::reply`].
    Call(Vec<Call>),
    /// Wait for the next reply.
    Await,
    /// Wait this many microseconds.
    Sleep(u64),
    /// Call [`Copied::commit`], and apply its result to the exchange. After an error, drop the receiver.
    Commit(Box<Copied>),
    /// These vnodes are given up until the next attempt; see [`super::Losses::set_back`].
    Failed(Vec<(Slice, Setback)>),
    /// The attempt is over.
    Done,
}

/// A call to another node, which decodes it with [`Request::decode`] and passes it to [`answer`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// Identifies the reply; unique within one [`Receiver`].
    pub id: u64,
    /// The node to call.
    pub to: NodeId,
    /// The encoded request.
    pub body: Bytes,
}

/// A batch whose files are complete, but not yet live. Dropping it removes them.
pub struct Copied {
    /// The node whose blocks were copied; `None` if the loss of all data was accepted.
    pub source: Option<NodeId>,
    /// Whether this node is the learner of these vnodes.
    pub is_learner: bool,
    /// The size of the copied blocks.
    pub bytes: u64,
    refill: Refill,
    adoptions: Vec<Adoption>,
}

impl Copied {
    /// See [`Refill::build_indexes`].
    pub fn build_indexes(&self, store: &Store, pause: &dyn Fn()) -> Result<()> {
        self.refill.build_indexes(store, pause)
    }

    /// Makes the files live, and returns the arguments for [`Exchange::rebuilt`]. It blocks on the disk.
    pub fn commit(self, store: &Store) -> Result<Vec<Adoption>> {
        store.stream_receiver().finish_refill(self.refill, &self.adoptions).map(|()| self.adoptions)
    }
}
