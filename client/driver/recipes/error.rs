//! The errors of the recipes.

use std::io;
use std::time::Duration;

use crate::error::Error;

/// The result type of the recipes.
pub type Result<T, E = RecipeError> = std::result::Result<T, E>;

/// The reason why a recipe failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecipeError {
    /// A request failed, and retries did not help. If [`Error::outcome`] is unknown, the operation may have taken
    /// effect.
    #[error(transparent)]
    Request(#[from] Error),

    /// An argument or a setting is out of range. Nothing was changed.
    #[error("{0}")]
    Invalid(String),

    /// Other clients held the lock, or kept changing the same keys, until the timeout.
    #[error("{what} is still in use by another client after {:.1} s; retry later", waited.as_secs_f64())]
    Busy {
        /// The lock, key or object.
        what: String,
        /// How long the operation waited.
        waited: Duration,
    },

    /// A lease ended before it was renewed.
    #[error("the lease on {what} has expired; start again, with a longer lease if this recurs")]
    Expired {
        /// The lock or upload.
        what: String,
    },

    /// A version of an object cannot be read back as it was written.
    #[error("cannot read object {name:?}: {reason}")]
    Unreadable {
        /// The object.
        name: String,
        /// The missing or damaged part.
        reason: String,
    },

    /// The source of an upload, or the destination of a download, failed.
    #[error("cannot transfer object {name:?}: {source}")]
    Io {
        /// The object.
        name: String,
        /// The failure of the reader or writer.
        source: io::Error,
    },
}
