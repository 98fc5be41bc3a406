//! Errors about the content of a Parquet file, and calls of the library that may panic on it.

use std::cell::Cell;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use parquet::errors::Result;

use super::writer::to_io;

/// An error about the content of a file.
pub fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

/// The error for a file that contradicts itself.
pub fn damaged(reason: impl std::fmt::Display) -> io::Error {
    invalid(format!("the Parquet file is damaged ({reason})"))
}

/// The error for a file that exceeds a limit.
pub fn too_large(what: &str, found: u64, limit: u64) -> io::Error {
    invalid(format!(
        "the Parquet file has {found} {what}, and the limit is {limit}; it is damaged, or must be rewritten in smaller \
         files or row groups"
    ))
}

thread_local! {
    static IS_GUARDED: Cell<bool> = const { Cell::new(false) };
}

/// Calls the library, which panics on some damaged input, and turns such a panic into an error.
pub fn guarded<T>(call: impl FnOnce() -> Result<T>) -> io::Result<T> {
    static SILENCE: Once = Once::new();
    SILENCE.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IS_GUARDED.get() {
                report(info);
            }
        }));
    });

    IS_GUARDED.set(true);
    let result = panic::catch_unwind(AssertUnwindSafe(call));
    IS_GUARDED.set(false);

    match result.map_err(|_| damaged("invalid encoded data"))?.map_err(to_io) {
        Err(error) if error.kind() != io::ErrorKind::InvalidData && error.raw_os_error().is_none() => {
            Err(damaged(error))
        }
        result => result,
    }
}
