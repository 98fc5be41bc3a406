//! Uploads SSTables to the bucket, each under its hash.
//!
//! The output of a compaction is uploaded like its inputs. Every byte that flushes and compactions write therefore goes
//! to the bucket once, and the upload amplification equals the write amplification that `trefoil compaction` shows
//! (B089).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use trefoil_backup::objects::damage::replacement_id;
use trefoil_backup::objects::formats::list_id::{ListId, Partition};
use trefoil_backup::objects::{DeletionList, layout};
use trefoil_model::Instant;
use trefoil_s3::{Class, Creation, Source};
use trefoil_storage::sstable::SstableMeta;
use trefoil_storage::store::Store;
use trefoil_storage::vfs::File;
use uuid::Uuid;

use super::upload_pace::UploadPace;
use super::{Archive, StepError, off_runtime};
use crate::clock;
use crate::foreground::Foreground;

/// The most concurrent uploads. The S3 client has its own limits on requests and bytes.
pub(crate) const CONCURRENT_UPLOADS_MAX: usize = 8;

/// A pass over the files ends after this many transient failures. The bucket is then unreachable, and trying the
/// remaining files before the pause is useless.
pub(crate) const FAILURES_MAX: usize = 16;

/// Uploads take turns in reads of this size, so that large parts do not starve a streamed request.
const READ_BYTES: usize = 256 << 10;

/// Whether a file may already be in the bucket, as far as is known without asking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The file may be in the bucket, so that is checked first. The check costs less than a needless upload.
    Possible,
    /// The file was just created. If it is in the bucket after all, the bucket refuses the upload, and only time is
    /// lost.
    Unlikely,
}

/// A file as the source of an upload.
struct FileSource {
    file: Arc<dyn File>,
    bytes: u64,
    hash: [u8; 32],
    foreground: Arc<Foreground>,
    pace: Arc<UploadPace>,
    /// Since when the file has been read without a pause.
    since: Mutex<Instant>,
}

impl Source for FileSource {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, range: Range<u64>) -> trefoil_model::Result<Bytes> {
        let mut since = self.since.lock();
        let mut buffer = vec![0; (range.end - range.start) as usize];
        for (chunk, offset) in buffer.chunks_mut(READ_BYTES).zip(range.step_by(READ_BYTES)) {
            self.foreground.give_way(&mut since);
            let wait = self.pace.charge(clock::now(), chunk.len() as u64, self.foreground.share());
            if !wait.is_zero() {
                std::thread::sleep(wait);
                *since = clock::now();
            }
            self.file.read_at(chunk, offset)?;
        }
        Ok(buffer.into())
    }

    /// A file that was damaged after it was sealed must not be stored in the bucket under its original hash.
    fn sha256(&self) -> Option<[u8; 32]> {
        Some(self.hash)
    }
}

/// A lock for each file that is being uploaded, by key. A task that needs the same file waits for that upload instead
/// of repeating it.
#[derive(Default)]
pub(crate) struct UploadLocks(Mutex<BTreeMap<String, Weak<UploadLock>>>);

type UploadLock = tokio::sync::Mutex<()>;

impl UploadLocks {
    fn of(&self, key: &str) -> Arc<UploadLock> {
        let mut upload_locks = self.0.lock();
        if let Some(turn) = upload_locks.get(key).and_then(Weak::upgrade) {
            return turn;
        }

        upload_locks.retain(|_, turn| turn.strong_count() > 0);
        let turn = Arc::default();
        upload_locks.insert(key.to_owned(), Arc::downgrade(&turn));
        turn
    }
}

impl Archive {
    /// Ensures that the file is in the bucket, under a key with this suffix.
    pub(crate) async fn ensure(
        &self,
        store: &Arc<Store>,
        meta: &SstableMeta,
        suffix: Option<u32>,
        presence: Presence,
    ) -> Result<(), StepError> {
        let key = layout::file(&meta.hash, suffix);
        let turn = self.upload_locks.of(&key);
        let (_held, presence) = match turn.try_lock() {
            Ok(held) => (held, presence),
            Err(_) => (turn.lock().await, Presence::Possible),
        };

        if presence == Presence::Possible && self.has(&key, meta.bytes).await? {
            return Ok(());
        }

        let has_log_backlog = self.has_log_backlog.load(Ordering::Relaxed);
        let _alone = if has_log_backlog { Some(self.single_upload.lock().await) } else { None };
        let source = self.source_of(store, meta).await?;
        let id = meta.id;
        let uploaded = self.bulk.store().upload(&key, source).await;
        if uploaded.as_ref().is_err_and(|error| error.class == Class::Damaged) && self.is_damaged(store, id).await? {
            return Err(StepError::Damaged(id));
        }

        match uploaded? {
            Creation::New => {
                self.counts.files.fetch_add(1, Ordering::Relaxed);
                self.counts.file_bytes.fetch_add(meta.bytes, Ordering::Relaxed);
                Ok(())
            }
            Creation::AlreadyThere if self.has(&key, meta.bytes).await? => Ok(()),
            // The object was removed between the two requests. A retry uploads it.
            Creation::AlreadyThere => Err(StepError::OtherLength(key, 0, meta.bytes)),
        }
    }

    /// Opens a file for its upload.
    pub(super) async fn source_of(&self, store: &Arc<Store>, meta: &SstableMeta) -> Result<Arc<dyn Source>, StepError> {
        let opened = store.clone();
        let id = meta.id;
        let file = off_runtime(move || opened.open_sealed(id)).await?.ok_or(StepError::FileGone(id))?;
        let foreground = self.foreground.clone();
        let since = Mutex::new(clock::now());
        let pace = self.rates.uploads.clone();
        Ok(Arc::new(FileSource { file, bytes: meta.bytes, hash: meta.hash, foreground, pace, since }))
    }

    /// Reads the file again, and returns whether it is still damaged. A damaged live file is quarantined.
    async fn is_damaged(&self, store: &Arc<Store>, id: Uuid) -> Result<bool, StepError> {
        let store = store.clone();
        // `None` means that no live file has this ID. The file is then only in a snapshot, and the failed read is all
        // that is known about it.
        Ok(off_runtime(move || store.scrubber().scrub_file(id)).await?.is_none_or(|is_whole| !is_whole))
    }

    /// Whether the bucket has the object. An archived one is an error: a backup that reused it could not be restored.
    async fn has(&self, key: &str, bytes: u64) -> Result<bool, StepError> {
        match self.bucket.head_readable(key).await? {
            None => Ok(false),
            Some(found) if found.bytes == bytes => Ok(true),
            Some(found) => {
                self.report_damage(key).await;
                Err(StepError::OtherLength(key.to_owned(), found.bytes, bytes))
            }
        }
    }
}

/// The keys that a backup must not reuse, each with the ID that determines the suffix of its replacement.
#[derive(Default)]
pub(crate) struct KeysMarkedForDeletion(BTreeMap<String, Uuid>);

impl KeysMarkedForDeletion {
    /// The suffix under which a file may be relied on: none, unless its plain key is damaged or about to be deleted.
    pub(crate) fn suffix(&self, hash: &[u8; 32]) -> Option<u32> {
        let mut suffix = None;
        // Each prune marks a key only once, so each round checks a different key.
        for _ in 0..=self.0.len() {
            let Some(prune) = self.0.get(&layout::file(hash, suffix)) else { break };
            // The end of an ID is random. A suffix of 0 would stand for none.
            suffix = Some((prune.as_u128() as u32).max(1));
        }
        suffix
    }
}

impl Archive {
    /// The keys of `files` that are marked for deletion now, and those of damaged objects.
    pub(crate) async fn marked_keys(&self, files: &[SstableMeta]) -> Result<KeysMarkedForDeletion, StepError> {
        let own: Arc<BTreeSet<String>> = Arc::new(files.iter().map(|meta| layout::file(&meta.hash, None)).collect());
        let mut keys = BTreeMap::new();

        for listed in self.bucket.list_all(layout::DELETION_LISTS).await? {
            let id = layout::parse_backup(layout::DELETION_LISTS, &listed.key).and_then(ListId::parse);
            if matches!(id, Some(ListId { partition: Partition::Log(_), .. })) {
                continue;
            }

            // If the list has been removed meanwhile, all its objects are deleted, which the check of each file finds
            // out.
            let Some(found) = self.bucket.find(&listed.key).await? else { continue };
            let own = own.clone();
            let marked =
                off_runtime(move || Ok(marks_of(&own, DeletionList::decode(&listed.key, &found.bytes)?))).await?;
            keys.extend(marked);
        }

        for key in self.repository.damage().known().await? {
            keys.entry(key).or_insert_with_key(|key| replacement_id(key));
        }
        Ok(KeysMarkedForDeletion(keys))
    }
}

/// The keys of a list that are among the `own` ones, with or without a suffix, each with the list's ID.
fn marks_of(own: &BTreeSet<String>, list: DeletionList) -> Vec<(String, Uuid)> {
    let DeletionList { prune, keys, .. } = list;
    let is_own = |key: &String| own.contains(key.split_once('-').map_or(key.as_str(), |(plain, _)| plain));
    keys.into_iter().filter(is_own).map(|key| (key, prune)).collect()
}

/// Uploads the node's live files that the bucket lacks. `known` holds the hashes of the files that were seen in the
/// bucket, and `presence` applies to all others.
pub(crate) async fn upload_missing(
    archive: &Arc<Archive>,
    store: &Arc<Store>,
    known: &mut BTreeSet<[u8; 32]>,
    presence: Presence,
) -> Result<(), StepError> {
    let mut live: Vec<(SstableMeta, PathBuf)> = store.live_files();
    live.retain(|(meta, _)| !meta.table.is_change_log());
    let hashes: BTreeSet<[u8; 32]> = live.iter().map(|(meta, _)| meta.hash).collect();
    known.retain(|hash| hashes.contains(hash));

    let missing: Vec<SstableMeta> =
        live.into_iter().map(|(meta, _)| meta).filter(|meta| !known.contains(&meta.hash)).collect();
    archive.files_waiting.store(missing.len() as u64, Ordering::Relaxed);

    let uploads =
        stream::iter(missing).map(|meta| async move { (archive.ensure(store, &meta, None, presence).await, meta) });
    let mut uploads = std::pin::pin!(uploads.buffer_unordered(CONCURRENT_UPLOADS_MAX));

    let mut failed = None;
    let mut failures = 0;
    while failures < FAILURES_MAX
        && let Some((ensured, meta)) = uploads.next().await
    {
        match ensured {
            // A file that is gone was compacted away, and the next pass finds the output. A damaged file was reported
            // when it was quarantined, and is not in use any more.
            Ok(()) | Err(StepError::FileGone(_) | StepError::Damaged(_)) => {
                known.insert(meta.hash);
                archive.files_waiting.fetch_sub(1, Ordering::Relaxed);
            }
            Err(error) => {
                let is_out_of_reach = matches!(&error, StepError::Bucket(error) if error.class == Class::Retry);
                failures += usize::from(is_out_of_reach);
                failed = failed.or(Some(error));
            }
        }
    }
    failed.map_or(Ok(()), Err)
}
