//! The commands that load and disturb a cluster.

pub(crate) mod bench;
pub(crate) mod chaos;
pub(crate) mod demo;
