//! Both ends of a catch-up: the answers of a source replica, and the checks of the replica that receives them.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use trefoil::metadata::{ClusterState, Epoch};
use trefoil::received::Slice;
use trefoil::repair::Found;
use trefoil_proto::v1;

use super::{Replication, off_runtime, wanted};
use crate::peers::epoch_to_proto;

/// Bytes of records in one answer; a record that is larger comes alone.
pub(crate) const ANSWER_BYTES_MAX: u64 = 8 << 20;

/// How long metadata may take to come that a source has already.
const METADATA_PATIENCE: Duration = Duration::from_secs(10);

/// How often it is looked whether they have.
const LOOK: Duration = Duration::from_millis(10);

/// Waits until this node goes by metadata as late as `epoch`. A table of which it has yet to hear would be copied by
/// nobody, and the names of what was written to it be taken over all the same.
pub(crate) async fn wait_for_epoch(cluster: &ArcSwap<ClusterState>, epoch: Epoch) -> Result<(), String> {
    let caught_up = async {
        while cluster.load().epoch() < epoch {
            tokio::time::sleep(LOOK).await;
        }
    };
    let behind = |_| format!("this node has not applied the metadata up to {epoch} yet");
    tokio::time::timeout(METADATA_PATIENCE, caught_up).await.map_err(behind)
}

impl Replication {
    /// Tells another replica what this one has of a slice, before that one reads it. `epoch`: of the metadata that this
    /// node has.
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

    /// Answers another node that lacks names.
    pub async fn found(self: &Arc<Self>, fetch: v1::FetchRecords) -> trefoil::Result<v1::FoundRecords> {
        let wanted = wanted::decode(fetch.wanted)?;
        let bytes_max = usize::try_from(fetch.bytes_max.min(ANSWER_BYTES_MAX)).unwrap_or(usize::MAX);
        let replication = self.clone();
        let records = off_runtime(move || replication.store.records_named(&wanted, bytes_max)).await;
        let mut records = records.unwrap_or(Ok(Vec::new()))?;
        // The last one may have gone far beyond, and a message takes only so much.
        if records.len() > 1 && records.iter().map(Bytes::len).sum::<usize>() > bytes_max {
            records.pop();
        }
        Ok(v1::FoundRecords { records })
    }
}
