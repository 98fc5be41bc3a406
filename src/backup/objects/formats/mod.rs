//! The stored objects of a backup, and their encodings.

pub mod batch_checkpoint;
pub(super) mod deletion_list;
pub(super) mod index;
pub(super) mod intent;
pub mod list_id;
pub(super) mod log_chunk;
pub mod log_summary;
pub mod maintenance;
pub(super) mod manifest;
pub(super) mod object;
pub mod origin;
pub(super) mod part;
pub mod sections;
pub mod sharing;
