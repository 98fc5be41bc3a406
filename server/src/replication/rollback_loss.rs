//! Reports the loss when the only replica of a keyspace starts from an older copy of its data directory.
//!
//! No peer has those writes, or has heard of them, so nothing is rebuilt. The loss is recorded in the metadata before
//! the node serves, and raises an alarm until an operator accepts it.

use std::collections::BTreeMap;
use std::time::Duration;

use trefoil_meta::metadata::{ClusterState, Entry, HistoryChange, Loss, LossCause};
use trefoil_model::{Keyspace, KeyspaceId, NodeId, Stamp, Vnode};

use crate::clock;
use crate::metadata_log::{MetadataLog, ProposeError};

/// The timeout of a proposal to the metadata log.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn is_only_copy(state: &ClusterState, node: NodeId, keyspace: &Keyspace, vnode: Vnode) -> bool {
    state.ring().replicas_of(keyspace, vnode).nodes.iter().map(|replica| replica.node).eq([node])
}

/// Records the loss, if there is one. The log must have the latest metadata.
pub(super) async fn record(log: &dyn MetadataLog, last_heard: Option<Stamp>) -> Result<(), ProposeError> {
    let state = log.state();
    let node = log.me();
    let mut keyspaces = BTreeMap::new();
    for keyspace in state.schema().keyspaces().filter(|keyspace| state.schema().tables_in(keyspace).next().is_some()) {
        if state.ring().vnodes().any(|vnode| is_only_copy(&state, node, keyspace, vnode)) {
            keyspaces.insert(keyspace.id, keyspace.name.clone());
        }
    }
    if keyspaces.is_empty() {
        return Ok(());
    }

    let at = Stamp(clock::stamp_us());
    let cause = LossCause::OldDirectory { node, last_heard };
    let loss = Loss { at, cause, keyspaces, is_accepted: false };
    tracing::error!("{}", describe(&loss, &state).unwrap_or_default());
    log.propose(Entry::History(HistoryChange::Lost { loss }), PROPOSE_TIMEOUT).await?;
    Ok(())
}

/// The losses of a node that no operator has accepted, in one keyspace or in all. Each has its time and a description.
pub(crate) fn unaccepted(state: &ClusterState, own: NodeId, keyspace: Option<KeyspaceId>) -> Vec<(Stamp, String)> {
    let is_asked = |loss: &&Loss| {
        matches!(loss.cause, LossCause::OldDirectory { node, .. } if node == own)
            && keyspace.is_none_or(|keyspace| loss.keyspaces.contains_key(&keyspace))
    };
    let open = state.history().losses().iter().filter(|loss| !loss.is_accepted).filter(is_asked);
    open.filter_map(|loss| Some((loss.at, describe(loss, state)?))).collect()
}

/// The message of the alarm for the newest such loss.
pub(crate) fn alarm(state: &ClusterState, own: NodeId) -> Option<String> {
    let (_, text) = unaccepted(state, own, None).pop()?;
    Some(format!("{text}; `trefoil rebuild --accept-loss` clears this alarm"))
}

/// Describes a loss. Returns `None` if all its keyspaces were dropped.
fn describe(loss: &Loss, state: &ClusterState) -> Option<String> {
    let mut names =
        loss.keyspaces.iter().filter(|(id, _)| state.schema().keyspace(**id).is_some()).map(|(_, name)| name);
    let first = names.next()?;
    let more = match names.count() {
        0 => String::new(),
        others => format!(" and {others} more"),
    };

    let last_run = match loss.cause {
        LossCause::OldDirectory { last_heard: Some(at), .. } => format!(", at about {at}"),
        _ => String::new(),
    };
    Some(format!(
        "keyspace {first}{more} has lost writes and deletions: it has no other replica, and {}; a backup has everything \
         up to the end of the node's previous run{last_run}, and `trefoil restore plan --latest` names that time",
        loss.cause
    ))
}
