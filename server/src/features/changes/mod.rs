//! Change streams.

pub(crate) mod feed;
pub(crate) mod grpc;
pub(crate) mod pull;
