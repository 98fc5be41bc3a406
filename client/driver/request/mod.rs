//! The builders of reads and writes, and the sending of a request that the caller has built.

pub(crate) mod condition;
pub(crate) mod conditional;
pub(crate) mod elements;
pub(crate) mod increment;
pub(crate) mod logged_batch;
pub(crate) mod operation;
pub(crate) mod place;
pub(crate) mod select;
pub(crate) mod write;
