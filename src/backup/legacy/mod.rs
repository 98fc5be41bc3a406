//! Judges parts that were made below cluster level 3. A backup that was running when such a cluster stopped may still
//! complete with them.

#[cfg(test)]
mod tests;

use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::catch_up::AHEAD_MAX_US;
use trefoil_model::{Result, Stamp};

use crate::objects::{LogChunkHead, Part, Scope};

/// Whether a restore judges each table of these parts by itself, and adds the data that was still being loaded.
pub(crate) fn follows_origins(logs: &[(&Part, &[LogChunkHead])]) -> Result<bool> {
    for (part, _) in logs {
        if ClusterState::decode(part.state.clone())?.level() < Level::THREE {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether the node of `part` had yet to load an open, restored table of `scope` at any time since the backup began.
/// Its files then lack data that no mutation ID accounts for, so the part must not count. `heads` are the node's, from
/// the part's first log chunk on; `at_cut` is the newest state that any node knew at the cut.
pub(crate) fn lacks_restored_data(
    part: &Part,
    heads: &[LogChunkHead],
    at_cut: &ClusterState,
    scope: Scope,
    began_at: Stamp,
) -> Result<bool> {
    let is_pending = |state: &ClusterState| {
        state.loads().tables_to_catch_up(part.node).any(|table| scope.covers(Scope::Table(table), state))
    };

    // `began_at` comes from another node's clock, so allow for skew.
    let since = Stamp(began_at.0.saturating_sub(2 * AHEAD_MAX_US));
    let mut states = heads.iter().flat_map(|head| &head.states).peekable();
    while let Some(known) = states.next() {
        let was_in_force = states.peek().is_none_or(|next| next.applied_at > since);
        if was_in_force && is_pending(&ClusterState::decode(known.state.clone())?) {
            return Ok(true);
        }
    }

    Ok(is_pending(at_cut) || is_pending(&ClusterState::decode(part.state.clone())?))
}
