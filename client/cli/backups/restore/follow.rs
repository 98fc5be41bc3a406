//! Waits for a restore, an undo or a rewind that has begun.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use tokio::time::Instant;
use trefoil_driver::{Client, Schema};
use trefoil_proto::v1::{RestorePlan, RestoreProgress, RestoreStatusResponse};
use uuid::Uuid;

use super::{obstacles, steps};
use crate::connection::polling::PollRetry;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, nodes};
use crate::terminal::progress::Progress;

/// The polling interval.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Consecutive polls that must miss the restore before it counts as ended. Each asks another node, because an older one
/// answers from its own metadata, which may lack the restore.
pub const POLLS_WITHOUT_RESTORE: usize = 3;

/// Every live node has applied a metadata change within this time.
const PROPAGATION_MAX: Duration = Duration::from_secs(10);

/// Returns the nodes that have yet to load a completed restore, and prints a note about them.
pub async fn catching_up(client: &Client, restore: Uuid) -> Vec<u32> {
    // The restore is complete even if this call fails.
    let open = client.restore_report(Some(restore)).await.unwrap_or_default().catching_up;
    let pending: Vec<u32> = open.iter().flat_map(|open| &open.nodes).map(|node| node.node).collect();
    if !pending.is_empty() {
        let when = if open.iter().any(|open| open.instant) { "while they serve" } else { "later" };
        output::note(&format!("{} will load the tables {when}; see `trefoil restore status`", nodes(&pending)));
    }
    pending
}

/// The result of polling a restore.
#[derive(Debug)]
pub enum Found {
    /// The restore is running.
    UnderWay(RestoreProgress),
    /// The restore is not running, and everything that it was to create exists.
    Made,
    /// The restore is not running, and the object with this description does not exist.
    Missing(String),
    /// The undo is not running, and the history no longer has its outcome. Its tables exist even if it was cancelled.
    Forgotten,
}

/// Polls the state of a restore. If it is not running, the schema shows whether it was completed.
pub(super) async fn look(client: &Client, restore: Uuid, plan: &RestorePlan) -> trefoil_driver::Result<Found> {
    for misses in 0..POLLS_WITHOUT_RESTORE {
        if let Some(found) = poll(client, restore, misses).await?.restores.pop() {
            return Ok(Found::UnderWay(found));
        }
    }
    Ok(missing(plan, &client.latest_schema().await?).map_or(Found::Made, Found::Missing))
}

/// Reports a restore that the preceding `misses` polls have not found. The last poll uses current metadata.
pub async fn poll(client: &Client, restore: Uuid, misses: usize) -> trefoil_driver::Result<RestoreStatusResponse> {
    match misses + 1 < POLLS_WITHOUT_RESTORE {
        true => client.restore_report(Some(restore)).await,
        false => client.latest_restore_report(restore).await,
    }
}

/// The first keyspace or table that the plan creates and the schema lacks.
fn missing(plan: &RestorePlan, schema: &Schema) -> Option<String> {
    let keyspaces: BTreeSet<&str> = schema.keyspaces.iter().map(|keyspace| keyspace.name.as_str()).collect();
    let tables: BTreeSet<(&str, &str)> =
        schema.tables.iter().map(|(keyspace, table)| (keyspace.as_str(), table.name.as_str())).collect();

    let keyspace = plan.keyspaces.iter().find(|name| !keyspaces.contains(name.as_str()));
    let table = plan.tables.iter().find(|table| !tables.contains(&(table.keyspace.as_str(), table.name_here.as_str())));
    let table = table.map(|table| format!("table {}.{}", table.keyspace, table.name_here));
    keyspace.map(|name| format!("keyspace {name}")).or(table)
}

/// Polls with `look` until everything that the restore creates exists. A cancelled restore is not running either, and
/// is an error.
pub async fn wait(restore: Uuid, mut look: impl AsyncFnMut() -> trefoil_driver::Result<Found>) -> Result<()> {
    let progress = Progress::steps();
    let mut retry = PollRetry::default();
    let mut printed = String::new();
    let mut missing_since: Option<Instant> = None;

    let ended = loop {
        let looked = look().await;
        let note = |reason: &str| progress.note(&format!("cannot get the restore's progress, retrying: {reason}"));
        match retry.answer(looked, note) {
            Ok(Some(Found::UnderWay(found))) => {
                missing_since = None;
                let (done, all) = steps(&found);
                progress.steps_done(done, all);

                let stopped = obstacles(&found).join("\n");
                if !stopped.is_empty() && stopped != printed {
                    progress.note(&stopped);
                    printed = stopped;
                }
            }
            Ok(Some(Found::Made)) => break Ok(()),
            Ok(Some(Found::Missing(what))) => {
                if missing_since.get_or_insert_with(Instant::now).elapsed() >= PROPAGATION_MAX {
                    let reason = format!("restore {restore} was cancelled, or its tables were dropped");
                    break Err(Error::io("restore", what, io::Error::other(reason)));
                }
            }
            Ok(Some(Found::Forgotten)) => {
                let reason = "it has ended, but the cluster no longer records whether it was completed or cancelled; \
                              see `trefoil events --topic restore`";
                break Err(Error::io("get the outcome of", format!("undo {restore}"), io::Error::other(reason)));
            }
            Ok(None) => {}
            Err(error) => {
                break Err(Error::io("get the progress of", format!("restore {restore}"), io::Error::other(error)));
            }
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    };

    progress.clear();
    ended
}

#[cfg(test)]
mod tests;
