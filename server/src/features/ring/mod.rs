//! Changes of the ring: nodes, regions and moves of vnodes.

pub(crate) mod admin;
pub(crate) mod grpc;
pub(crate) mod job;
pub(crate) mod region_salvage;
