//! The newest known addresses of each node, ahead of the metadata log: when all voters move, the log cannot run until
//! they have found each other.
//!
//! Only a node itself gives its addresses a version, and the highest version wins. So announcements can be relayed, and
//! can arrive in any order. The address of a node's CQL port is only announced, and never recorded in the log.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use trefoil_meta::metadata::{ClusterState, NodeAddresses};
use trefoil_meta::ring::Node;
use trefoil_model::NodeId;
use trefoil_proto::v1;

use crate::net::address::Address;

/// The announcements that this node has made and heard.
#[derive(Default)]
pub(crate) struct Addresses(Mutex<Known>);

#[derive(Default)]
struct Known {
    own: Option<NodeAddresses>,
    /// Includes the addresses that others have for this node.
    heard: BTreeMap<NodeId, NodeAddresses>,
    /// The address of this node's CQL port, or empty if it has none.
    own_cql: String,
    /// The CQL addresses of other nodes, each with the version of its announcement.
    heard_cql: BTreeMap<NodeId, (u64, String)>,
}

impl Known {
    fn own_message(&self) -> Option<v1::NodeAddress> {
        Some(to_proto(self.own.as_ref()?, Some(&self.own_cql)))
    }

    fn relayed_message(&self, heard: &NodeAddresses) -> v1::NodeAddress {
        let cql = self.heard_cql.get(&heard.node).filter(|(version, _)| *version == heard.version);
        to_proto(heard, cql.map(|(_, address)| address))
    }
}

impl Addresses {
    /// Makes `own` this node's announcement, with a version above any that was heard or announced for this node.
    pub(crate) fn announce(&self, mut own: NodeAddresses) {
        let mut known = self.0.lock();
        let highest = known.own.iter().chain(known.heard.get(&own.node)).map(|earlier| earlier.version).max();
        own.version = own.version.max(highest.unwrap_or(0).saturating_add(1));
        known.own = Some(own);
    }

    /// Sets the address of this node's CQL port, before the first announcement.
    pub(crate) fn set_own_cql(&self, address: String) {
        self.0.lock().own_cql = address;
    }

    /// The address of this node's CQL port, if it has one.
    pub(crate) fn own_cql(&self) -> Option<String> {
        Some(self.0.lock().own_cql.clone()).filter(|address| !address.is_empty())
    }

    /// The address of another node's CQL port, if it has announced one.
    pub(crate) fn cql_of(&self, node: NodeId) -> Option<String> {
        self.0.lock().heard_cql.get(&node).map(|(_, address)| address.clone()).filter(|address| !address.is_empty())
    }

    /// This node's announcement. There is none before [`Addresses::announce`].
    pub(crate) fn own(&self) -> Option<NodeAddresses> {
        self.0.lock().own.clone()
    }

    /// [`Addresses::own`] in its protobuf form.
    pub(crate) fn own_message(&self) -> Option<v1::NodeAddress> {
        self.0.lock().own_message()
    }

    /// Other addresses for this node that its announcement does not supersede.
    pub(crate) fn rival(&self) -> Option<NodeAddresses> {
        let known = self.0.lock();
        let own = known.own.as_ref()?;
        known.heard.get(&own.node).filter(|heard| heard.version >= own.version && heard.differs_from(own)).cloned()
    }

    /// The newest announcement of `node`.
    pub(crate) fn of(&self, node: NodeId) -> Option<NodeAddresses> {
        let known = self.0.lock();
        known.own.as_ref().filter(|own| own.node == node).or(known.heard.get(&node)).cloned()
    }

    /// `member` of `state` with its newest addresses, recorded or announced.
    pub(crate) fn current(&self, state: &ClusterState, member: &Node) -> Node {
        let recorded = state.addresses(member.id).map_or(0, |recorded| recorded.version);
        match self.of(member.id).filter(|announced| announced.version > recorded) {
            Some(NodeAddresses { peer_address, client_address, .. }) => {
                Node { peer_address, client_address, ..member.clone() }
            }
            None => member.clone(),
        }
    }

    /// Learns the addresses that the metadata log has recorded.
    pub(crate) fn learn_recorded(&self, state: &ClusterState) {
        for recorded in state.ring().nodes().filter_map(|node| state.addresses(node.id)) {
            self.learn(recorded);
        }
    }

    /// Learns the announcement in a handshake or call of the member `sender`. It is ignored unless it is about the
    /// sender.
    pub(crate) fn learn_from(&self, sender: NodeId, message: Option<v1::NodeAddress>) {
        if let Some(announced) = message.filter(|announced| announced.node_id == sender.0) {
            self.learn_announced(announced);
        }
    }

    /// Learns the announcements that a member relays. Those about nodes outside the ring are ignored.
    pub(crate) fn learn_list(&self, state: &ClusterState, list: v1::AddressList) {
        let announced = list.sender.into_iter().chain(list.others);
        let of_members = announced.filter(|announced| state.ring().node(NodeId(announced.node_id)).is_some());
        for new in of_members {
            self.learn_announced(new);
        }
    }

    /// All announcements, for another member.
    pub(crate) fn list(&self) -> v1::AddressList {
        let known = self.0.lock();
        let own = known.own.as_ref();
        let others =
            known.heard.values().filter(|heard| heard.version > 0 && own.is_none_or(|own| own.node != heard.node));
        let others = others.map(|heard| known.relayed_message(heard)).collect();
        v1::AddressList { sender: known.own_message(), others }
    }

    fn learn_announced(&self, mut message: v1::NodeAddress) {
        let cql = message.cql_address.take().filter(|address| address.is_empty() || is_dialable(address));
        let Some(new) = from_proto(message) else { return };
        if let Some(cql) = cql {
            let heard = &mut self.0.lock().heard_cql;
            if heard.get(&new.node).is_none_or(|(version, _)| *version < new.version) {
                heard.insert(new.node, (new.version, cql));
            }
        }
        self.learn(new);
    }

    fn learn(&self, new: NodeAddresses) {
        let mut known = self.0.lock();
        let old = known.heard.get(&new.node);
        if old.is_some_and(|old| old.version >= new.version) {
            return;
        }
        if old.is_some_and(|old| old.differs_from(&new)) {
            tracing::info!(node = new.node.0, new.peer_address, new.client_address, "a node has new addresses");
        }
        known.heard.insert(new.node, new);
    }
}

fn to_proto(addresses: &NodeAddresses, cql: Option<&String>) -> v1::NodeAddress {
    let NodeAddresses { node, version, peer_address, client_address } = addresses.clone();
    v1::NodeAddress { node_id: node.0, version, peer_address, client_address, cql_address: cql.cloned() }
}

/// Converts an announcement from its protobuf form. Returns `None` if an address cannot be dialled.
fn from_proto(message: v1::NodeAddress) -> Option<NodeAddresses> {
    let v1::NodeAddress { node_id, version, peer_address, client_address, .. } = message;
    let are_valid = is_dialable(&peer_address) && is_dialable(&client_address);
    are_valid.then_some(NodeAddresses { node: NodeId(node_id), version, peer_address, client_address })
}

fn is_dialable(text: &str) -> bool {
    Address::parse(text).is_some_and(|address| !address.is_wildcard())
}

#[cfg(test)]
mod tests {
    use trefoil_meta::metadata::NodeAddresses;
    use trefoil_model::NodeId;

    use super::{Addresses, to_proto};

    fn at(node: u32, version: u64, address: &str) -> NodeAddresses {
        NodeAddresses { node: NodeId(node), version, peer_address: address.into(), client_address: "c:1".into() }
    }

    #[test]
    fn stale_invalid_and_second_hand_announcements_are_ignored() {
        let addresses = Addresses::default();
        for (sender, announced) in
            [(2, at(2, 5, "new:1")), (2, at(2, 4, "old:1")), (3, at(2, 6, "other:1")), (2, at(2, 7, "0.0.0.0:1"))]
        {
            addresses.learn_from(NodeId(sender), Some(to_proto(&announced, None)));
            assert_eq!(addresses.of(NodeId(2)), Some(at(2, 5, "new:1")));
        }
    }

    /// An earlier run had a clock that was ahead.
    #[test]
    fn a_node_supersedes_a_higher_version_of_its_old_addresses() {
        let addresses = Addresses::default();
        addresses.announce(at(1, 10, "new:1"));
        addresses.learn(at(1, 9, "old:1"));
        assert_eq!(addresses.rival(), None);
        addresses.learn(at(1, 99, "old:1"));
        assert_eq!(addresses.rival(), Some(at(1, 99, "old:1")));
        addresses.announce(at(1, 11, "new:1"));
        assert_eq!((addresses.rival(), addresses.of(NodeId(1))), (None, Some(at(1, 100, "new:1"))));
    }
}
