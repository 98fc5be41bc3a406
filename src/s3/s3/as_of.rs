//! A read-only view of a versioned bucket as it was at an earlier time.
//!
//! Under Object Lock in compliance mode nobody can remove what was written over a backup, so its old versions are read
//! where they are.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use trefoil_model::Stamp;

use super::S3;
use super::attempt::Request;
use super::unknown_length::WHOLE_BYTES_MAX;
use super::versions::{Version, VersionWalk};
use crate::store::KEYS_PER_PAGE;
use crate::{
    Class, Creation, Error, KeyPage, Listed, Object, ObjectMeta, ObjectStore, Result, Source, Tag, UnfinishedUpload,
};

/// Keys whose versions are remembered. Any other takes a listing.
const KNOWN_MAX: usize = 100_000;

struct AsOf {
    store: S3,
    at: Stamp,
    known: Mutex<BTreeMap<String, Version>>,
}

impl S3 {
    /// The objects that were current at a time, by the store's clock. Every write is [`Class::Denied`].
    pub fn as_of(self, at: Stamp) -> Arc<dyn ObjectStore> {
        Arc::new(AsOf { store: self, at, known: Mutex::default() })
    }
}

impl AsOf {
    fn remember(&self, version: &Version) {
        let mut known = self.known.lock();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(version.key.clone(), version.clone());
    }

    /// The version or delete marker that was current.
    async fn version_of(&self, key: &str) -> Result<Option<Version>> {
        let known = self.known.lock().get(key).cloned();
        if known.is_some() {
            return Ok(known);
        }

        let mut walk = VersionWalk::new(&self.store, key, None);
        while let Some(page) = walk.next_page().await? {
            if let Some(version) = page.into_iter().find(|it| it.key != key || it.at <= self.at) {
                return Ok(Some(version).filter(|it| it.key == key).inspect(|it| self.remember(it)));
            }
        }
        Ok(None)
    }

    /// Reads the range that `choose` gives for the object's length.
    async fn read(&self, key: &str, choose: impl FnOnce(u64) -> Range<u64>) -> Result<Object> {
        let error = |class, reason: String| Error::new(class, "GET", self.store.place(key), reason);
        let Some(Version { id, bytes: Some(whole_bytes), .. }) = self.version_of(key).await? else {
            return Err(error(Class::NotFound, format!("the object did not exist at {}", self.at.exact())));
        };

        let range = choose(whole_bytes);
        let bytes = range.end.saturating_sub(range.start);
        if range.end > whole_bytes || bytes > WHOLE_BYTES_MAX {
            return Err(error(
                Class::Damaged,
                format!("cannot read the bytes {range:?} of an object of {whole_bytes}"),
            ));
        }
        if bytes == 0 {
            return Ok(Object { bytes: Bytes::new(), whole_bytes, tag: Tag(id) });
        }

        let once = |_| self.store.get_version_once(key, Some(&id), range.clone());
        let object = self.store.attempts(Request { call: "GET", key, bytes }, once).await?;
        Ok(Object { tag: Tag(id), ..object })
    }

    async fn list_page(&self, prefix: &str, after: Option<&str>) -> Result<KeyPage> {
        let mut walk = VersionWalk::new(&self.store, prefix, after);
        let mut decided = after.map(str::to_owned);
        let mut objects = Vec::new();
        while let Some(page) = walk.next_page().await? {
            for version in page {
                if version.at > self.at || decided.as_ref().is_some_and(|key| version.key <= *key) {
                    continue;
                }

                decided = Some(version.key.clone());
                let Some(bytes) = version.bytes else { continue };
                if objects.len() == KEYS_PER_PAGE {
                    return Ok(KeyPage { objects, more: true });
                }
                self.remember(&version);
                objects.push(Listed { key: version.key, bytes, modified_at_s: version.at.seconds() });
            }
        }
        Ok(KeyPage { objects, more: false })
    }

    fn refuse<'a, T: Send + 'a>(&self, key: &str) -> BoxFuture<'a, Result<T>> {
        let reason = "the earlier state of a bucket cannot be changed; omit --as-of";
        Box::pin(std::future::ready(Err(Error::new(Class::Denied, "PUT", self.store.place(key), reason))))
    }
}

impl ObjectStore for AsOf {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> BoxFuture<'a, Result<Object>> {
        Box::pin(self.read(key, |whole| range.unwrap_or(0..whole)))
    }

    fn first<'a>(&'a self, key: &'a str, bytes: u64) -> BoxFuture<'a, Result<Object>> {
        Box::pin(self.read(key, move |whole| 0..whole.min(bytes)))
    }

    fn head<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectMeta>>> {
        let meta = |it: Version| Some(ObjectMeta { bytes: it.bytes?, tag: Tag(it.id), modified_at_s: it.at.seconds() });
        Box::pin(async move { Ok(self.version_of(key).await?.and_then(meta)) })
    }

    fn is_kms_encrypted<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let Some(Version { id, bytes: Some(_), .. }) = self.version_of(key).await? else { return Ok(false) };
            let once = |_| self.store.head_version_once(key, Some(&id));
            Ok(self.store.attempts(Request { call: "HEAD", key, bytes: 0 }, once).await?.is_kms_encrypted)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>) -> BoxFuture<'a, Result<KeyPage>> {
        Box::pin(self.list_page(prefix, after))
    }

    fn unfinished_uploads<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Vec<UnfinishedUpload>>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn create<'a>(&'a self, key: &'a str, _: Bytes) -> BoxFuture<'a, Result<Creation>> {
        self.refuse(key)
    }

    fn upload<'a>(&'a self, key: &'a str, _: Arc<dyn Source>) -> BoxFuture<'a, Result<Creation>> {
        self.refuse(key)
    }

    fn replace<'a>(&'a self, key: &'a str, _: Bytes, _: Option<&'a Tag>) -> BoxFuture<'a, Result<Tag>> {
        self.refuse(key)
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<()>> {
        self.refuse(key)
    }

    fn give_up_upload<'a>(&'a self, upload: &'a UnfinishedUpload) -> BoxFuture<'a, Result<()>> {
        self.refuse(&upload.key)
    }
}
