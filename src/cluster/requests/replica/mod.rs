//! The replica side: requests that other coordinators send to this node.
//!
//! `serve` executes them, after `admission` has accepted them. `schema_wait` holds those that need newer metadata, and
//! `relay` passes the writes of other regions on to the replicas of this one.

pub mod admission;
pub(super) mod relay;
pub(super) mod schema_wait;
pub(super) mod serve;
