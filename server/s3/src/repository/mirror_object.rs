//! Copies one object to another bucket, and checks it against its hash in transit.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use trefoil::unstable::damage::check_object;

use super::layout::Key;
use super::{Repository, core_error, decoded};
use crate::{Class, Creation, Error, ObjectStore, Result, Source};

/// The hash at the end of each of our own objects.
const HASH_BYTES: u64 = 32;

/// SSTables up to this size, and all other objects, are copied in one piece.
const WHOLE_BYTES: u64 = 8 << 20;

/// What is fetched of a larger one at once, however little is asked for.
const PART_BYTES: u64 = 16 << 20;

/// The side on which a copy has failed.
pub(super) enum CopyError {
    Source(Error),
    Target(Error),
}

impl CopyError {
    /// A write reports damage to the data that it was given. Anything else, such as a missing bucket, is no loss.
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
    if is_same { Ok(()) } else { Err(another(key)) }
}

pub(super) async fn copy(source: &Repository, to: &Repository, key: &str, bytes: u64) -> Result<(), CopyError> {
    let creation = match large_file(source, key, bytes) {
        Some(file) => to.store.upload(key, file).await,
        None => to.store.create(key, checked(source, key).await?).await,
    };
    match creation.map_err(CopyError::of_write)? {
        Creation::New => Ok(()),
        // An attempt whose answer was lost, or somebody else's.
        Creation::AlreadyThere => Ok(check_same(source, to, key, bytes).await?),
    }
}

/// An SSTable that is too large to be copied in one piece. Its upload checks its hash.
pub(super) fn large_file(source: &Repository, key: &str, bytes: u64) -> Option<Arc<dyn Source>> {
    let Key::File(hash, _) = Key::parse(key).filter(|_| bytes > WHOLE_BYTES)? else { return None };
    let (store, runtime) = (source.store.clone(), Handle::current());
    Some(Arc::new(Copied { store, runtime, key: key.to_owned(), bytes, hash, part: Mutex::default() }))
}

/// A whole object, if it is intact.
pub(super) async fn checked(source: &Repository, key: &str) -> Result<Bytes> {
    let object = source.get(key).await?;
    decoded(key, check_object(key, &object)).map(|()| object)
}

pub(super) fn another(key: &str) -> Error {
    let reason = "the target holds a different object under this key, from before this cluster's log archive was \
        restarted; mirror to a new prefix";
    Error::new(Class::Conflict, "PUT", key, reason)
}

/// A large object on its way.
struct Copied {
    store: Arc<dyn ObjectStore>,
    runtime: Handle,
    key: String,
    bytes: u64,
    hash: [u8; 32],
    /// Where the part begins that was fetched last, and its bytes.
    part: Mutex<(u64, Bytes)>,
}

impl Source for Copied {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, range: Range<u64>) -> trefoil::Result<Bytes> {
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
