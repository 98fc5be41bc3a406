//! The language and the codec, tested in one process.
#![allow(clippy::unwrap_used, reason = "tests")]

mod bench;
mod modify;
mod native;
mod select;
mod system;
