//! Finds damaged files, and takes them out of service.
//!
//! - `scrub` rereads the SSTables of a running store, and `quarantine` keeps the damaged ones from being read.
//! - `check` verifies the files of a stopped store, and `stopped` reads them for tools.

pub(super) mod check;
pub(super) mod quarantine;
pub(super) mod scrub;
pub(super) mod stopped;
