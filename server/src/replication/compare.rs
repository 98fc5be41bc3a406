//! A hole that no log can fill: all of one vnode's data is compared with a replica that has the names, and made equal.
//!
//! ```text
//!   their set, and what they knew to be everywhere before      ─► refused here if deletions were purged since then
//!   every table of the keyspace, page by page, theirs and ours ─► what is missing here is logged, as data without a name
//!   all of it durable and visible                              ─► their set is adopted, in one edit of the manifest
//! ```
//!
//! The order of it is [`trefoil::repair`]'s to say.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use prost::Message;
use trefoil::metadata::{ClusterState, Epoch};
use trefoil::model::NodeId;
use trefoil::received::Slice;
use trefoil::repair::{Copying, Found, Sources};
use trefoil_proto::convert::replication as convert;
use trefoil_proto::v1;
use trefoil_proto::v1::replication_call::Call;

use super::Replication;
use super::copying::{ask, copy, ground};
use super::task::{Peering, off_runtime};
use crate::peers::{epoch_from_proto, epoch_to_proto};

/// How long metadata may take to come that a source has already.
const METADATA_PATIENCE: Duration = Duration::from_secs(10);

/// How often it is looked whether they have.
const LOOK: Duration = Duration::from_millis(10);

/// Keeps deletions from being purged while data is on its way that may be older.
struct Pin<'a>(&'a Replication, Slice);

impl Drop for Pin<'_> {
    fn drop(&mut self) {
        self.0.exchange.lock().unpin(self.1);
    }
}

/// Compares one vnode with `node` and adopts its set.
pub(crate) async fn compare(peering: &Peering, slice: Slice, node: NodeId) -> Result<(), String> {
    let replication = &peering.shared.replication;
    let present = || ground(&peering.shared.cluster.load(), slice).ok_or("the keyspace is gone");
    let ground = present()?;
    replication.exchange.lock().pin(slice);
    let _pin = Pin(replication, slice);
    let found = found(peering, node, slice).await?;
    let purged = replication.exchange.lock().purged(slice);
    let source = Sources::to_fill(&ground.replicas, purged, node, found).map_err(|obstacle| obstacle.to_string())?;
    let range = peering.shared.identity.vnode_bits.range(slice.1);
    let mut copying = Copying::fill(peering.shared.identity.node, ground, range, source);
    copy(peering, slice, &mut copying).await?;
    let told = copying.filled(&present()?).map_err(|obstacle| obstacle.to_string())?;
    let store = replication.store.clone();
    let adopted = off_runtime(move || store.adopt(slice, told.set())).await;
    adopted.ok_or("it was not finished")?.map_err(|error| error.to_string())
}

/// Asks another replica what it has of a slice. Whoever copies by the answer goes by metadata that know every table of which it speaks.
pub(super) async fn found(peering: &Peering, node: NodeId, slice: Slice) -> Result<Found, String> {
    let call = Call::Told(v1::ToldSlice { keyspace: slice.0.0, vnode: slice.1.0 });
    let found = v1::FoundSet::decode(ask(peering, node, call).await?).map_err(|error| error.to_string())?;
    let epoch = found.epoch.as_ref().map(epoch_from_proto).unwrap_or_default();
    peering.log.heard(node, epoch);
    catch_up(&peering.shared.cluster, epoch).await?;
    convert::found(found).map_err(|error| error.to_string())
}

/// Waits until this node goes by metadata as late as `epoch`. A table of which it has yet to hear would be copied by nobody, and the
/// names of what was written to it be taken over all the same.
pub(super) async fn catch_up(cluster: &ArcSwap<ClusterState>, epoch: Epoch) -> Result<(), String> {
    let caught_up = async {
        while cluster.load().epoch() < epoch {
            tokio::time::sleep(LOOK).await;
        }
    };
    let behind = |_| format!("this node has yet to apply the metadata up to {epoch}");
    tokio::time::timeout(METADATA_PATIENCE, caught_up).await.map_err(behind)
}

impl Replication {
    /// Tells another replica what this one has of a slice, before that one reads it. `epoch`: of the metadata that this node has.
    pub async fn told(
        self: &Arc<Self>,
        placement: u64,
        slice: Slice,
        epoch: impl Fn() -> Epoch,
    ) -> trefoil::Result<v1::FoundSet> {
        let known_through = self.known_through(slice);
        let store = self.store.clone();
        let names = off_runtime(move || store.received_of(slice)).await.unwrap_or_default();
        let found = Found::of(&self.exchange.lock(), slice, names, placement, known_through);
        let mut told = Vec::new();
        if let Some(names) = found.told {
            names.encode(&mut told);
        }
        Ok(v1::FoundSet {
            placement,
            known_through: known_through.0,
            told: told.into(),
            reconciled: found.reconciled.0,
            purged_through: found.purged.0,
            // Only now: every table to which one of the names belongs is known by it.
            epoch: Some(epoch_to_proto(epoch())),
        })
    }
}
