//! Cassandra's native protocol, versions 3 to 5, as a server speaks it.
//!
//! ```text
//!   bytes ─► Decoder ─► Envelope ─► Request          Response ─► envelopes ─► Framing::wrap ─► bytes
//! ```
//!
//! Every length is checked against a limit, or against the bytes that have arrived, before memory is allocated for it.
//! The texts and values of a request are slices of the buffer that it arrived in.

pub mod consistency;

mod compression;
mod envelope;
mod event;
mod framing;
mod metadata;
mod notation;
mod request;
mod response;
mod segment;
mod trace_id;

pub use compression::Compression;
pub use envelope::{Envelope, ProtocolVersion};
pub use event::{Event, EventKind};
pub use framing::{BODY_BYTES_MAX, Decoder, Fault, Framing, HANDSHAKE_BYTES_MAX};
pub use metadata::{Metadata, metadata_id};
pub use request::driver_of;
pub use request::{BATCH_VALUES_MAX, Batch, BatchQuery, Parameters, Request, Startup};
pub use response::{Prepared, Response};
pub use trace_id::add_trace_id;
