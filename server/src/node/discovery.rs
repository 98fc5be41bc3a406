//! Finds nodes that have moved, and announces this node's addresses. Runs from the moment that the node knows its
//! identity: the rest of the start needs other nodes.
//!
//! ```text
//!  announce ─► exchange announcements with members and seeds ─► calls and links use them ─► Raft has a quorum ─► record
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::sleep;
use trefoil_meta::metadata::{ClusterState, Entry};
use trefoil_model::NodeId;
use trefoil_proto::v1;

use super::peer_port::PeerPort;
use super::{AddressBook, NodeSettings};
use crate::clock;
use crate::metadata_log::{MetadataLog, RaftLog};
use crate::net::rpc::PeerRpc;
use crate::peers::Addresses;

/// The pause between exchanges while a member is unreachable, and between attempts to record the own addresses.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The pause between exchanges while all members are alive.
const IDLE_PAUSE: Duration = Duration::from_secs(5);

const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of addresses asked in one exchange while a member is unreachable, besides `cluster.seeds`. They
/// are asked in rotation.
const CONTACTS_MAX: usize = 8;

/// An address to ask, and the node that is known to be there.
type Contact = (Option<NodeId>, String);

struct Discovery {
    port: Arc<PeerPort>,
    rpc: Arc<AddressBook>,
    seeds: Vec<String>,
    initial_members: Vec<String>,
}

/// Starts the task, which ends when the result is dropped.
pub(super) fn start(settings: &NodeSettings, port: &Arc<PeerPort>, rpc: &Arc<AddressBook>) -> JoinSet<()> {
    let initial_members = settings.bootstrap.initial_members.iter().map(|member| member.address.clone()).collect();
    let discovery = Discovery { port: port.clone(), rpc: rpc.clone(), seeds: settings.seeds.clone(), initial_members };
    if let Some(cql) = &settings.cql {
        discovery.addresses().set_own_cql(cql.advertised.clone());
    }

    let mut task = JoinSet::new();
    task.spawn(async move {
        let log = discovery.port.bootstrap.opened_log().await;
        discovery.addresses().learn_recorded(&log.state());
        discovery.announce(log.me());
        tokio::join!(discovery.keep_exchanging(&log), discovery.keep_recorded(&log));
    });
    task
}

impl Discovery {
    fn addresses(&self) -> &Addresses {
        self.port.bootstrap.addresses()
    }

    /// The clock usually makes the version higher than that of an earlier run, even if the log never recorded that.
    fn announce(&self, own: NodeId) {
        let version = u64::try_from(clock::wall_us()).unwrap_or(0);
        self.addresses().announce(self.port.bootstrap.configured_addresses(own, version));
    }

    async fn keep_exchanging(&self, log: &RaftLog) {
        let mut turn = 0;
        let mut reported_twin = None;
        loop {
            let state = log.state();
            self.addresses().learn_recorded(&state);
            let alive = self.port.lanes.get().map(|lanes| BTreeSet::clone(&lanes[0].shared().peers.alive()));
            let alive = alive.unwrap_or_else(|| BTreeSet::from([log.me()]));
            let is_complete = state.ring().members().all(|node| alive.contains(&node.id));

            let (seeds, others) = self.contacts(&state, log.me(), &alive, is_complete);
            let count = others.len().min(if is_complete { 1 } else { CONTACTS_MAX });
            let due = others.iter().cycle().skip(turn % others.len().max(1)).take(count);
            join_all(seeds.iter().chain(due).map(|contact| self.exchange(&state, contact))).await;
            turn += count;

            if let Some(rival) = self.addresses().rival() {
                if !self.port.bootstrap.has_twin(&*self.rpc, rival.node, &rival.peer_address).await {
                    self.announce(rival.node);
                    continue;
                }
                if reported_twin.replace(rival.version) != Some(rival.version) {
                    let address = rival.peer_address;
                    tracing::error!(
                        address,
                        "another process runs with a copy of this node's data directory; stop one"
                    );
                }
            }

            sleep(if is_complete { IDLE_PAUSE } else { RETRY_PAUSE }).await;
        }
    }

    /// The seeds, and all other contacts. Any node may be at the address of a member that is not alive.
    fn contacts(
        &self,
        state: &ClusterState,
        own: NodeId,
        alive: &BTreeSet<NodeId>,
        is_complete: bool,
    ) -> (Vec<Contact>, Vec<Contact>) {
        let members = state.ring().members().map(|node| (node.id, self.addresses().current(state, node).peer_address));
        let (live, missing): (Vec<_>, Vec<_>) = members.partition(|(node, _)| alive.contains(node));
        let mut listed: BTreeSet<String> = live.iter().map(|(_, address)| address.clone()).collect();

        let mut unlisted =
            |address: &String| (!is_complete && listed.insert(address.clone())).then(|| (None, address.clone()));
        let seeds = self.seeds.iter().filter_map(&mut unlisted).collect();
        let guesses =
            self.initial_members.iter().chain(missing.iter().map(|(_, address)| address)).filter_map(unlisted);

        let live = live.into_iter().filter(|(node, _)| *node != own).map(|(node, address)| (Some(node), address));
        (seeds, live.chain(guesses).collect())
    }

    /// Only a member of this cluster answers such a call.
    async fn exchange(&self, state: &ClusterState, (node, address): &Contact) {
        let kind = v1::CallKind::Addresses;
        let body = Bytes::from(self.addresses().list().encode_to_vec());
        let answer = match node {
            Some(node) => self.rpc.call(*node, kind, body, EXCHANGE_TIMEOUT).await,
            None => self.rpc.call_address(address, kind, body, EXCHANGE_TIMEOUT).await,
        };

        match answer.map(v1::AddressList::decode) {
            Ok(Ok(list)) => self.addresses().learn_list(state, list),
            Ok(Err(error)) => tracing::warn!(address, %error, "cannot decode a list of addresses"),
            Err(error) => tracing::debug!(address, %error, "cannot exchange addresses"),
        }
    }

    /// Never finishes: an entry that an earlier run proposed may be committed late.
    async fn keep_recorded(&self, log: &RaftLog) {
        let unrecorded = || {
            let own = self.addresses().own()?;
            let recorded = log.state().addresses(log.me())?;
            (own.differs_from(&recorded) && own.version > recorded.version).then_some(own)
        };

        let mut has_proposed = false;
        loop {
            if let Some(own) = unrecorded() {
                has_proposed = true;
                if let Err(error) = log.propose(Entry::NodeAddressed(own), PROPOSE_TIMEOUT).await {
                    tracing::debug!(%error, "cannot record this node's new addresses yet");
                }
            }

            // A proposal that has failed may be committed anyway, so only the state shows the outcome.
            if has_proposed && unrecorded().is_none() {
                has_proposed = false;
                tracing::info!("recorded this node's new addresses in the metadata log");
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
