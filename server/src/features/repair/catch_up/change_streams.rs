//! Confirms new change streams and raised retentions in the metadata log. [`Readiness`] decides when.

use std::sync::Arc;
use std::time::Duration;

use trefoil_cluster::repair::Readiness;
use trefoil_model::Stamp;

use crate::clock;
use crate::cluster::Cluster;
use crate::metadata_log::ProposeError;
use crate::replication::off_runtime;

/// The timeout of a proposal to the metadata log.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a change of a stream is not confirmed yet.
#[derive(Debug, thiserror::Error)]
enum ConfirmError {
    #[error("the task was aborted")]
    Aborted,
    #[error("cannot sync the commit log: {0}")]
    Sync(trefoil_model::Error),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// Runs until it is dropped.
pub(crate) async fn confirm_change_streams(cluster: Arc<Cluster>) {
    loop {
        clock::sleep_about(cluster.shared.replication.settings.report).await;
        if let Err(error) = confirm(&cluster).await {
            tracing::warn!(reason = error.to_string(), "cannot confirm a change of changes_kept_s; retrying");
        }
    }
}

/// Returns once the streams that currently wait for this node are confirmed, or need a new attempt.
async fn confirm(cluster: &Cluster) -> Result<(), ConfirmError> {
    let replication = &cluster.shared.replication;
    let own = cluster.node();
    let state = cluster.state();
    if !Readiness::is_owed(own, &state) {
        return Ok(());
    }

    // Healed rows from before a stream cause no reset, so its first snapshot must find them.
    drop(cluster.intake.healing.write().await);

    let store = replication.store.clone();
    let now = cluster.shared.naming.seen().max(Stamp(clock::stamp_us()));
    let copy = move || store.sync().map(|_| Readiness::new(own, &state, now, &|slice| store.received_of(slice)));
    let copied = off_runtime(copy).await.ok_or(ConfirmError::Aborted)?;
    let mut readiness = copied.map_err(ConfirmError::Sync)?;

    loop {
        let state = cluster.state();
        if !readiness.is_current(&state) {
            return Ok(());
        }

        let due = readiness.due(&state, &replication.exchange.lock());
        if let Some(entry) = due {
            cluster.log.propose(entry, PROPOSE_TIMEOUT).await?;
            return Ok(());
        }
        clock::sleep_about(replication.settings.report).await;
    }
}
