//! JSON as Cassandra reads and writes it: SELECT JSON, INSERT JSON, `to_json` and `from_json`.
//!
//! A name in a document stands for its lower-case form, unless it is enclosed in double quotes of its own.
//! [`plain`] is a second dialect, for applications.

mod iso;
pub mod plain;
mod read;
mod write;

pub(crate) use read::from_json;
pub use read::{VALUES_MAX, columns, from_text};
pub(crate) use write::to_json;
pub use write::{TEXT_BYTES_MAX, display, row};

/// The dialects differ in their scalars and names. Collections have the same form in both.
#[derive(Clone, Copy, PartialEq)]
enum Dialect {
    Cassandra,
    Plain,
}
