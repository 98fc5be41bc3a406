//! The services that report what the cluster does and holds. Each file is named after its service.

pub(crate) mod history;
pub(crate) mod tables;
pub(crate) mod top;
pub(crate) mod traces;
pub(crate) mod workload;
