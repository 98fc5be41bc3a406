//! Builds this node's part of a backup. `start` spawns `make`, which retries the main path, `make_once`:
//!
//! ```text
//!   look for an earlier part ─► take a snapshot ─► upload its SSTables and index files ─► write the list of them
//! ```
//!
//! The snapshot stays until the backup has ended, when `remove` is called.

mod snapshot;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::{TryStreamExt, stream};
use tokio::runtime::Handle;
use tokio::time::Instant;
use trefoil_backup::archive::Mark;
use trefoil_backup::objects::checkpoints::is_checkpoint_id;
use trefoil_backup::objects::{Part, Scope, layout};
use trefoil_model::Stamp;
use trefoil_storage::snapshot::Snapshot;
use uuid::Uuid;

use self::snapshot::{PartSnapshot, remove_snapshot, take_share, take_snapshot};
use super::backoff::back_off;
use super::{index_files, sharing};
use crate::archive::files::{CONCURRENT_UPLOADS_MAX, KeysMarkedForDeletion, Presence};
use crate::archive::{Archive, PartProgress, Peers, Stage, StepError, off_runtime};
use crate::clock;
use crate::coordinate::Shared;

pub(super) const WHAT: &str = "uploading this node's snapshot for a backup";

/// Starts this node's part unless it has started, and returns its progress. `peers` is the driver's information about
/// the other nodes, if one zone uploads the SSTables.
pub(super) fn start(
    archive: &Arc<Archive>,
    shared: &Arc<Shared>,
    backup: Uuid,
    scope: Scope,
    peers: Option<Arc<Peers>>,
) -> PartProgress {
    let mut parts = archive.parts.lock();
    let is_new = !parts.contains_key(&backup);
    let progress = parts.entry(backup).or_default();
    progress.peers = peers;
    let progress = progress.clone();
    drop(parts);

    if is_new {
        // A call from another node arrives on a request thread.
        let _entered = archive.upload_runtime.get().map(Handle::enter);
        archive.start(make(archive.clone(), shared.clone(), backup, scope));
    }
    progress
}

/// Makes attempts until the part is written, an error is permanent, or the backup is over.
async fn make(archive: Arc<Archive>, shared: Arc<Shared>, backup: Uuid, scope: Scope) {
    let mark = sharing::mark(&archive, &shared, backup, scope).await;
    let mut failures = 0;
    let mut taken = None;
    archive.log_growth.lock().on_part(backup, scope);

    loop {
        let made = make_once(&archive, &shared, backup, scope, mark.clone(), &mut taken).await;
        match made {
            Ok(()) => {
                archive.succeeded(WHAT);
                return archive.note(backup, |progress| {
                    (progress.stage, progress.trouble, progress.failing_since) = (Stage::Ready, String::new(), None);
                });
            }
            Err(error) if is_final(&error) => {
                tracing::error!(%error, %backup, "cannot upload this node's snapshot; the backup continues without this node");
                archive.succeeded(WHAT); // It is not retried.
                return archive.note(backup, |progress| {
                    (progress.stage, progress.trouble) = (Stage::Failed, error.to_string());
                });
            }
            Err(error) => {
                archive.failed(WHAT, error.to_string());
                archive.note(backup, |progress| {
                    progress.trouble = error.to_string();
                    progress.failing_since.get_or_insert_with(Instant::now);
                });
            }
        }

        back_off(&mut failures).await;
        if archive.part_progress(backup).is_none() {
            return archive.succeeded(WHAT); // The backup is over.
        }
    }
}

/// Makes one attempt to build and upload the part. `taken` keeps the snapshot for the next attempt.
async fn make_once(
    archive: &Archive,
    shared: &Arc<Shared>,
    backup: Uuid,
    scope: Scope,
    mark: Option<Arc<Mark>>,
    taken: &mut Option<PartSnapshot>,
) -> Result<(), StepError> {
    // Look for a part that was written before a restart. The objects that it lists are still there.
    let key = layout::part(backup, archive.identity.node);
    if let Some(found) = archive.bucket.find(&key).await? {
        Part::decode(&key, &found.bytes)?;
        return Ok(());
    }

    // Take the snapshot, unless an earlier attempt has.
    if taken.is_none() {
        *taken = snapshot_in_turn(archive, shared, backup, scope, mark).await?;
    }
    let Some(PartSnapshot { snapshot, state, sections, indexes, share }) = taken.clone() else { return Ok(()) };

    // Upload its SSTables and their index files.
    archive.note(backup, |progress| {
        (progress.files, progress.bytes) = (snapshot.files.len() as u64, snapshot.bytes());
        (progress.files_done, progress.bytes_done) = (0, 0);
    });
    let marked_keys = archive.marked_keys(&snapshot.files).await?;
    upload(archive, shared, backup, &snapshot, &marked_keys).await?;
    let index_files = index_files::upload(archive, shared.replica.store(), backup, &indexes).await?;

    // Write the part. Its time is an HLC timestamp like those of mutations, so it is no earlier than the one at which
    // the state took effect.
    let now = shared.naming.turn(Stamp::default()).map(|turn| turn.stamp).unwrap_or(Stamp(clock::stamp_us()));
    let mut part = archive.part_of(backup, &snapshot, &marked_keys, &state, now).await?;
    part.sections = sections;
    if let Some(share) = share {
        share.complete(&mut part);
    }
    index_files.add_to(&mut part);

    archive.bucket.create(&key, part.encode()).await?;
    Ok(())
}

/// Takes the snapshot. With a `mark`, the replicas share their SSTables, and this node first waits for its turn.
/// Returns `None` if the backup ends meanwhile.
async fn snapshot_in_turn(
    archive: &Archive,
    shared: &Arc<Shared>,
    backup: Uuid,
    scope: Scope,
    mark: Option<Arc<Mark>>,
) -> Result<Option<PartSnapshot>, StepError> {
    let Some(mark) = mark else {
        let shared = shared.clone();
        return off_runtime(move || take_snapshot(&shared, backup, scope)).await.map(Some);
    };

    let Some(parts) = sharing::await_turn(archive, shared, backup, &mark).await? else { return Ok(None) };
    let shared = shared.clone();
    off_runtime(move || take_share(&shared, backup, scope, &mark, &parts)).await.map(Some)
}

/// Uploads the snapshot's SSTables. Every file is checked in the bucket, even if it was uploaded before: a prune may
/// have removed objects that no backup needed. A checkpoint skips the files of the backup before it.
async fn upload(
    archive: &Archive,
    shared: &Arc<Shared>,
    backup: Uuid,
    snapshot: &Snapshot,
    marked_keys: &KeysMarkedForDeletion,
) -> Result<(), StepError> {
    let store = shared.replica.store();
    let known = match is_checkpoint_id(backup) {
        true => archive.repository.newest_files(archive.identity.node).await,
        false => BTreeSet::new(),
    };

    let uploads = stream::iter(snapshot.files.iter().cloned().map(Ok));
    uploads
        .try_for_each_concurrent(CONCURRENT_UPLOADS_MAX, async |meta| {
            let suffix = marked_keys.suffix(&meta.hash);
            if !known.contains(&(meta.hash, suffix)) {
                archive.ensure(store, &meta, suffix, Presence::Possible).await?;
            }
            archive.note(backup, |progress| progress.add(meta.bytes));
            Ok(())
        })
        .await
}

/// Whether the error is permanent, so that a retry would fail too.
fn is_final(error: &StepError) -> bool {
    matches!(
        error,
        StepError::Store(trefoil_model::Error::Quarantined { .. } | trefoil_model::Error::Withdrawn { .. })
            | StepError::FileGone(_)
            | StepError::Damaged(_)
    ) || matches!(error, StepError::Bucket(error) if error.is_archived())
}

/// Removes this node's progress and snapshot for a backup that has ended.
pub(crate) async fn remove(archive: &Archive, shared: &Arc<Shared>, backup: Uuid) -> Result<(), trefoil_model::Error> {
    archive.parts.lock().remove(&backup);
    let replica = shared.replica.clone();
    let removed = off_runtime(move || remove_snapshot(replica.store(), backup));
    match removed.await {
        Err(StepError::Store(error)) => Err(error),
        Err(other) => {
            tracing::error!(error = %other, %backup, "cannot remove the snapshot of a finished backup");
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}
