//! The metadata leader withdraws the announcement of an undo whose node has stopped renewing it.

use std::sync::Arc;
use std::time::Duration;

use trefoil_meta::metadata::UndoNotice;
use trefoil_model::Stamp;

use super::RestoreContext;
use crate::clock;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub(super) async fn run(context: Arc<RestoreContext>) {
    let log = &context.cluster.log;
    loop {
        clock::sleep_about(CHECK_INTERVAL).await;
        let withdrawal = UndoNotice::withdrawal(&log.state(), Stamp(clock::stamp_us()));
        let Some(entry) = withdrawal.filter(|_| log.is_leader()) else { continue };
        if let Err(error) = log.propose(entry, PROPOSE_TIMEOUT).await {
            tracing::warn!(%error, "cannot withdraw the announcement of an interrupted undo; retrying");
        }
    }
}
