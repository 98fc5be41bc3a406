//! Reads the metadata linearizably, for decisions that must not rest on this node's possibly outdated copy.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use trefoil_meta::metadata::{ClusterState, Entry};

use super::{MetadataLog, ProposeError};

/// The pause before a retry, after a leader has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns a state with every change that was committed before the call. A failure has no effect.
pub(crate) async fn latest_state(log: &dyn MetadataLog, timeout: Duration) -> Result<Arc<ClusterState>, ProposeError> {
    let began = Instant::now();

    // The log has this entry already, so it changes nothing, and every level admits it.
    let findings = loop {
        match log.propose(Entry::NodeStarted(log.me()), timeout.saturating_sub(began.elapsed())).await {
            Ok(proposed) if log.state().epoch() >= proposed.epoch => return Ok(log.state()),
            Ok(_) => break format!("{} cannot receive or store the latest metadata, so try another node", log.me()),
            Err(ProposeError::Unknown { .. }) if began.elapsed() < timeout / 2 => sleep(RETRY_PAUSE).await,
            Err(ProposeError::Unknown { leader, reason }) => break format!("{leader} did not answer ({reason})"),
            Err(error) => return Err(error),
        }
    };

    let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    Err(ProposeError::Unavailable { voters: log.state().voters().len(), waited_ms, findings })
}
