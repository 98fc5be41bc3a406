//! The gRPC services of `ring`.

pub(crate) mod region_salvage;
pub(crate) mod ring;
