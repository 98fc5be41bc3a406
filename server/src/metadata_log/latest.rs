//! Reads the metadata linearizably, for decisions that must not rest on this node's possibly outdated copy.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use trefoil::metadata::{ClusterState, Entry};

use super::{MetadataLog, ProposeError};

/// Returns a state with every change that was committed before the call. A failure has no effect.
pub(crate) async fn latest_state(log: &dyn MetadataLog, timeout: Duration) -> Result<Arc<ClusterState>, ProposeError> {
    let began = Instant::now();

    // The log has this entry already, so it changes nothing, and leaders of every release accept it.
    let findings = match log.propose(Entry::NodeStarted(log.me()), timeout).await {
        Ok(proposed) if log.state().epoch() >= proposed.epoch => return Ok(log.state()),
        Ok(_) => format!("{} has not received the latest metadata", log.me()),
        Err(ProposeError::Unknown { leader, reason }) => format!("the leader {leader} did not answer ({reason})"),
        Err(error) => return Err(error),
    };

    let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    Err(ProposeError::Unavailable { voters: log.state().voters().len(), waited_ms, findings })
}
