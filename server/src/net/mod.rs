//! Transport: every socket of the client, peer and HTTP ports is accepted or dialled here, so TLS belongs here too.
//!
//! ```text
//!   listen        accepts sockets and hands them to the lanes
//!   connections   limits the connections of each port
//!   dial          configures channels to other nodes
//!   remote        who is at the other side of an incoming connection
//!   rpc           the trait through which a node calls another
//! ```

pub(crate) mod connections;
pub(crate) mod dial;
pub(crate) mod listen;
pub(crate) mod remote;
pub(crate) mod rpc;

/// HTTP/2 flow-control windows, in bytes. They are fixed: with many small frames in flight, the HTTP/2 library closes a
/// connection whose window is small or adaptive.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
