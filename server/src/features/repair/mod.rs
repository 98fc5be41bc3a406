//! Repair jobs, audits, catch-up and rebuilds.

pub(crate) mod admin;
pub(crate) mod audit;
pub(crate) mod catch_up;
pub(crate) mod grpc;
pub(crate) mod healing;
pub(crate) mod job;
pub(crate) mod verify;
