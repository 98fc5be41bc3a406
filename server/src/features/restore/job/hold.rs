//! Keeps a marker in the bucket while a restore runs, so that no prune removes the backup that it reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, Stamp};
use trefoil_proto::v1;
use trefoil_s3::repository::{Connect, Repository};
use trefoil_s3::{Limits, Location};
use uuid::Uuid;

use super::RestoreContext;
use super::instant::record_in;
use super::plan::{failed, id, location, order_in, origins_in};
use super::planned_buckets::as_planned;
use super::rewind::hold_for_undo;
use crate::archive::Archive;
use crate::clock;

/// How long a hold lasts. This is longer than a prune waits, so the bucket may be unreachable for a while.
const HOLD_DURATION: Duration = Duration::from_secs(3 * 24 * 3_600);

/// The interval at which a hold is renewed.
const RENEW_INTERVAL: Duration = Duration::from_secs(6 * 3_600);

/// The pause before a failed hold is retried, if an instant restore requires it.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// The interval between two checks for due holds. A metadata change may be announced a moment before the state has it.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Writes and renews the holds for as long as the node runs. Only the lowest live node does so.
pub async fn run(context: Arc<RestoreContext>) {
    // When each hold is due again.
    let mut reported: BTreeMap<Uuid, Instant> = BTreeMap::new();
    let mut epochs = context.cluster.log.watch();
    loop {
        let state = context.cluster.state();
        // A node that catches up reads the same objects, however much later.
        let plans: BTreeMap<Uuid, &Bytes> = state.loads().iter().map(|(id, load)| (id, load.plan())).collect_map();
        reported.retain(|restore, _| plans.contains_key(restore));

        for (restore, plan) in plans.iter().filter(|_| context.cluster.is_lowest_alive()) {
            if reported.get(restore).is_some_and(|due| clock::now() < *due) {
                continue;
            }
            // A failure, as with read-only access to the bucket, neither delays the restore nor is retried at once.
            reported.insert(*restore, clock::after(RENEW_INTERVAL));
            if let (Some((rewind, _)), Some(backups)) = (state.rewinds().get(*restore), &context.backups)
                && let Err(error) = hold_for_undo(backups.archive(), rewind).await
            {
                tracing::warn!(%restore, reason = error.message, "cannot renew the hold for a rewind's undo");
            }

            for origin in origins_in(plan) {
                let backup = Uuid::from_slice(&origin.backup).unwrap_or_default();
                let id = Uuid::from_u128(restore.as_u128() ^ backup.as_u128());
                if let Err(error) = hold(&context, id, &origin).await {
                    tracing::warn!(%restore, reason = error.message, "cannot protect a table's origin from pruning");
                }
            }

            let Some(order) = order_in(plan) else { continue };
            if let Err(error) = hold(&context, *restore, &order).await {
                let reason = error.message;
                let record = record_in(plan);
                if record.instant && !record.no_hold {
                    reported.insert(*restore, clock::after(RETRY_PAUSE));
                }
                tracing::warn!(%restore, reason, "cannot protect the backup from pruning; do not prune the bucket until the restore is complete");
            }
        }

        tokio::select! {
            changed = epochs.changed() => if changed.is_err() {
                return; // The log has ended, and the node with it.
            },
            () = clock::sleep_about(POLL_INTERVAL) => {}
        }
    }
}

/// Writes or renews the hold, and returns the repository that has it.
pub(super) async fn hold(
    context: &RestoreContext,
    restore: Uuid,
    order: &v1::RestoreOrder,
) -> Result<Repository, v1::Error> {
    let repository = open_for_writing(context, order).await?;
    let until = Stamp(clock::wall_us() + HOLD_DURATION.as_micros() as i64);
    repository.hold(restore, id("backup", &order.backup)?, until).await.map_err(failed)?;
    Ok(repository)
}

/// Opens the repository that a restore reads, with the encryption that writes to it need.
pub(super) async fn open_for_writing(
    context: &RestoreContext,
    order: &v1::RestoreOrder,
) -> Result<Repository, v1::Error> {
    let place = order.place.clone().unwrap_or_default();
    let archive = context.backups.as_ref().map(|backups| backups.archive());
    // The policy of this node's own bucket may refuse objects without its encryption.
    let own = archive.and_then(|it| Some((it.location()?.clone(), it.settings().bucket.encryption())));
    let mut connect = Connect::s3(Limits::default(), own);

    // A clone must not release the holds of a restore that the original is still running.
    let cluster = id("cluster", &order.cluster)?;
    let is_own = |own: &Location| own.to_string() == location(&place).to_string();
    let mut others: Vec<Location> = order.other_places.iter().map(location).collect();
    let has_place = |it: &Archive| it.location().is_some_and(is_own) || it.buckets.locations().iter().any(is_own);
    if let Some(archive) = archive.filter(|archive| archive.identity.cluster == cluster && has_place(archive)) {
        let writer = archive.writer.clone();
        connect = connect.wrapped(move |store| writer.guard(store));
        others.extend(archive.buckets.locations());
    }

    let repository = Repository::new(connect.open(location(&place)).await.map_err(failed)?, cluster);
    let planned = Vec::from_iter(order.other_places.iter().map(location));
    as_planned(repository, connect, &planned, others).await.map_err(failed)
}
