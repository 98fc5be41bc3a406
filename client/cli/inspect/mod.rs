//! The commands that read a stopped node's files.

pub(crate) mod check;
pub(crate) mod offline;
pub(crate) mod sstable;
