//! The commands for snapshots, backups and restores.

pub(crate) mod backup;
pub(crate) mod call_retry;
pub(crate) mod emptied;
pub(crate) mod live_load;
pub(crate) mod overlaps;
pub(crate) mod restore;
pub(crate) mod revert;
pub(crate) mod rewind;
pub(crate) mod snapshot;
pub(crate) mod undo;
pub(crate) mod waiting;
