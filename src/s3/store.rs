//! The `ObjectStore` trait: the operations on a bucket.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use trefoil_model::Corrupt;
use trefoil_model::codec::sha256::Sha256;

use crate::concurrent::try_all;
use crate::{Class, Error, Result};

/// The maximum number of keys in one page of a listing.
pub const KEYS_PER_PAGE: usize = 1_000;

/// The maximum number of keys in one DeleteObjects request.
pub(crate) const KEYS_PER_DELETE: usize = 1_000;

/// Concurrent requests of a batch that is deleted key by key.
const DELETES_AT_ONCE: usize = 16;

/// A store of objects by key. Every call is safe to retry, and either completes within the store's configured limits or
/// fails.
///
/// Keys are relative to the store's prefix, consist of `[a-z0-9/-]`, and never begin with a slash.
pub trait ObjectStore: Send + Sync + 'static {
    /// Fetches the object, or `range` of it, which must be non-empty and within the object. A missing object is
    /// [`crate::Class::NotFound`].
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> BoxFuture<'a, Result<Object>>;

    /// Fetches the first `bytes` of the object, or all of it if it is shorter. Only the bytes received count against
    /// the limits.
    fn first<'a>(&'a self, key: &'a str, bytes: u64) -> BoxFuture<'a, Result<Object>>;

    /// The object's metadata, or `None` if it does not exist.
    fn head<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectMeta>>>;

    /// As [`ObjectStore::head`], for callers that rely on reading the object later: an archived object is an error
    /// ([`Error::is_archived`]).
    fn head_readable<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectMeta>>> {
        self.head(key)
    }

    /// Creates the object unless it exists. An existing object is left unchanged, and is not compared with `body`.
    fn create<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<Creation>>;

    /// As [`ObjectStore::create`], for content that need not be in memory all at once.
    fn upload<'a>(&'a self, key: &'a str, source: Arc<dyn Source>) -> BoxFuture<'a, Result<Creation>>;

    /// As [`ObjectStore::upload`], but replaces an existing object. Only a repair uses it, and checks the result.
    fn overwrite<'a>(&'a self, key: &'a str, source: Arc<dyn Source>) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let read = tokio::task::spawn_blocking(move || InOrder::new(source).next(u64::MAX)).await;
            let body =
                read.unwrap_or(Err(trefoil_model::Error::Stopped)).map_err(|failed| source_read_error(key, &failed))?;
            let tag = self.head(key).await?.map(|meta| meta.tag);
            self.replace(key, body, tag.as_ref()).await.map(drop)
        })
    }

    /// Replaces the object whose tag is `expected` with `body`, or creates it if `expected` is `None`. If the object is
    /// in another state, the error is [`crate::Class::Conflict`].
    fn replace<'a>(&'a self, key: &'a str, body: Bytes, expected: Option<&'a Tag>) -> BoxFuture<'a, Result<Tag>>;

    /// Lists one page of the keys that begin with `prefix` and sort after `after`, in ascending order. Only the last
    /// page can be empty.
    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>) -> BoxFuture<'a, Result<KeyPage>>;

    /// Removes the object. A missing object is not an error.
    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<()>>;

    /// Removes the objects, in any order and in as few requests as the store allows. After an error, any of them may
    /// remain.
    fn delete_many<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Result<()>> {
        Box::pin(delete_each(self, keys))
    }

    /// Lists the multipart uploads under `prefix` that were neither completed nor aborted. A store that cannot list
    /// them returns none.
    fn unfinished_uploads<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<UnfinishedUpload>>>;

    /// Aborts an unfinished upload, which frees the space of its parts.
    fn give_up_upload<'a>(&'a self, upload: &'a UnfinishedUpload) -> BoxFuture<'a, Result<()>>;

    /// Whether the object exists and is encrypted with a KMS key, whether by request or by the bucket's default.
    fn is_kms_encrypted<'a>(&'a self, _key: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async { Ok(false) })
    }

    /// The object's retention under Object Lock. A missing object is [`crate::Class::NotFound`], but a store without
    /// locks need not check that.
    fn lock_of<'a>(&'a self, _key: &'a str) -> BoxFuture<'a, Result<Option<ObjectLock>>> {
        Box::pin(async { Ok(None) })
    }

    /// Sets the object's retention. Shortening it is [`crate::Class::Denied`].
    fn extend_lock<'a>(&'a self, key: &'a str, _lock: ObjectLock) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { Err(Error::new(Class::Invalid, "PUT", key, "the store has no Object Lock")) })
    }

    /// For an object that shows no lock, fails if the credentials are not allowed to read its lock, unless the bucket
    /// locks nothing.
    fn check_lock_visible<'a>(&'a self, _key: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// Removes the objects with one request each.
pub(crate) async fn delete_each<S: ObjectStore + ?Sized>(store: &S, keys: &[String]) -> Result<()> {
    let deletes = try_all(DELETES_AT_ONCE, keys.iter().map(|key| store.delete(key)));
    deletes.await.map(drop)
}

/// Lists all objects under `prefix`, page by page.
pub(crate) async fn list_all(store: &dyn ObjectStore, prefix: &str) -> Result<Vec<Listed>> {
    let mut all: Vec<Listed> = Vec::new();
    loop {
        let after = all.last().map(|listed| listed.key.clone());
        let page = store.list(prefix, after.as_deref()).await?;
        all.extend(page.objects);
        if !page.more {
            return Ok(all);
        }
    }
}

impl dyn ObjectStore {
    /// All keys that begin with `prefix`, ascending.
    pub async fn list_all(&self, prefix: &str) -> Result<Vec<Listed>> {
        list_all(self, prefix).await
    }

    /// Fetches the object, or returns `None` if it does not exist.
    pub async fn find(&self, key: &str) -> Result<Found> {
        match self.get(key, None).await {
            Ok(object) => Ok(Some(object)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// An object, or `None` if it does not exist.
pub type Found = Option<Object>;

/// The result of fetching an object or a range of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The bytes that were asked for.
    pub bytes: Bytes,
    /// The length of the whole object.
    pub whole_bytes: u64,
    /// The object's version.
    pub tag: Tag,
}

/// The metadata of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectMeta {
    /// The object's length in bytes.
    pub bytes: u64,
    /// The object's version.
    pub tag: Tag,
    /// When the object was written, in seconds since 1970 by the store's clock.
    pub modified_at_s: i64,
}

/// The retention of an object under Object Lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectLock {
    /// Its end, in seconds since 1970.
    pub until_s: i64,
    /// Whether it is in compliance mode, and not in governance mode.
    pub is_compliance: bool,
}

/// Identifies a version of an object. It may only be compared with other tags: it is not a hash of the content (B085).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag(pub String);

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The outcome of creating an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Creation {
    /// The object was created.
    New,
    /// The object already existed. An earlier attempt of the same request, whose response was lost, may have created
    /// it.
    AlreadyThere,
}

/// A page of a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyPage {
    /// The objects, in ascending order of key.
    pub objects: Vec<Listed>,
    /// Whether more objects follow this page.
    pub more: bool,
}

/// An object as a listing shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The object's key.
    pub key: String,
    /// The object's length in bytes.
    pub bytes: u64,
    /// When the object was written, in seconds since 1970 by the store's clock.
    pub modified_at_s: i64,
}

/// A multipart upload that was neither completed nor aborted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnfinishedUpload {
    /// The key of the object being uploaded.
    pub key: String,
    /// The store's ID for the upload.
    pub id: String,
    /// When the upload was started, in seconds since 1970.
    pub begun_at_s: i64,
}

/// The content of an upload. It is read range by range, on threads that may block.
pub trait Source: Send + Sync + 'static {
    /// The length of the content in bytes.
    fn bytes(&self) -> u64;

    /// Reads `range`, which lies within the content. Each attempt of an upload reads the content again, in order.
    fn read(&self, range: Range<u64>) -> trefoil_model::Result<Bytes>;

    /// The expected SHA-256 of the whole content, if it is known. On a mismatch the object is not created, and the
    /// upload fails with [`crate::Class::Damaged`].
    fn sha256(&self) -> Option<[u8; 32]>;
}

/// Reads a source sequentially. If the source has a SHA-256, the last part is returned only if the whole content
/// matches it.
pub(crate) struct InOrder {
    source: Arc<dyn Source>,
    at: u64,
    parts: i32,
    hash: Sha256,
}

impl InOrder {
    pub(crate) fn new(source: Arc<dyn Source>) -> InOrder {
        InOrder { source, at: 0, parts: 0, hash: Sha256::new() }
    }

    /// How many parts were read.
    pub(crate) fn parts(&self) -> i32 {
        self.parts
    }

    /// Reads the next `bytes`, or the remainder if that is shorter. It blocks.
    pub(crate) fn next(&mut self, bytes: u64) -> trefoil_model::Result<Bytes> {
        let range = self.at..self.at.saturating_add(bytes).min(self.source.bytes());
        let body = self.source.read(range.clone())?;
        self.at = range.end;
        self.parts += 1;

        let Some(wanted) = self.source.sha256() else { return Ok(body) };
        self.hash.update(&body);
        if self.at >= self.source.bytes() && std::mem::take(&mut self.hash).finish()[..] != wanted[..] {
            return Err(Corrupt::new("object", "SHA-256 mismatch: the data is damaged and was not uploaded").into());
        }
        Ok(body)
    }
}

/// The error of an upload whose source could not be read. A source in another bucket keeps its own error.
pub(crate) fn source_read_error(place: impl Into<String>, failed: &trefoil_model::Error) -> Error {
    match (Error::behind(failed), failed) {
        // A conflict would mean that the target has the object.
        (Some(cause), _) if cause.is_conflict() => Error { class: Class::Retry, ..cause.clone() },
        (Some(cause), _) => cause.clone(),
        (None, trefoil_model::Error::Stopped) => Error::stopped(place.into()),
        (None, _) => {
            let class = if failed.class() == trefoil_model::Class::Corrupt { Class::Damaged } else { Class::Invalid };
            Error::new(class, "PUT", place, failed.to_string())
        }
    }
}

impl Source for Bytes {
    fn bytes(&self) -> u64 {
        self.len() as u64
    }

    fn read(&self, range: Range<u64>) -> trefoil_model::Result<Bytes> {
        Ok(self.slice(range.start as usize..range.end as usize))
    }

    fn sha256(&self) -> Option<[u8; 32]> {
        None
    }
}
