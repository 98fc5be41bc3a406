//! Requests in flight on one request thread: the coordinator side and the replica side of every read and write.
//!
//! ```text
//!   front end ──write, read──► Coordinator ──► Op in a slab ──► Host::log, Host::read ──► own replica ─┐
//!   peer ───────serve────────►     ▲                       └──► Host::send ──► peers ──────────────────┤
//!   timer ──────sweep────────►     └──────────────────────────── on_replies ◄──────────────────────────┘
//! ```
//!
//! Operations arrive resolved: tables are looked up, columns are ids and values are CQL bytes. The module knows no wire
//! format, and reaches clocks, links and the disk only through [`Host`]. The server and the simulation both run it.
//!
//! There is no task, timer or channel per operation. An operation is an entry of a slab, found by the id that replies
//! carry. Ids include a generation, so a late reply never reaches another operation.
//!
//! | part | job |
//! |---|---|
//! | `roles` | the types that start operations and do the jobs, with the state that each borrows |
//! | `dispatch` | passes replies and timeouts to the operations |
//! | `write`, `changes` | writes, increments and hints, and the changes that they consist of |
//! | `read` | reads, searches and materialized views |
//! | `serial`, `batch`, `handoff` | Paxos and logged batches, and handing their work to another node |
//! | `replica` | admits, executes and relays the requests of peers |
//! | `route`, `routing`, `stamps`, `truncation` | replicas, timestamps and the successors of tables, for all of these |
//! | `timestamp_cache` | tells a replica when a plain write would slip under a conditional one |
//! | `in_flight`, `recipient`, `trace` | the slab, who gets an operation's result, and its trace |
//! | `host`, `operation`, `failure`, `messages` | the interface to the node, to front ends and to peers |
//!
//! **Invariants:**
//!
//! - Every request is answered exactly once, by its deadline.
//! - A mutation that was sent to any replica runs to its end, even if the caller has left (B073).
//! - Once a mutation was sent, every failure has [`Effect::Unknown`].

mod batch;
pub mod changes;
mod dispatch;
mod failure;
mod handoff;
mod host;
mod in_flight;
mod messages;
mod operation;
mod read;
mod recipient;
mod replica;
mod roles;
mod route;
mod routing;
mod serial;
mod stamps;
mod timestamp_cache;
pub mod trace;
mod truncation;
pub(crate) mod write;

use std::sync::Arc;

use trefoil_meta::metadata::ClusterState;

pub use batch::archived_parts;
pub use batch::{OpenBatch, open_batches};
pub use dispatch::Deferred;
pub use failure::{Cause, Effect, Failure};
pub use host::{Callers, ClockFault, Host, Limits, ReadMetric, Refusal, SerialMetric, Takeover};
pub use in_flight::InFlight;
pub use messages::reencode::reencode;
pub use messages::{PeerRequest, PeerWork, RelayRequest, Relayed, Reply, ToPeer, Watermarks};
pub use operation::{Pinned, ReadRequest, ReadTarget, ResultPage, TableView, WriteBody, WriteRequest, WriteResult};
pub use read::Allowance;
pub use read::search::{ElementRange, Filter, Narrowing, SearchJob, ViewSource};
pub use replica::admission;
pub use roles::{Reads, Replicator, Searches, SerialOps, Writes};
pub use serial::unsettled_write;
pub use serial::{SerialLevel, SerialPartitions, SerialRequest, SerialResult};
pub use stamps::{NoStamp, StampGuard, Stamper};
pub use write::client_clock::OBSERVED_AHEAD_US;
pub use write::compensation::Compensation;
pub use write::counters::CounterLocks;
pub use write::hints::RoutedHint;
pub use write::part::SalvageObstacle;

/// The parts of a node that request handling uses during one call.
pub struct Context<'a, H> {
    /// Clocks, links and storage.
    pub host: H,
    /// The metadata in force. The store has all its tables.
    pub state: &'a Arc<ClusterState>,
    /// The node's source of HLC timestamps and mutation IDs.
    pub stamper: &'a Stamper,
}

/// The entry points of request handling. Built for one call; the lasting state is in [`InFlight`].
pub struct Coordinator<'a, H: Host> {
    /// The node.
    pub node: Context<'a, H>,
    /// The operations of this request thread.
    pub in_flight: &'a mut InFlight<H::Callers>,
    /// The counter locks, which all request threads of a node share.
    pub counters: &'a CounterLocks<H::Callers>,
    /// The promises and queues of conditional writes, which all request threads of a node share too.
    pub partitions: &'a SerialPartitions<H::Callers>,
}
