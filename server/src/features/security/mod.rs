//! Roles, certificates and join tokens.

pub(crate) mod admin;
pub(crate) mod certificates;
pub(crate) mod grpc;
