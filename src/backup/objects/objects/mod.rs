//! The stored objects of a backup, and their encodings.

pub mod batch_checkpoint;
pub(super) mod condemned;
pub(super) mod index;
pub(super) mod intent;
pub mod list_id;
pub mod log_summary;
pub mod maintenance;
pub(super) mod manifest;
pub(super) mod object;
pub mod origin;
pub(super) mod part;
pub(super) mod piece;
pub mod sections;
pub mod sharing;
