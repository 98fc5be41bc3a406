//! Reads and changes the copy of the list in one bucket.

use trefoil_model::{NodeId, Stamp};

use super::list::{BUCKET_LIST, BUCKETS_MAX, BucketList, ListFault};
use crate::repository::{Repository, damaged, layout};
use crate::{Class, Encryption, Error, Location, Result, Tag};

/// The maximum size of a list. Each node that has ever archived takes about 50 bytes.
const LIST_BYTES_MAX: u64 = 8 << 20;

/// The attempts of a change. All nodes of a new cluster change the list at about the same time.
const ATTEMPTS_MAX: usize = 32;

/// What a bucket has under the key of the list.
pub(super) enum Stored {
    Missing,
    Damaged(Option<Tag>),
    Found(BucketList, Tag),
}

/// The copy of the list in a repository's own bucket.
#[derive(Clone, Copy)]
pub struct StoredList<'a>(pub(super) &'a Repository);

impl StoredList<'_> {
    pub(super) async fn find(self) -> Result<Stored> {
        let store = self.0.own_store();
        let object = match store.first(BUCKET_LIST, LIST_BYTES_MAX).await {
            Ok(object) => object,
            Err(error) if error.is_not_found() => return Ok(Stored::Missing),
            Err(error) if error.class == Class::Damaged => {
                return Ok(Stored::Damaged(store.head(BUCKET_LIST).await?.map(|meta| meta.tag)));
            }
            Err(error) => return Err(error),
        };

        match BucketList::decode(&object.bytes) {
            Ok(list) => Ok(Stored::Found(list, object.tag)),
            Err(ListFault::Damaged) => Ok(Stored::Damaged(Some(object.tag))),
            Err(ListFault::TooNew) => {
                Err(Error::new(Class::Invalid, "read", BUCKET_LIST, "a newer release has written it; use that release"))
            }
        }
    }

    /// The list; `None` if the cluster has only this bucket.
    pub async fn read(self) -> Result<Option<BucketList>> {
        match self.find().await? {
            Stored::Missing => Ok(None),
            Stored::Found(list, _) => Ok(Some(list)),
            Stored::Damaged(_) => Err(damaged(
                BUCKET_LIST,
                "the list of the cluster's buckets is damaged; a running cluster writes it again; otherwise name \
                 another of its buckets, or delete this object to use this bucket alone",
            )),
        }
    }

    /// Adds all that `list` knows, or stores it if there is no intact copy. Returns the result.
    pub async fn merge(self, list: &BucketList) -> Result<BucketList> {
        let mut attempts = 1;
        loop {
            let (merged, tag) = match self.find().await? {
                Stored::Missing => (list.clone(), None),
                Stored::Damaged(tag) => (list.clone(), tag),
                Stored::Found(stored, _) if stored.own() != list.own() => {
                    let reason = format!("this is bucket {}, and not {}", stored.own(), list.own());
                    return Err(Error::new(Class::Conflict, "PUT", BUCKET_LIST, reason));
                }
                Stored::Found(stored, tag) => {
                    let mut merged = stored.clone();
                    merged.merge(list);
                    if merged == stored {
                        return Ok(stored);
                    }
                    (merged, Some(tag))
                }
            };

            match self.write(&merged, tag.as_ref()).await {
                Err(error) if error.is_conflict() && attempts < ATTEMPTS_MAX => attempts += 1,
                written => return written.map(|()| merged),
            }
        }
    }

    /// Makes this bucket the mirror of the one that has the copy `source`. Fails if it is the mirror of another one.
    pub async fn copy_from(self, source: &BucketList) -> Result<()> {
        if let Stored::Found(stored, _) = self.find().await?
            && stored.own() != source.own()
        {
            let other = stored.own();
            let reason = format!("the target is the mirror of another bucket, {other}; give each its own prefix");
            return Err(Error::new(Class::Invalid, "PUT", BUCKET_LIST, reason));
        }
        self.merge(source).await.map(drop)
    }

    async fn write(self, list: &BucketList, expected: Option<&Tag>) -> Result<()> {
        let object = list.encode();
        if object.len() as u64 > LIST_BYTES_MAX || BucketList::decode(object.as_bytes()).is_err() {
            let reason = format!("the list may have at most {BUCKETS_MAX} buckets and {LIST_BYTES_MAX} bytes");
            return Err(Error::new(Class::Invalid, "PUT", BUCKET_LIST, reason));
        }
        self.0.own_store().replace(BUCKET_LIST, object.into(), expected).await.map(drop)
    }

    /// The list, or else the first one of this bucket at `location`, which is not stored yet. In that, each log that
    /// begins here has a stay.
    pub async fn read_or_draft(
        self,
        location: Location,
        encryption: Encryption,
        region_of: impl Fn(NodeId) -> String,
    ) -> Result<BucketList> {
        if let Stored::Found(list, _) = self.find().await? {
            return Ok(list);
        }

        let mut list = BucketList::new(location, encryption);
        for node in self.0.nodes_with_logs().await? {
            list.add_stay(node, list.own(), 1, Stamp::default(), &region_of(node));
        }
        Ok(list)
    }
}

impl Repository {
    /// Copies the last chunk of a node's log to the bucket in which it will continue, and returns its number. The node
    /// finds the end of its log there.
    pub async fn hand_over_log(&self, node: NodeId, to: &Repository) -> Result<Option<u64>> {
        let Some(last) = self.last_chunk(node, 0).await? else { return Ok(None) };
        let key = layout::chunk(node, last);
        let chunk = self.get(&key).await?;

        let is_forked = to.last_chunk(node, last).await?.is_some()
            || to.store.find(&key).await?.is_some_and(|found| found.bytes != chunk);
        if is_forked {
            let reason = "the new bucket has another log of this node; choose an empty prefix";
            return Err(Error::new(Class::Invalid, "PUT", key, reason));
        }
        to.store.create(&key, chunk).await?;
        Ok(Some(last))
    }
}
