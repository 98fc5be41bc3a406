//! Checks that a node's TLS certificate identifies the node that it is, or is about to become.

use bytes::Bytes;
use trefoil_model::{Error, NodeId, Result};

use super::{BootstrapHandler, Hello, founder_id};
use crate::net::rpc::CallError;

/// Checks this node's certificate when its data directory is empty.
pub(super) fn check_founder(handler: &BootstrapHandler) -> Result<()> {
    let id = founder_id(&handler.config.initial_members, &handler.config.peer_address);
    id.map_or(Ok(()), |id| check_own(handler, id, "its position in cluster.initial_members"))
}

/// Checks this node's certificate when its data directory belongs to node `id`.
pub(super) fn check_directory(handler: &BootstrapHandler, id: NodeId) -> Result<()> {
    check_own(handler, id, "its data directory")
}

/// Checks that the sender of a bootstrap request asks for the node ID that it has claimed. With TLS its certificate has
/// confirmed that claim; without TLS, a node that has no ID claims 0.
pub(crate) fn check_request(claimed: NodeId, body: &Bytes) -> Result<(), CallError> {
    let hello = Hello::decode(body.clone()).map_err(|error| CallError::Refused(error.to_string()))?;
    if claimed.0 == 0 || founder_id(&hello.members, &hello.peer_address) == Some(claimed) {
        return Ok(());
    }
    Err(CallError::Refused(format!(
        "the caller is node {0}, but {1:?} is not initial member {0}",
        claimed.0, hello.peer_address
    )))
}

fn check_own(handler: &BootstrapHandler, id: NodeId, source: &str) -> Result<()> {
    let Some(certified) = handler.certified.filter(|certified| *certified != id) else { return Ok(()) };
    let reason = format!(
        "it is the certificate of node {}, but this is node {1} according to {source}; use the certificate of node {1}",
        certified.0, id.0
    );
    Err(Error::invalid("tls.cert_file", reason))
}

#[cfg(test)]
mod tests {
    use trefoil_meta::ring::Zone;

    use super::*;
    use crate::bootstrap::InitialMember;

    #[test]
    fn a_founder_can_ask_only_for_the_id_of_its_certificate() {
        let zone = Zone { region: "local".to_owned(), name: "a".to_owned() };
        let members = ["one:1", "two:1"].map(|address| InitialMember { address: address.into(), zone: zone.clone() });
        let asks = |claimed, address: &str| {
            let (cluster, client_address, members) = (String::new(), String::new(), members.to_vec());
            let hello =
                Hello { cluster, vnode_bits: 4, peer_address: address.into(), client_address, members, witness: None };
            check_request(NodeId(claimed), &hello.encode()).is_ok()
        };
        assert!(asks(2, "two:1") && asks(0, "two:1"));
        assert!(!asks(1, "two:1") && !asks(3, "three:1"));
    }
}
