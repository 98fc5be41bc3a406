//! Runs the core's request handling ([`trefoil_cluster::requests`]) on this node's clocks, links and storage.
//!
//! ```text
//!   grpc/         protobuf requests ─► resolved operations; results ─► protobuf
//!   cql/          prepared statements ─► resolved operations; results ─► native protocol or protobuf
//!   blocking.rs   the reads and writes of a job, from its own threads
//!   fragments.rs  the reads of a change stream
//!   entrance.rs   admits the requests of clients, and starts those that wait in the fair queue
//!   lane.rs       one request thread: its operations in flight, its links, its sweep
//!   host.rs       the core's `Host`: where its actions reach replica, peers and hints
//!   peer_wire.rs  the core's messages ◄─► the peer protocol
//! ```
//!
//! A lane belongs to one runtime, and a request stays on the lane of its connection.

mod admission;
mod blocking;
mod client_timestamps;
pub(crate) mod consumers;
pub(crate) mod cql;
mod entrance;
pub(crate) mod fragments;
mod group_turns;
mod grpc;
mod guardrails;
mod hint_sender;
mod host;
mod lane;
mod live_guardrails;
mod naming;
mod peer_wire;
mod shared;
mod slow_log;
#[cfg(test)]
mod tests;
pub(crate) mod top;
mod traced_work;
pub(crate) mod traceparent;
pub(crate) mod traces;
pub(crate) mod workload;

pub use admission::Admission;
pub(crate) use blocking::{Awaited, BlockingLane, PartitionPage};
pub(crate) use entrance::{SLOW_VARIABLE, slowed_alarm};
pub(crate) use grpc::options_of;
pub use grpc::{AnswerQueue, Answers, Incoming, Reply};
pub use guardrails::Guardrails;
pub(crate) use guardrails::{show_key, show_partition};
pub use hint_sender::LaneHintSender;
pub use host::PartitionQueues;
pub use lane::{Lane, LaneHandle};
pub use naming::Naming;
pub use shared::{Limits, Shared};
pub use trefoil_cluster::requests::NoStamp;

pub use crate::metrics::labels::{Guardrail, Kind};
