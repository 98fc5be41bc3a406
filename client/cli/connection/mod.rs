//! The global options, and the connection to the cluster that they describe.

pub(crate) mod connect;
pub(crate) mod credentials;
pub(crate) mod global;
pub(crate) mod locality;
pub(crate) mod polling;
