//! The addresses of nodes that have moved since bootstrap.
//!
//! ```text
//!  entry 17    node varint | version varint | peer address text | client address text
//!  section 1   (node varint | version varint) ...        the addresses themselves are in the ring
//! ```

use std::sync::Arc;

use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{NodeId, Result};

use crate::metadata::encoding::parts;
use crate::metadata::validate::ADDRESS_MAX_BYTES;
use crate::metadata::{Applied, ClusterState, Reason, Refusal, Verdict};

/// The addresses of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAddresses {
    /// The node.
    pub node: NodeId,
    /// Chosen by the node; the highest is current. The addresses from bootstrap have version 0.
    pub version: u64,
    /// `host:port` for other nodes.
    pub peer_address: String,
    /// `host:port` for clients.
    pub client_address: String,
}

impl NodeAddresses {
    /// Whether either address differs from that in `other`, whatever the versions are.
    pub fn differs_from(&self, other: &NodeAddresses) -> bool {
        self.peer_address != other.peer_address || self.client_address != other.client_address
    }
}

impl ClusterState {
    /// The recorded addresses of a node.
    pub fn addresses(&self, node: NodeId) -> Option<NodeAddresses> {
        let member = self.ring.node(node)?;
        Some(NodeAddresses {
            node,
            version: self.address_versions.get(&node).copied().unwrap_or(0),
            peer_address: member.peer_address.clone(),
            client_address: member.client_address.clone(),
        })
    }

    /// Records a node's new addresses. Another node may still have the same address, because nodes that swap addresses
    /// are recorded one by one.
    pub(in crate::metadata) fn node_addressed(&mut self, new: &NodeAddresses) -> Verdict {
        let subject = format!("node {}", new.node);
        let Some(old) = self.addresses(new.node) else {
            return Err(Refusal::new(Reason::UnknownNode, subject, "no such node"));
        };
        if [&new.peer_address, &new.client_address].iter().any(|text| !(1..=ADDRESS_MAX_BYTES).contains(&text.len())) {
            let explanation = format!("an address must be 1 to {ADDRESS_MAX_BYTES} bytes long");
            return Err(Refusal::new(Reason::BadMembers, subject, explanation));
        }
        if new.version <= old.version {
            return Ok(Applied::AlreadySo);
        }

        self.address_versions.insert(new.node, new.version);
        self.ring = Arc::new(self.ring.readdressed(new.node, &new.peer_address, &new.client_address));
        Ok(Applied::Changed)
    }
}

pub(in crate::metadata) fn put_entry(out: &mut Vec<u8>, addresses: &NodeAddresses) {
    out.push(17);
    put_varint(out, u64::from(addresses.node.0));
    put_varint(out, addresses.version);
    parts::put_text(out, &addresses.peer_address);
    parts::put_text(out, &addresses.client_address);
}

pub(in crate::metadata) fn read_entry(reader: &mut Reader) -> Result<NodeAddresses> {
    let node = NodeId(reader.varint_u32()?);
    let version = reader.varint()?;
    Ok(NodeAddresses { node, version, peer_address: reader.text()?, client_address: reader.text()? })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    for (node, version) in &state.address_versions {
        put_varint(out, u64::from(node.0));
        put_varint(out, *version);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    while reader.remaining() > 0 {
        let node = NodeId(reader.varint_u32()?);
        let version = reader.varint()?;
        if version == 0 || state.ring.node(node).is_none() {
            return Err(reader.corrupt(format!("node {node} cannot have address version {version}")).into());
        }
        state.address_versions.insert(node, version);
    }
    Ok(())
}
