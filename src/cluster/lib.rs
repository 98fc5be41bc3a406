//! The protocols between nodes: requests, hints, repair, change streams and moves of vnodes.
//!
//! Each is a state machine: events go in, and actions come out. The server carries out the actions, and the simulation
//! runs the same code.

pub mod coordinator;
pub mod ddl;
pub mod feed;
pub mod hints;
pub mod liveness;
pub mod overload;
pub mod repair;
pub mod requests;
pub mod topology;

#[cfg(test)]
#[path = "../model/naive.rs"]
#[allow(dead_code, reason = "each crate's tests use a part")]
mod naive;
