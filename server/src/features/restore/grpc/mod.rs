//! The gRPC services of `restore`.

pub(crate) mod instant_restore;
pub(crate) mod partition_rewind;
pub(crate) mod restore;
pub(crate) mod revert;
pub(crate) mod rewind;
pub(crate) mod undo;
