//! What all nodes agree on: the ring, the schema and the rest of the cluster's metadata. It is independent of table
//! data, and does no I/O.

pub mod cql;
pub mod events;
mod legacy;
pub mod metadata;
pub mod ring;

#[cfg(test)]
#[path = "../model/arbitrary.rs"]
#[allow(dead_code, reason = "each crate's tests use a part")]
mod arbitrary;
