//! The errors that end a consumer's call.

/// Why a gateway cannot serve a stream, with the message for the consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedError {
    /// The request is invalid, or a cursor is damaged, foreign or incomplete.
    Invalid(String),
    /// The table was dropped.
    Dropped(String),
    /// The table has no stream.
    Off(String),
    /// Changes that the consumer lacks may have been removed.
    Expired(String),
    /// Another node may be able to serve it.
    Unavailable(String),
}
