//! Resets change streams after the losses that no proven audit follows.

use std::time::Duration;

use trefoil::metadata::{ClusterState, Entry, RepairChange};
use trefoil::model::{Keyspace, NodeId, TableId, Vnode};

use crate::metadata_log::MetadataLog;

/// The most vnodes that one entry resets.
pub(crate) const RESETS_MAX: usize = 1_024;

/// How long the metadata log may take.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Marks the chosen vnodes of all streams as healed by this node. Its healer removes the marks, which resets them.
pub(crate) async fn request(
    log: &dyn MetadataLog,
    is_chosen: &(dyn Fn(&Keyspace, Vnode) -> bool + Sync),
) -> Result<(), String> {
    let state = log.state();
    let mut units: Vec<(TableId, Vnode)> = Vec::new();
    for (table, stream) in state.change_streams() {
        let Some(keyspace) = state.keyspace(stream.keyspace()) else { continue };
        let vnodes = (0..state.ring().vnode_bits().count()).map(Vnode);
        units.extend(vnodes.filter(|vnode| is_chosen(keyspace, *vnode)).map(|vnode| (table, vnode)));
    }

    for chunk in units.chunks(RESETS_MAX) {
        let change = RepairChange::Healing { node: log.me(), vnodes: chunk.iter().copied().collect(), ended: None };
        log.propose(Entry::Repair(change), PROPOSE_TIMEOUT).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Whether `node` has the only copy of a vnode. Such a vnode is neither rebuilt nor audited after a rollback.
pub(super) fn is_only_copy(state: &ClusterState, node: NodeId, keyspace: &Keyspace, vnode: Vnode) -> bool {
    state.ring().replicas_of(keyspace, vnode).nodes.iter().map(|replica| replica.node).eq([node])
}
