//! The services for roles, certificates and joining nodes. Each file is named after its service.

pub(crate) mod certificates;
pub(crate) mod join;
pub(crate) mod roles;
