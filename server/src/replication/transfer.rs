//! Both ends of a catch-up: the answers of a source replica, and the checks of the replica that receives them.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use trefoil_cluster::repair::Found;
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_proto::v1;
use trefoil_storage::received::Slice;

use super::{Replication, off_runtime, wanted};
use crate::peers::epoch_to_proto;

/// The maximum bytes of records in one answer. A larger record is sent alone.
pub(crate) const ANSWER_BYTES_MAX: u64 = 8 << 20;

/// How long to wait for metadata that a source already has.
const METADATA_PATIENCE: Duration = Duration::from_secs(10);

/// How often to check whether that metadata has arrived.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// This node has waited in vain for the metadata of an epoch.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node has not applied the metadata up to {0} yet")]
pub(crate) struct MetadataBehind(Epoch);

/// Waits until this node uses metadata at least as late as `epoch`. Otherwise a table that it does not know yet would
/// not be copied, but the IDs of the mutations written to that table would be adopted anyway.
pub(crate) async fn wait_for_epoch(cluster: &ArcSwap<ClusterState>, epoch: Epoch) -> Result<(), MetadataBehind> {
    let caught_up = async {
        while cluster.load().epoch() < epoch {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::time::timeout(METADATA_PATIENCE, caught_up).await.map_err(|_| MetadataBehind(epoch))
}

impl Replication {
    /// Reports this node's mutation IDs of a keyspace vnode to another replica, before that replica reads the data.
    /// `epoch` returns the epoch of this node's metadata.
    pub async fn reported(
        self: &Arc<Self>,
        placement: u64,
        slice: Slice,
        epoch: impl Fn() -> Epoch,
    ) -> trefoil_model::Result<v1::FoundSet> {
        let known_through = self.known_through(slice);
        let store = self.store.clone();
        let names = off_runtime(move || store.received_of(slice)).await.unwrap_or_default();
        let found = Found::of(&self.exchange.lock(), slice, names, placement, known_through);

        let mut reported = Vec::new();
        if let Some(names) = found.reported {
            names.encode(&mut reported);
        }

        Ok(v1::FoundSet {
            placement,
            known_through: known_through.0,
            told: reported.into(),
            reconciled: found.reconciled.0,
            purged_through: found.purged.0,
            // The epoch is read last, so that its metadata includes every table that these mutation IDs belong to.
            epoch: Some(epoch_to_proto(epoch())),
        })
    }

    /// Returns the records of the mutation IDs that another node lacks.
    pub async fn found(self: &Arc<Self>, fetch: v1::FetchRecords) -> trefoil_model::Result<v1::FoundRecords> {
        let wanted = wanted::decode(fetch.wanted)?;
        let bytes_max = usize::try_from(fetch.bytes_max.min(ANSWER_BYTES_MAX)).unwrap_or(usize::MAX);
        let replication = self.clone();
        let records = off_runtime(move || replication.store.replication_log().records_named(&wanted, bytes_max)).await;
        let mut records = records.unwrap_or(Ok(Vec::new()))?;

        // The last record may exceed the limit by far, and the size of a message is limited.
        if records.len() > 1 && records.iter().map(Bytes::len).sum::<usize>() > bytes_max {
            records.pop();
        }
        Ok(v1::FoundRecords { records })
    }
}
