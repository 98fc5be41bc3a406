//! The metadata log: one cluster-wide order of metadata changes, and the cluster state that this node derives from it.
//!
//! ```text
//!  any node          leader                  voters                          every other node
//!  propose ─Propose─► client_write ─Append─► log (fsync), state (fsync)      heard(peer, epoch) ─Metadata─► entries
//!     ◄── verdict ──────┘ once a quorum has it                                 or a whole state, from any peer
//! ```
//!
//! The voters, one node per zone and at most five, keep a Raft log. Every node, voter or not, persists the latest state
//! it knows and serves from it without contacting another node. The state names the voters: the leader changes them
//! (`membership.rs`), and each node starts or stops Raft accordingly (`role.rs`).
//!
//! Invariants:
//! - A state becomes visible only after it is durable on this node, and its epoch never decreases.
//! - A voter acknowledges a vote or an entry only after it is durable.
//! - No entry above the cluster level enters the log: a voter of an older build would stop at it.
//! - Only [`MetadataLog::propose`] waits for a quorum.
//! - A voter that may have lost state does not participate until it has recovered (`recovery.rs`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Epoch, Level, Refusal};
use trefoil_model::NodeId;
use trefoil_proto::v1::CallKind;

use crate::net::rpc::CallError;

mod files;
pub mod foreign;
mod fork;
mod gate;
mod held;
mod latest;
mod levels;
mod log_store;
mod machine;
mod membership;
mod network;
mod propose;
mod pull;
mod raft_log;
mod recovery;
mod retired;
mod role;
#[cfg(test)]
mod tests;
mod types;
mod wire;

pub(crate) use files::Files;
pub(crate) use latest::latest_state;
pub(crate) use levels::{later_level, pin_all};
pub use raft_log::RaftLog;
pub(crate) use retired::RetiredTypes;

/// The maximum size of an entry, in bytes.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;

/// The next step when a node reaches no quorum. It cannot tell whether the other voters are lost or it is cut off.
pub(crate) const QUORUM_ADVICE: &str = "start the missing voters or repair the network; `trefoil status` shows who \
                                        hears whom, and docs/recovery.md covers voters that are lost for good";

/// The interface of the log to the rest of the node. Raft is used only behind this trait.
pub trait MetadataLog: Send + Sync {
    /// This node's ID.
    fn me(&self) -> NodeId;

    /// The node that leads the log, as far as this node knows.
    fn leader(&self) -> Option<NodeId>;

    /// Like [`MetadataLog::leader`], but a node that is not a voter, and so does not know the leader, asks the voters.
    fn locate_leader(&self) -> BoxFuture<'_, Option<NodeId>>;

    /// Whether this node believes that it leads the log. For a moment, two nodes may.
    fn is_leader(&self) -> bool {
        self.leader() == Some(self.me())
    }

    /// The latest state that is durable here.
    fn state(&self) -> Arc<ClusterState>;

    /// The level that a build must support to open this node's directory: the cluster's, or a higher one while an
    /// upgrade is being finished.
    fn pinned_level(&self) -> Level;

    /// Subscribes to the epoch of the state.
    fn watch(&self) -> watch::Receiver<Epoch>;

    /// Puts an entry into the log, from any node, and waits until a quorum of the voters has it and, if time allows, until
    /// this node has applied it.
    fn propose(&self, entry: Entry, deadline: Duration) -> BoxFuture<'_, Result<Proposed, ProposeError>>;

    /// Reports that `peer` is at `epoch`. If that is later than this node's state, the log fetches the newer metadata.
    fn heard(&self, peer: NodeId, epoch: Epoch);

    /// Reports the result of the handshake at the start: whether a peer knows that the data directory is an older copy,
    /// and whether the operator accepts that voters which do not answer are gone. A voter takes no part before this call.
    fn directory_checked(&self, is_older: bool, quorum_suffices: bool);

    /// Answers a call from another node.
    fn handle(&self, kind: CallKind, body: Bytes) -> BoxFuture<'_, Result<Bytes, CallError>>;

    /// Stops participating in the log. The state stays readable.
    fn shutdown(&self) -> BoxFuture<'_, ()>;
}

/// The result of a proposal that is in the log and was not refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Proposed {
    /// The epoch of the state that contains the entry.
    pub epoch: Epoch,
    /// Whether the entry changed anything.
    pub applied: Applied,
}

/// Why an entry had no effect, or may have had none.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The entry was refused, before or after it entered the log. It will never have an effect.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The entry is not in the log, and never will be.
    #[error("the metadata log has no quorum (voters: {voters}); nothing was changed after {waited_ms} ms: {findings}; {advice}", advice = QUORUM_ADVICE)]
    Unavailable {
        /// The number of voters.
        voters: usize,
        /// How long the proposal was retried, in milliseconds.
        waited_ms: u64,
        /// The outcome of the attempt at each voter.
        findings: String,
    },
    /// The entry may be in the log, or may still enter it. Check the schema before retrying.
    #[error(
        "the outcome of the change is unknown: the leader {leader} did not confirm it ({reason}); check whether it \
         was applied before you retry"
    )]
    Unknown {
        /// The leader to which the entry was sent.
        leader: NodeId,
        /// Why no confirmation arrived.
        reason: String,
    },
    /// The entry exceeds the size limit.
    #[error("the metadata change is {bytes} bytes; the limit is {max}", max = ENTRY_BYTES_MAX)]
    TooLarge {
        /// The size of the entry, in bytes.
        bytes: usize,
    },
}

/// Intervals of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// How long a voter may take to answer the leader. A voter with a longer round trip never acknowledges anything.
    /// The interval between the leader's heartbeats is 1.5 times as long.
    pub heartbeat: Duration,
    /// A voter starts an election when the leader has been silent for `election_max`, plus a time between this value
    /// and `election_max` that is drawn for each election. Must be longer than the interval between heartbeats.
    pub election_min: Duration,
    /// For this long after a message from the leader, a voter grants no vote to another candidate.
    pub election_max: Duration,
    /// The interval between two requests for newer metadata, while no peer is known to have any.
    pub pull: Duration,
    /// The interval between two rounds of asking the other members during bootstrap.
    pub bootstrap_retry: Duration,
}

impl Timing {
    /// The interval between two heartbeats of the leader.
    fn heartbeat_interval(self) -> Duration {
        self.heartbeat * 3 / 2
    }
}

impl Default for Timing {
    /// The defaults are generous: the round trip to a zone may take half a second, and a needless election costs more
    /// than a late one. A new leader is elected about five seconds after the old one has failed.
    fn default() -> Self {
        Timing {
            heartbeat: Duration::from_millis(800),
            election_min: Duration::from_millis(1_500),
            election_max: Duration::from_millis(3_000),
            pull: Duration::from_secs(5),
            bootstrap_retry: Duration::from_millis(250),
        }
    }
}
