//! The objects of one cluster in several buckets, as one store.
//!
//! Reads find an object wherever it is, and a manifest is joined from its shares. Only the changes that a reader makes
//! are possible: holds, records and repairs. Backups and prunes change each bucket by itself.
//!
//! **Invariant:** an object is missing only if every bucket that may have it says so. Any other answer is an error.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use trefoil_backup::objects::Manifest;
use trefoil_backup::objects::damage::object_of;
use trefoil_backup::objects::formats::log_summary::SUMMARIES;
use trefoil_backup::objects::formats::maintenance::MAINTENANCE;
use trefoil_model::NodeId;

use super::list::{BucketId, BucketList};
use super::shares::join_manifests;
use crate::repository::layout::{self, Key};
use crate::{
    Class, Creation, Error, KEYS_PER_PAGE, KeyPage, Listed, Object, ObjectLock, ObjectMeta, ObjectStore, Result,
    Source, Tag, UnfinishedUpload,
};

/// The maximum number of SSTables whose bucket is remembered, which saves their range requests the search.
const HINTS_MAX: usize = 16_384;

pub(super) struct Union {
    list: BucketList,
    /// The cluster's objects in each bucket that is read.
    stores: BTreeMap<BucketId, Arc<dyn ObjectStore>>,
    hints: Mutex<HashMap<String, BucketId>>,
}

type Member<'a> = (BucketId, &'a Arc<dyn ObjectStore>);

impl Union {
    pub(super) fn new(list: BucketList, stores: BTreeMap<BucketId, Arc<dyn ObjectStore>>) -> Union {
        Union { list, stores, hints: Mutex::default() }
    }

    /// The buckets that may have an object, or objects under a prefix, the most likely first.
    fn candidates(&self, key: &str) -> Vec<Member<'_>> {
        let parsed = Key::parse(key);
        let node = match parsed {
            Some(Key::Part(_, node)) => Some(node),
            _ => node_of_log(key),
        };

        let ids = match (node.filter(|node| self.list.home_of(*node).is_some()), parsed) {
            (Some(node), Some(Key::LogChunk(_, number))) => self.list.buckets_of_chunk(node, number),
            (Some(node), _) => self.list.stays_of(node).rev().map(|stay| stay.bucket).collect(),
            (None, _) => {
                let hint = self.hints.lock().get(key).copied();
                hint.into_iter().chain([self.list.own()]).chain(self.stores.keys().copied()).collect()
            }
        };

        let mut members: Vec<Member<'_>> = Vec::new();
        for id in ids {
            if !members.iter().any(|(known, _)| *known == id) {
                members.extend(self.stores.get(&id).map(|store| (id, store)));
            }
        }
        members
    }

    /// The answer of the first bucket that has the object.
    async fn find<'a, T>(
        &'a self,
        key: &'a str,
        ask: impl Fn(&'a dyn ObjectStore) -> BoxFuture<'a, Result<T>>,
    ) -> Result<T> {
        let mut failure: Option<Error> = None;
        for (id, store) in self.candidates(key) {
            match ask(&**store).await {
                Ok(found) => {
                    self.remember(key, id);
                    return Ok(found);
                }
                Err(error) if failure.as_ref().is_none_or(Error::is_not_found) => failure = Some(error),
                Err(_) => {}
            }
        }
        Err(failure.unwrap_or_else(|| missing(key)))
    }

    fn remember(&self, key: &str, id: BucketId) {
        if id == self.list.own() || !key.starts_with(layout::OBJECTS) {
            return;
        }
        let mut hints = self.hints.lock();
        if hints.len() >= HINTS_MAX {
            hints.clear();
        }
        hints.insert(key.to_owned(), id);
    }

    /// As `find`, for a request that answers `None` for a missing object.
    async fn find_meta<'a>(
        &'a self,
        key: &'a str,
        ask: impl Fn(&'a dyn ObjectStore) -> BoxFuture<'a, Result<Option<ObjectMeta>>>,
    ) -> Result<Option<ObjectMeta>> {
        let required = |store| -> BoxFuture<'a, Result<ObjectMeta>> {
            let answer = ask(store);
            Box::pin(async move { answer.await?.ok_or_else(|| missing(key)) })
        };
        match self.find(key, required).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => found.map(Some),
        }
    }

    /// The buckets that have an object.
    async fn holders(&self, key: &str) -> Result<Vec<Member<'_>>> {
        let mut holders = Vec::new();
        for member in self.candidates(key) {
            holders.extend(member.1.head(key).await?.map(|_| member));
        }
        Ok(holders)
    }

    async fn holder(&self, key: &str) -> Result<Member<'_>> {
        self.holders(key).await?.into_iter().next().ok_or_else(|| missing(key))
    }

    /// A manifest, joined from its shares. A share that cannot be decoded is returned as it is, for the caller to report.
    async fn manifest(&self, key: &str) -> Result<Object> {
        let reads: Vec<_> = self.stores.values().map(|store| store.find(key)).collect();
        let mut objects: Vec<Object> = try_join_all(reads).await?.into_iter().flatten().collect();

        let mut shares = Vec::new();
        for object in &objects {
            let Ok(share) = Manifest::decode(key, &object.bytes) else { return Ok(object.clone()) };
            shares.push(share);
        }

        let (whole, last) = join_manifests(shares).zip(objects.pop()).ok_or_else(|| missing(key))?;
        let bytes = whole.encode();
        Ok(Object { whole_bytes: bytes.len() as u64, bytes, tag: last.tag })
    }

    /// The buckets that get a hold or a record. That of a damaged object belongs beside it, where its node looks.
    async fn recipients(&self, key: &str) -> Result<Vec<Member<'_>>> {
        let Some(object) = object_of(key) else {
            let is_for_all = key.starts_with(layout::HOLDS) || key.starts_with(MAINTENANCE);
            return if is_for_all { Ok(self.candidates(key)) } else { Err(refused(key)) };
        };

        let mut recipients = self.holders(object).await?;
        if recipients.is_empty() {
            recipients = self.candidates(object);
        }
        recipients.extend(self.holders(key).await?);
        recipients.sort_unstable_by_key(|(id, _)| *id);
        recipients.dedup_by_key(|(id, _)| *id);
        Ok(recipients)
    }
}

/// The node of a key or prefix within the directory of one node's chunks or summaries.
fn node_of_log(key: &str) -> Option<NodeId> {
    let (node, _) = key.strip_prefix(layout::LOGS).or_else(|| key.strip_prefix(SUMMARIES))?.split_once('/')?;
    u32::from_str_radix(node, 16).ok().map(NodeId)
}

/// Merges the same page of several buckets. It ends where the first one that is continued does.
fn merge_pages(pages: Vec<KeyPage>) -> KeyPage {
    let continued = pages.iter().filter(|page| page.more);
    let end = continued.filter_map(|page| Some(page.objects.last()?.key.clone())).min();

    let mut by_key: BTreeMap<String, Listed> = BTreeMap::new();
    for listed in pages.into_iter().flat_map(|page| page.objects) {
        let is_newest = by_key.get(&listed.key).is_none_or(|known| known.modified_at_s < listed.modified_at_s);
        if is_newest && end.as_ref().is_none_or(|end| listed.key <= *end) {
            by_key.insert(listed.key.clone(), listed);
        }
    }

    let more = end.is_some() || by_key.len() > KEYS_PER_PAGE;
    KeyPage { objects: by_key.into_values().take(KEYS_PER_PAGE).collect(), more }
}

fn missing(key: &str) -> Error {
    Error::new(Class::NotFound, "GET", key, "none of the cluster's buckets has the object")
}

fn refused(key: &str) -> Error {
    Error::new(
        Class::Invalid,
        "change",
        key,
        "the cluster has several buckets, and this must be done in each by itself",
    )
}

impl ObjectStore for Union {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> BoxFuture<'a, Result<Object>> {
        match range {
            None if key.starts_with(layout::BACKUPS) => Box::pin(self.manifest(key)),
            _ => Box::pin(self.find(key, move |store| store.get(key, range.clone()))),
        }
    }

    fn first<'a>(&'a self, key: &'a str, bytes: u64) -> BoxFuture<'a, Result<Object>> {
        Box::pin(self.find(key, move |store| store.first(key, bytes)))
    }

    fn head<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectMeta>>> {
        Box::pin(self.find_meta(key, |store| store.head(key)))
    }

    fn head_readable<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectMeta>>> {
        Box::pin(self.find_meta(key, |store| store.head_readable(key)))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>) -> BoxFuture<'a, Result<KeyPage>> {
        let pages: Vec<_> = self.candidates(prefix).into_iter().map(|(_, store)| store.list(prefix, after)).collect();
        Box::pin(async move { Ok(merge_pages(try_join_all(pages).await?)) })
    }

    /// Writes a hold or a record, whatever its version is in each bucket.
    fn replace<'a>(&'a self, key: &'a str, body: Bytes, _: Option<&'a Tag>) -> BoxFuture<'a, Result<Tag>> {
        Box::pin(async move {
            let mut outcome = Err(missing(key));
            let mut conflict = None;
            for (_, store) in self.recipients(key).await? {
                let tag = store.head(key).await?.map(|meta| meta.tag);
                match store.replace(key, body.clone(), tag.as_ref()).await {
                    Err(error) if error.is_conflict() => conflict = Some(error),
                    written => outcome = Ok(written?),
                }
            }
            conflict.map_or(outcome, Err)
        })
    }

    /// Repairs an object where it is. A missing SSTable returns to the own bucket, because only its node repairs it.
    fn overwrite<'a>(&'a self, key: &'a str, source: Arc<dyn Source>) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if !matches!(Key::parse(key), Some(Key::File(..) | Key::LogChunk(..) | Key::Part(..))) {
                return Err(refused(key));
            }
            let mut members = self.holders(key).await?.into_iter().chain(self.candidates(key));
            members.next().ok_or_else(|| missing(key))?.1.overwrite(key, source).await
        })
    }

    fn lock_of<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<ObjectLock>>> {
        Box::pin(async move { self.holder(key).await?.1.lock_of(key).await })
    }

    fn extend_lock<'a>(&'a self, key: &'a str, lock: ObjectLock) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.holder(key).await?.1.extend_lock(key, lock).await })
    }

    fn check_lock_visible<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.holder(key).await?.1.check_lock_visible(key).await })
    }

    fn create<'a>(&'a self, key: &'a str, _: Bytes) -> BoxFuture<'a, Result<Creation>> {
        Box::pin(async move { Err(refused(key)) })
    }

    fn upload<'a>(&'a self, key: &'a str, _: Arc<dyn Source>) -> BoxFuture<'a, Result<Creation>> {
        Box::pin(async move { Err(refused(key)) })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { Err(refused(key)) })
    }

    fn unfinished_uploads<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<UnfinishedUpload>>> {
        Box::pin(async move { Err(refused(prefix)) })
    }

    fn give_up_upload<'a>(&'a self, upload: &'a UnfinishedUpload) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { Err(refused(&upload.key)) })
    }
}
