//! Live settings and support bundles.

pub(crate) mod admin;
pub(crate) mod grpc;
