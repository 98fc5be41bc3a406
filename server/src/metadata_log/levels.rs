//! The calls to other nodes that precede a rise of the cluster level.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use trefoil_meta::metadata::{ClusterState, Entry, Level};
use trefoil_model::NodeId;
use trefoil_proto::v1::{CallKind, PinLevelCall};

use super::held::MetadataUpdate;
use super::{MetadataLog, pull};
use crate::net::rpc::PeerRpc;

/// How long a node may take to pin its directory.
const PIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node may take to send its metadata.
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns once the directory of each of `nodes` durably refuses builds below `level`. The error names those that failed.
pub(crate) async fn pin_all(
    log: &dyn MetadataLog,
    rpc: &dyn PeerRpc,
    nodes: &[NodeId],
    level: Level,
) -> Result<(), String> {
    let body = &Bytes::from(PinLevelCall { level: level.0 }.encode_to_vec());
    let pin = |node: NodeId| async move {
        let pinned = match node == log.me() {
            true => log.handle(CallKind::PinLevel, body.clone()).await,
            false => rpc.call(node, CallKind::PinLevel, body.clone(), PIN_TIMEOUT).await,
        };
        pinned.err().map(|error| format!("node {} is {error}", node.0))
    };

    let failures: Vec<String> = join_all(nodes.iter().copied().map(pin)).await.into_iter().flatten().collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
}

/// The highest level in the metadata that the node at `address` has beyond `own`, if any. Nothing is stored.
pub(crate) async fn later_level(rpc: &dyn PeerRpc, address: &str, own: &ClusterState) -> Option<Level> {
    let answer = rpc.call_address(address, CallKind::Metadata, pull::question(own.epoch()), METADATA_TIMEOUT).await;

    match MetadataUpdate::decode(answer.ok()?).ok()? {
        MetadataUpdate::Nothing => None,
        MetadataUpdate::Entries(entries) => {
            let raised = entries.into_iter().filter_map(|(_, bytes)| match Entry::decode(bytes) {
                Ok(Entry::LevelRaised(level)) => Some(level),
                _ => None,
            });
            raised.max()
        }
        MetadataUpdate::State(bytes) => {
            let state = ClusterState::decode(bytes).ok()?;
            (state.cluster() == own.cluster()).then(|| state.level())
        }
    }
}
