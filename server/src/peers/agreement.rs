//! Compares this node's metadata with its peers'. Heartbeats carry a hash of the cluster state along with its epoch; two
//! nodes with different hashes at one epoch have applied different entries, which Raft cannot repair.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::NodeId;
use trefoil_model::codec::sha256::Sha256;
use trefoil_proto::v1::StateHash;

use super::{epoch_from_proto, epoch_to_proto};

/// The result of the comparison so far.
#[derive(Default)]
pub(crate) struct Agreement(Mutex<State>);

#[derive(Default)]
struct State {
    own: Option<StateHash>,
    /// Peers that differed when they were last at the same epoch as this node.
    differing: BTreeMap<NodeId, Epoch>,
    /// Why the metadata log has rejected a later state of a peer.
    fork: Option<String>,
    recovery: Option<String>,
    settings_mismatch: Option<String>,
}

impl Agreement {
    /// Records this node's state, and the reason why it does not vote if it is recovering its metadata log.
    pub(crate) fn update(&self, state: &ClusterState, recovery: Option<String>) {
        let epoch = Some(epoch_to_proto(state.epoch()));
        let own = self.own().filter(|own| own.epoch == epoch).unwrap_or_else(|| {
            let digest = Sha256::of(state.encode_for_comparison());
            StateHash { epoch, hash: u64::from_le_bytes(std::array::from_fn(|at| digest[at])) }
        });
        let mut known = self.0.lock();
        (known.own, known.recovery) = (Some(own), recovery);
    }

    /// The hash for this node's heartbeats.
    pub(crate) fn own(&self) -> Option<StateHash> {
        self.0.lock().own
    }

    /// Compares the hash in a peer's heartbeat with this node's.
    pub(crate) fn compare(&self, peer: NodeId, theirs: StateHash) {
        let mut known = self.0.lock();
        let Some(own) = known.own.filter(|own| own.epoch == theirs.epoch) else { return };
        let epoch = epoch_from_proto(&own.epoch.unwrap_or_default());
        if own.hash == theirs.hash {
            known.differing.remove(&peer);
        } else if known.differing.insert(peer, epoch).is_none() {
            tracing::error!(peer = peer.0, %epoch, "this node's metadata differs from the peer's at the same epoch");
        }
    }

    /// The message of the alarm `metadata_mismatch`.
    pub(crate) fn mismatch(&self) -> Option<String> {
        let known = self.0.lock();
        let differing = known.differing.iter().map(|(peer, epoch)| format!("node {} at epoch {epoch}", peer.0));
        let peers: Vec<String> = differing.collect();

        let difference = match &known.fork {
            None if peers.is_empty() => return None,
            None => format!("its metadata differs from that of {}", peers.join(" and of ")),
            Some(fork) if peers.is_empty() => format!("its metadata differs: {fork}"),
            Some(fork) => format!("its metadata differs from that of {}: {fork}", peers.join(" and of ")),
        };
        Some(format!("{difference}; make no schema changes, and see docs/recovery.md"))
    }

    /// Records why the metadata log has rejected a later state of a peer, if it has.
    pub(crate) fn set_fork(&self, reason: Option<String>) {
        self.0.lock().fork = reason;
    }

    /// Records the result of comparing the nodes' settings.
    pub(crate) fn set_settings_mismatch(&self, message: Option<String>) {
        self.0.lock().settings_mismatch = message;
    }

    /// The message of the alarm `settings_mismatch`.
    pub(crate) fn settings_mismatch(&self) -> Option<String> {
        self.0.lock().settings_mismatch.clone()
    }

    /// The message of the alarm `metadata_recovery`.
    pub(crate) fn recovery(&self) -> Option<String> {
        self.0.lock().recovery.clone()
    }
}
