//! The other side of an incoming connection, as request handlers see it.

use std::net::SocketAddr;
use std::sync::Arc;

use trefoil::model::NodeId;

/// The other side of a connection. Every request carries a clone in its extensions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Remote {
    /// Its IP address and port.
    pub(crate) address: Option<SocketAddr>,
    /// Whether the connection uses TLS.
    pub(crate) is_encrypted: bool,
    /// The certificate that it presented, which has been verified against the CA.
    pub(crate) certificate: Option<Subject>,
}

/// The holder of a verified certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Subject {
    /// A node of this cluster.
    Node(NodeId),
    /// A client, with the common name of its certificate.
    Client(Arc<str>),
}
