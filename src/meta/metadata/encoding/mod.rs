//! The encoding of a whole state (`snapshot.rs`), of its optional sections (`sections.rs`), and of the parts that it
//! shares with entries (`parts.rs`).

pub(super) mod parts;
pub(super) mod sections;
pub(super) mod snapshot;
