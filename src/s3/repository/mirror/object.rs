//! Copies one object to another bucket, and checks it against its hash in transit.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use trefoil_backup::objects::damage::check_object;

use crate::repository::layout::Key;
use crate::repository::{Repository, core_error, decoded};
use crate::{Class, Creation, Error, ObjectStore, Result, Source};

/// The length of the hash that ends each object in Trefoil's backup formats.
const HASH_BYTES: u64 = 32;

/// SSTables up to this size, and all other objects, are copied with a single read.
const WHOLE_BYTES: u64 = 8 << 20;

/// How much of a larger SSTable is fetched at once, even if the upload reads less.
const PART_BYTES: u64 = 16 << 20;

/// The side on which a copy has failed.
pub(in crate::repository) enum CopyError {
    Source(Error),
    Target(Error),
}

impl CopyError {
    /// Classifies a failed write. Damage concerns the data that came from the source. Any other error, such as a
    /// missing bucket, is the target's and means no loss.
    pub(super) fn of_write(error: Error) -> CopyError {
        if error.class == Class::Damaged { CopyError::Source(error) } else { CopyError::Target(error) }
    }
}

impl From<Error> for CopyError {
    fn from(error: Error) -> CopyError {
        CopyError::Source(error)
    }
}

/// Refuses an object in `to` that differs from the source's, which has a length of `bytes`.
pub(super) async fn check_same(source: &Repository, to: &Repository, key: &str, bytes: u64) -> Result<()> {
    let found = to.store.head(key).await?.map(|found| found.bytes);
    let end = bytes.saturating_sub(HASH_BYTES)..bytes;
    let is_same = found == Some(bytes)
        && (matches!(Key::parse(key), Some(Key::File(..)))
            || source.store.get(key, Some(end.clone())).await?.bytes == to.store.get(key, Some(end)).await?.bytes);
    if is_same { Ok(()) } else { Err(different_object_error(key)) }
}

pub(in crate::repository) async fn copy(
    source: &Repository,
    to: &Repository,
    key: &str,
    bytes: u64,
) -> Result<(), CopyError> {
    let creation = match large_file(source, key, bytes) {
        Some(file) => to.store.upload(key, file).await,
        None => to.store.create(key, checked(source, key).await?).await,
    };
    match creation.map_err(CopyError::of_write)? {
        Creation::New => Ok(()),
        // The object was created by an earlier attempt whose response was lost, or by another writer.
        Creation::AlreadyThere => Ok(check_same(source, to, key, bytes).await?),
    }
}

/// An upload source for the object, if it is an SSTable that is too large for a single read. The upload checks its
/// hash.
pub(super) fn large_file(source: &Repository, key: &str, bytes: u64) -> Option<Arc<dyn Source>> {
    let Key::File(hash, _) = Key::parse(key).filter(|_| bytes > WHOLE_BYTES)? else { return None };
    let store = source.store.clone();
    let runtime = Handle::current();
    Some(Arc::new(BucketSource { store, runtime, key: key.to_owned(), bytes, hash, part: Mutex::default() }))
}

/// Reads a whole object, and fails unless it is intact.
pub(in crate::repository) async fn checked(source: &Repository, key: &str) -> Result<Bytes> {
    let object = source.get(key).await?;
    decoded(key, check_object(key, &object)).map(|()| object)
}

pub(super) fn different_object_error(key: &str) -> Error {
    let reason = "the target holds a different object under this key, from a clone of this cluster or from before its \
        log archive was restarted; mirror to a new prefix";
    Error::new(Class::Conflict, "PUT", key, reason)
}

/// A large object in the source bucket, as the content of an upload to the target.
struct BucketSource {
    store: Arc<dyn ObjectStore>,
    runtime: Handle,
    key: String,
    bytes: u64,
    hash: [u8; 32],
    /// The offset and the bytes of the range that was fetched last.
    part: Mutex<(u64, Bytes)>,
}

impl Source for BucketSource {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, range: Range<u64>) -> trefoil_model::Result<Bytes> {
        let mut part = self.part.lock();
        if range.start < part.0 || range.end > part.0 + part.1.len() as u64 {
            let wanted = range.start..(range.start + PART_BYTES).min(self.bytes).max(range.end);
            let got = self.runtime.block_on(self.store.get(&self.key, Some(wanted)));
            *part = (range.start, got.map_err(|error| core_error(&error))?.bytes);
        }

        let (begin, bytes) = &*part;
        Ok(bytes.slice((range.start - begin) as usize..(range.end - begin) as usize))
    }

    fn sha256(&self) -> Option<[u8; 32]> {
        Some(self.hash)
    }
}
