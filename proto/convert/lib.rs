//! Conversions between protobuf messages and the types of requests, repairs and restores. Nodes and the command line
//! use them. Those of values and schemas, which applications need too, are in [`trefoil_proto::convert`].
//!
//! ```text
//! client request   v1::Change ─► mutation ─► requests::changes::Change     v1::ReadRequest ─► read ─► targets, columns
//! client response  model keys and rows ─► answer ─► v1::Row
//! between nodes    ReadCommand ◄─► peer ◄─► v1::ReadOperation              requests::WriteRequest ─► forward ─► v1
//! ```

pub mod answer;
pub mod counter;
pub mod forward;
pub mod hazard;
pub mod key;
pub mod level;
pub mod link_frames;
pub mod mutation;
pub mod peer;
pub mod read;
pub mod removal;
pub mod replication;
pub mod row_change;
#[cfg(test)]
mod tests;
