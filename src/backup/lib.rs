//! The formats of a backup bucket, and the decisions of backups, restores and drills. `trefoil-s3` makes the requests.

pub mod archive;
pub mod drill;
mod legacy;
pub mod objects;
pub mod restore;

#[cfg(test)]
#[path = "../model/naive.rs"]
#[allow(dead_code, reason = "each crate's tests use a part")]
mod naive;
