//! Ends a backup of one table or keyspace that was dropped before its cut.
//!
//! No node can take its snapshot any more. If it completed without data, it would also count as the newest backup of
//! that table or keyspace, and prune would remove the last one that has the data.

use trefoil_backup::objects::Scope;
use trefoil_meta::metadata::ClusterState;

use super::{Job, Step};

/// The failure of a backup of `scope`, if that does not exist in `state`. A truncated table has a new ID.
pub(super) fn failure(scope: Scope, state: &ClusterState) -> Option<Step> {
    let reason = match scope {
        Scope::Keyspace(id) if state.schema().keyspace(id).is_none() => "its keyspace was dropped",
        Scope::Table(id) if state.schema().table(id).is_none() => "its table was dropped, truncated or replaced",
        Scope::All | Scope::Keyspace(_) | Scope::Table(_) => return None,
    };
    Some(Step::Fails(format!("{reason} while it ran; see `trefoil backup list` for earlier backups")))
}

impl Job {
    /// The `step` of a backup that needs more snapshots, unless they can no longer be taken.
    pub(super) fn unless_dropped(&self, scope: Scope, step: Step) -> Step {
        failure(scope, &self.context.shared.cluster.load()).unwrap_or(step)
    }
}
