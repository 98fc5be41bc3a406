//! The distance of a peer, and the count of the bytes that are sent to it.

use std::collections::BTreeMap;

use metrics::Counter;
use parking_lot::Mutex;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::NodeId;

use crate::metrics::wan::{Traffic, sent_bytes};
use crate::metrics::zones::{Class, Destination, count_sent, count_wire};

/// The bytes of calls and their responses that this process has sent, by region. Metrics cannot be read back.
static CALL_BYTES: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// Counts the bytes of a link after compression.
#[derive(Clone, Default)]
pub(super) struct Meter {
    /// Where the peer is, once that is known.
    pub(super) destination: Option<Destination>,
    /// Set if the peer is in another region.
    to_region: Option<Counter>,
}

impl Meter {
    pub(super) fn between(state: &ClusterState, own: NodeId, peer: NodeId) -> Meter {
        let to_region = other_region(state, own, peer).map(|region| sent_bytes(region, Traffic::Link));
        Meter { destination: destination(state, own, peer), to_region }
    }

    pub(super) fn count(&self, bytes: usize) {
        if let Some(to) = self.destination {
            count_wire(to, bytes);
        }
        if let Some(counter) = &self.to_region {
            counter.increment(bytes as u64);
        }
    }
}

/// Where `peer` is, seen from `own`. `None` if they are the same node, or if either is not in the ring.
fn destination(state: &ClusterState, own: NodeId, peer: NodeId) -> Option<Destination> {
    let ours = &state.ring().node(own)?.zone;
    let theirs = &state.ring().node(peer)?.zone;
    if own == peer {
        None
    } else if ours == theirs {
        Some(Destination::SameZone)
    } else if ours.region == theirs.region {
        Some(Destination::OtherZone)
    } else {
        Some(Destination::OtherRegion)
    }
}

/// Counts the request or the response of a call.
pub(crate) fn count_call(state: &ClusterState, own: NodeId, peer: NodeId, body: &[u8]) {
    if let Some(to) = destination(state, own, peer) {
        count_sent(to, Class::Call, body.len());
        count_wire(to, body.len());
    }
    if let Some(region) = other_region(state, own, peer) {
        sent_bytes(region, Traffic::Call).increment(body.len() as u64);
        *CALL_BYTES.lock().entry(region.to_owned()).or_default() += body.len() as u64;
    }
}

/// The totals of [`count_call`]: streaming, catch-up and repair, but not new writes.
pub(crate) fn call_bytes() -> BTreeMap<String, u64> {
    CALL_BYTES.lock().clone()
}

/// The region of `peer`, unless `own` is in it too.
fn other_region(state: &ClusterState, own: NodeId, peer: NodeId) -> Option<&str> {
    let region_of = |node| state.ring().node(node).map(|node| node.zone.region.as_str());
    region_of(peer).filter(|region| Some(*region) != region_of(own))
}
