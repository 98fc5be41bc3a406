//! Uploads the index files of a part's SSTables, through which an instant restore serves indexes and views.
//!
//! They are derived data: one that is damaged on this node is left out, and does not fail the backup.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use trefoil_backup::objects::checkpoints::is_checkpoint_id;
use trefoil_backup::objects::{Part, StoredFile};
use trefoil_model::cold::ColdSort;
use trefoil_storage::sstable::SstableMeta;
use trefoil_storage::store::{PinnedIndex, PinnedIndexes, Store};
use uuid::Uuid;

use crate::archive::files::{CONCURRENT_UPLOADS_MAX, Presence};
use crate::archive::{Archive, StepError, off_runtime};

/// The index files that are in the bucket, each paired with the ID of its SSTable.
#[derive(Default)]
pub(super) struct Uploaded(Vec<(Uuid, StoredFile)>);

struct Described {
    sstable: Uuid,
    meta: SstableMeta,
    file: PinnedIndex,
}

impl Uploaded {
    /// Lists the index files among the files of the part.
    pub(super) fn add_to(self, part: &mut Part) {
        for (sstable, file) in self.0 {
            part.sections.index_files.insert(file.meta.id, sstable);
            part.files.push(file);
        }
        part.files.cold_sort_by_key(|file| file.meta.id);
    }
}

/// Uploads the index files that the bucket lacks, under the same rules as SSTables.
pub(super) async fn upload(
    archive: &Archive,
    store: &Arc<Store>,
    backup: Uuid,
    pinned: &PinnedIndexes,
) -> Result<Uploaded, StepError> {
    let files = describe(archive, pinned).await?;
    if files.is_empty() {
        return Ok(Uploaded::default());
    }

    let metas: Vec<SstableMeta> = files.iter().map(|file| file.meta.clone()).collect();
    archive.note(backup, |progress| {
        progress.files += metas.len() as u64;
        progress.bytes += metas.iter().map(|meta| meta.bytes).sum::<u64>();
    });

    let marked_keys = &archive.marked_keys(&metas).await?;
    let known = &match is_checkpoint_id(backup) {
        true => archive.repository.newest_files(archive.identity.node).await,
        false => BTreeSet::new(),
    };

    let uploads = stream::iter(files).map(|Described { sstable, meta, file }| async move {
        let suffix = marked_keys.suffix(&meta.hash);
        let ensured = match known.contains(&(meta.hash, suffix)) {
            true => Ok(()),
            false => archive.ensure(store, &meta, suffix, Presence::Possible).await,
        };
        let is_intact = match ensured {
            Ok(()) => true,
            Err(StepError::Damaged(_)) => {
                file.discard();
                false
            }
            Err(error) => return Err(error),
        };
        archive.note(backup, |progress| progress.add(meta.bytes));
        Ok(is_intact.then_some((sstable, StoredFile { meta, suffix })))
    });

    let uploaded: Vec<_> = uploads.buffer_unordered(CONCURRENT_UPLOADS_MAX).try_collect().await?;
    Ok(Uploaded(uploaded.into_iter().flatten().collect()))
}

/// The intact files, with their hashes.
async fn describe(archive: &Archive, pinned: &PinnedIndexes) -> Result<Vec<Described>, StepError> {
    let mut described = Vec::new();
    for (sstable, file) in pinned.files() {
        let foreground = archive.foreground.clone();
        let read = move || Ok(foreground.step(|| file.meta())?.map(|meta| Described { sstable, meta, file }));
        described.extend(off_runtime(read).await?);
    }
    Ok(described)
}
