//! Upgrades of the cluster level.

pub(crate) mod admin;
pub(crate) mod grpc;
