//! The change stream. The node that a consumer calls, the *gateway*, pulls changes from replicas and tracks what it has
//! delivered. Replicas keep no state per consumer. See "Change streams" in docs/replication.md.
//!
//! ```text
//! pull       the messages between a gateway and a replica
//! source     a replica's answer to a pull
//! cursor     a consumer's position, and its encoding
//! outlook    a stream's state in the metadata
//! resume     checks a consumer's cursors, and joins them
//! gateway    the state machine of one call
//! ```

pub mod cursor;
mod error;
mod gateway;
mod outlook;
pub mod pull;
mod resume;
pub mod source;
#[cfg(test)]
mod tests;

pub use error::FeedError;
pub use gateway::{Action, Gateway, Notices, Now, PullTicket, ReadTicket};
pub use outlook::Outlook;
pub use resume::Subscription;
