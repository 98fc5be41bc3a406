//! The other side of an incoming connection, as request handlers see it.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use tonic::{Request, Status};
use trefoil_model::NodeId;

use super::probation::Probation;
use super::tls::issuer_keys::Chain;
use super::tls::leases::Lease;
use crate::memory::Meter;

/// The other side of a connection. Every request carries a clone in its extensions: unwrapped on the gRPC ports, and as
/// `axum::extract::ConnectInfo<Remote>` on the HTTP port.
#[derive(Debug, Clone, Default)]
pub(crate) struct Remote {
    /// Its IP address and port.
    pub(crate) address: Option<SocketAddr>,
    /// Whether the connection uses TLS.
    pub(crate) is_encrypted: bool,
    /// The certificate that it presented, which has been verified against the CA.
    pub(crate) certificate: Option<Subject>,
    /// The keys on which that certificate depends.
    pub(crate) chain: Option<Arc<Chain>>,
    /// Describes that certificate, and closes the connection when it is revoked.
    pub(crate) lease: Option<Arc<Lease>>,
    /// Set for a TLS connection without a certificate.
    pub(crate) probation: Weak<Probation>,
    /// Counts the memory of its requests.
    pub(crate) meter: Arc<Meter>,
}

/// The holder of a verified certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Subject {
    /// A node of this cluster.
    Node(NodeId),
    /// A client, with the common name of its certificate.
    Client(Arc<str>),
}

impl Remote {
    /// The sender of a gRPC request.
    pub(crate) fn of<T>(request: &Request<T>) -> Remote {
        request.extensions().get().cloned().unwrap_or_default()
    }

    /// Whether its certificate depends on the CA of joining nodes.
    pub(crate) fn has_join_issuer(&self) -> bool {
        self.chain.as_ref().is_some_and(|chain| chain.has_join_issuer())
    }

    /// Checks the node ID that a request on the peer port claims against the certificate, if the connection has one.
    pub(crate) fn check_claim(&self, claimed: u32) -> Result<(), Status> {
        match &self.certificate {
            Some(Subject::Node(node)) if node.0 != claimed => Err(Status::failed_precondition(format!(
                "the caller claims to be node {claimed}, but its certificate is that of node {}",
                node.0
            ))),
            _ => Ok(()),
        }
    }
}
