//! Lets a voter follow a leader whose log has forked from its own.
//!
//! After a hidden rollback (`docs/decisions/0149`), a quorum can use log positions again that this voter has applied.
//! Usually these held only the blank entries of elections, so the states still agree. Raft, however, assumes that
//! applied positions never differ: it skips the leader's entries there, and would let its commit index move backwards.

use std::time::Duration;

use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use tokio::time::timeout;

use super::held::Held;
use super::types::{LogId, Raft, Types};
use crate::net::rpc::CallError;

/// Makes a request safe to pass to Raft, or refuses it for now. Without a fork, the request has the same effect.
pub(super) async fn bridge(
    raft: &Raft,
    held: &Held,
    request: &mut AppendEntriesRequest<Types>,
    patience: Duration,
) -> Result<(), CallError> {
    let Some(applied) = raft.metrics().borrow_watched().last_applied else { return Ok(()) };

    // Raft will not apply these, so they must arrive through `pull` before any later entry does.
    let skipped = request
        .entries
        .iter()
        .rfind(|entry| entry.log_id.index <= applied.index && matches!(entry.payload, EntryPayload::Normal(_)));
    if let Some(skipped) = skipped.map(|entry| entry.log_id.index) {
        let mut epochs = held.watch();
        let fetched = timeout(patience, epochs.wait_for(|epoch| epoch.index >= skipped)).await;
        if !fetched.is_ok_and(|seen| seen.is_ok()) {
            let reason = "this voter is fetching entries that its own log has no place for";
            return Err(CallError::Refused(reason.to_owned()));
        }
    }

    // Raft commits up to the lesser of the leader's commit and the last entry that it has accepted, and remembers both
    // from earlier requests. So neither may name a position before the applied one.
    let is_early = |log_id: LogId| log_id.index < applied.index;
    if request.leader_commit.is_some_and(is_early) {
        request.leader_commit = None;
    }
    if request.last_log_id().is_some_and(is_early) {
        request.prev_log_id = None;
        request.entries.clear();
    }
    Ok(())
}
