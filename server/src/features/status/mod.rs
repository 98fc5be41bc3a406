//! The status of the cluster, its alarms and its metrics.

pub(crate) mod admin;
pub(crate) mod grpc;
pub(crate) mod metrics;
