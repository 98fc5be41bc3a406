//! Reports from all nodes: traces, tables, workload and history.

pub(crate) mod admin;
pub(crate) mod grpc;
pub(crate) mod history;
