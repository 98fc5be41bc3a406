//! Repairs a whole vnode from a peer, for a restore.
//!
//! ```text
//!   take the peer's received set and earlier reconciled watermark ─► refuse if tombstones were purged since then
//!   compare every table of the keyspace, page by page             ─► log the missing data, without mutation IDs
//!   wait until that data is durable and visible                   ─► adopt the peer's set, in one manifest edit
//! ```
//!
//! The order of these steps is decided by [`trefoil_cluster::repair`].

use prost::Message;
use trefoil_cluster::repair::{Copying, Found, Sources};
use trefoil_convert::replication as convert;
use trefoil_model::NodeId;
use trefoil_proto::v1;
use trefoil_proto::v1::replication_call::Call;
use trefoil_storage::received::Slice;

use super::copy::{ask, copy, ground};
use super::error::CopyError;
use crate::cluster::Cluster;
use crate::peers::epoch_from_proto;
use crate::replication::{Replication, off_runtime, wait_for_epoch};

/// Keeps tombstones from being purged while data that may be older than them is in transit.
pub(super) struct Pin<'a>(&'a Replication, Slice);

impl<'a> Pin<'a> {
    pub(super) fn new(replication: &'a Replication, slice: Slice) -> Pin<'a> {
        replication.exchange.lock().pin(slice);
        Pin(replication, slice)
    }
}

impl Drop for Pin<'_> {
    fn drop(&mut self) {
        self.0.exchange.lock().unpin(self.1);
    }
}

/// Compares one vnode with `node`, and adopts its set of mutation IDs.
pub(crate) async fn compare(cluster: &Cluster, slice: Slice, node: NodeId) -> Result<(), CopyError> {
    let replication = &cluster.shared.replication;
    let present = || ground(&cluster.shared.cluster.load(), slice).ok_or(CopyError::KeyspaceDropped);
    let ground = present()?;

    let _pin = Pin::new(replication, slice);
    let found = ask_received(cluster, node, slice).await?;
    let purged = replication.exchange.lock().purged(slice);
    let source = Sources::to_fill(&ground.replicas, purged, node, found)?;

    let range = cluster.shared.identity.vnode_bits.range(slice.1);
    let mut copying = Copying::fill(cluster.shared.identity.node, ground, range, source);
    copy(cluster, slice, &mut copying).await?;

    let reported = copying.filled(&present()?)?;
    let store = replication.store.clone();
    let adopted = off_runtime(move || store.adopt(slice, reported.set())).await;
    Ok(adopted.ok_or(CopyError::Aborted)??)
}

/// Asks another replica which mutations it has of a keyspace vnode. Waits for that replica's metadata epoch, so that a
/// copy based on the answer knows every table that the answer covers.
pub(super) async fn ask_received(cluster: &Cluster, node: NodeId, slice: Slice) -> Result<Found, CopyError> {
    let call = Call::Told(v1::ToldSlice { keyspace: slice.0.0, vnode: slice.1.0 });
    let found = v1::FoundSet::decode(ask(cluster, node, call, None).await?)?;
    let epoch = found.epoch.as_ref().map(epoch_from_proto).unwrap_or_default();
    cluster.log.heard(node, epoch);
    wait_for_epoch(&cluster.shared.cluster, epoch).await?;
    Ok(convert::found(found)?)
}
