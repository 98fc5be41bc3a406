//! A cluster with a bucket per region (decision 0155).
//!
//! ```text
//!   list     which buckets there are, and which node archives to which; every bucket has a copy
//!   stored   reads and changes one copy
//!   shares   joins the manifests and index entries that the buckets have of one backup
//!   union    all buckets as one store, for readers
//! ```
//!
//! Each bucket is an ordinary repository of its own nodes. Prune and mirror work on one of them, and need no other. A
//! reader *spans* those that answer when it begins.
//!
//! **Invariant:** a reader treats the nodes of any other bucket as absent from every backup. It then finds no quorum
//! for their keyspaces, and so never takes an unavailable bucket for an empty one.

mod list;
mod shares;
mod stored;
mod union;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, try_join_all};
use trefoil_backup::objects::{Index, RequiredRegions};
use uuid::Uuid;

pub(super) use self::list::BUCKET_LIST;
use self::list::BUCKETS_MAX;
pub use self::list::{BucketId, BucketList, ListFault, ListedBucket, Stay};
use self::stored::Stored;
pub use self::stored::StoredList;
use self::union::Union;
use super::{Connect, FoundIndex, Repository, layout};
use crate::{Below, Class, Error, Location, ObjectStore, Result};

/// How long a bucket may take to answer the first request. One that takes longer is unavailable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Which of a cluster's objects a repository shows.
#[derive(Clone, Default)]
pub(super) enum Extent {
    /// Those of one bucket, which is taken to be the only one.
    #[default]
    Single,
    /// Those of one bucket among several, for a job that leaves the others to their own runs.
    Share,
    /// Those of all buckets that have answered.
    Spanning(Arc<Buckets>),
}

/// The buckets of a cluster, as they were found when a reader began.
pub struct Buckets {
    list: BucketList,
    available: BTreeMap<BucketId, Repository>,
    /// The copies of the list that the available buckets had.
    copies: BTreeMap<BucketId, Option<BucketList>>,
    unavailable: BTreeMap<BucketId, Error>,
}

impl Buckets {
    /// Opens all buckets of `list`, and those that their own copies add. `own` is the bucket of [`BucketList::own`].
    async fn open(own: &Repository, list: BucketList, connect: &Connect) -> Buckets {
        let mut buckets =
            Buckets { list, available: BTreeMap::new(), copies: BTreeMap::new(), unavailable: BTreeMap::new() };
        loop {
            let list = buckets.list.clone();
            let is_new = |id: &BucketId| !buckets.available.contains_key(id) && !buckets.unavailable.contains_key(id);
            let mut probes = Vec::new();
            for (id, listed) in list.buckets().filter(|(id, _)| is_new(id)) {
                let probe = tokio::time::timeout(PROBE_TIMEOUT, probe(own, &list, (id, listed), connect));
                probes.push(async move { (id, probe.await.unwrap_or_else(|_| Err(silent(&listed.location)))) });
            }
            if probes.is_empty() || buckets.available.len() + buckets.unavailable.len() >= BUCKETS_MAX {
                break;
            }

            for (id, outcome) in join_all(probes).await {
                buckets.add(id, outcome);
            }
        }

        // Another copy may have shown that a bucket is forgotten.
        let list = &buckets.list;
        buckets.available.retain(|id, _| list.buckets().any(|(listed, _)| listed == *id));
        buckets.unavailable.retain(|id, _| list.buckets().any(|(listed, _)| listed == *id));
        buckets
    }

    fn add(&mut self, id: BucketId, probed: Result<(Repository, Option<BucketList>)>) {
        match probed {
            Ok((repository, copy)) => {
                if let Some(copy) = &copy {
                    self.list.merge(copy);
                }
                self.available.insert(id, repository);
                self.copies.insert(id, copy);
            }
            Err(error) => {
                self.unavailable.insert(id, error);
            }
        }
    }

    /// All that the copies of the list know.
    pub fn list(&self) -> &BucketList {
        &self.list
    }

    /// Each bucket that has answered, as a repository of its own.
    pub fn available(&self) -> &BTreeMap<BucketId, Repository> {
        &self.available
    }

    /// The error of each bucket that has not.
    pub fn unavailable(&self) -> &BTreeMap<BucketId, Error> {
        &self.unavailable
    }

    /// The locations of the available buckets, except for the one that the reader was given.
    pub fn other_locations(&self) -> Vec<Location> {
        let others = self.list.buckets().filter(|(id, _)| *id != self.list.own() && self.available.contains_key(id));
        others.map(|(_, listed)| listed.location.clone()).collect()
    }

    /// The regions whose nodes all archive to available buckets.
    pub fn available_regions(&self) -> RequiredRegions {
        let regions = self.available.keys().flat_map(|id| self.list.regions_of(*id));
        let is_whole = |region: &&str| !self.unavailable.keys().any(|id| self.list.regions_of(*id).contains(region));
        RequiredRegions::only(regions.filter(is_whole).map(str::to_owned))
    }

    /// A warning for each unavailable bucket.
    pub fn warnings(&self) -> Vec<String> {
        let warn = |(id, error): (&BucketId, &Error)| {
            format!("{} is unavailable, so its backups and logs are left out: {error}", self.list.describe(*id))
        };
        self.unavailable.iter().map(warn).collect()
    }

    /// A note for each forgotten bucket.
    pub fn forgotten(&self) -> Vec<String> {
        let note =
            |id| format!("{} is forgotten, so only a mirror can have its share of a backup", self.list.describe(id));
        self.list.forgotten().map(note).collect()
    }

    /// Merges `list` into every available bucket whose copy lacked something. Returns the failures.
    pub async fn publish(&self, list: &BucketList) -> Vec<Error> {
        let mut writes = Vec::new();
        for (id, repository) in &self.available {
            let copy = list.copy_for(*id);
            if self.copies.get(id).and_then(Option::as_ref) != Some(&copy) {
                writes.push(async move { repository.stored_list().merge(&copy).await.err() });
            }
        }
        join_all(writes).await.into_iter().flatten().collect()
    }

    /// The backups that any available bucket lists, with the first fault of an index.
    pub(super) fn find_index<'a>(
        &'a self,
        cluster: Uuid,
        find: fn(&'a Repository) -> BoxFuture<'a, Result<FoundIndex>>,
    ) -> BoxFuture<'a, Result<FoundIndex>> {
        let reads: Vec<_> = self.available.values().map(find).collect();
        Box::pin(async move {
            let mut whole = FoundIndex::without_object(Index { cluster, entries: Vec::new() });
            for found in try_join_all(reads).await? {
                whole.absorb(found);
            }
            whole.index.entries = shares::join_entries(whole.index.entries);
            Ok(whole)
        })
    }
}

/// Opens one bucket, and reads its copy of the list.
async fn probe(
    own: &Repository,
    list: &BucketList,
    (id, listed): (BucketId, &ListedBucket),
    connect: &Connect,
) -> Result<(Repository, Option<BucketList>)> {
    let is_own = id == list.own();
    let bucket = if is_own { own.bucket.clone() } else { connect.open_encrypted(listed).await? };
    let repository = Repository {
        extent: Extent::Share,
        job_options: own.job_options,
        connect: own.connect.clone(),
        ..Repository::new(bucket, own.cluster)
    };

    let unusable = |reason: String| Err(Error::new(Class::Invalid, "open", listed.location.to_string(), reason));
    match repository.stored_list().find().await? {
        Stored::Found(copy, _) if copy.own() == id => Ok((repository, Some(copy))),
        Stored::Found(copy, _) => unusable(format!("this location leads to bucket {}", copy.own())),
        Stored::Missing if !is_own && !repository.exists().await? => {
            unusable(format!("it has no object of cluster {}", own.cluster))
        }
        Stored::Missing | Stored::Damaged(_) => Ok((repository, None)),
    }
}

fn silent(location: &Location) -> Error {
    Error::new(Class::Retry, "open", location.to_string(), format!("no answer within {} s", PROBE_TIMEOUT.as_secs()))
}

impl Repository {
    /// Also shows the cluster's objects in its other buckets, which `connect` opens. With one bucket, this takes one
    /// request and changes nothing.
    pub async fn spanning(self, connect: &Connect) -> Result<Repository> {
        let list = match self.stored_list().read().await {
            // S3 denies a missing key to credentials that may not list.
            Err(error) if error.class == Class::Denied => None,
            read => read?,
        };
        let Some(list) = list else { return Ok(self) };
        Ok(self.spanning_with(list, connect).await)
    }

    /// As [`Repository::spanning`], for a node that knows the list. Its own bucket may be unavailable too.
    pub async fn spanning_with(self, list: BucketList, connect: &Connect) -> Repository {
        let buckets = Buckets::open(&self, list, connect).await;
        let stores = buckets.available.iter().map(|(id, repository)| (*id, repository.store.clone())).collect();
        let store = Arc::new(Union::new(buckets.list.clone(), stores));
        Repository { store, extent: Extent::Spanning(Arc::new(buckets)), ..self }
    }

    /// Declares that this bucket is one of several, so that an origin is only its share of it.
    #[must_use]
    pub fn as_share(&self) -> Repository {
        Repository { store: self.own_store(), extent: Extent::Share, ..self.clone() }
    }

    /// The buckets that this repository spans; `None` if it shows only one.
    pub fn buckets(&self) -> Option<&Arc<Buckets>> {
        match &self.extent {
            Extent::Spanning(buckets) => Some(buckets),
            Extent::Single | Extent::Share => None,
        }
    }

    /// A warning for each bucket that this repository should span, but that is unavailable.
    pub fn bucket_warnings(&self) -> Vec<String> {
        self.buckets().map(|buckets| buckets.warnings()).unwrap_or_default()
    }

    /// The copy of the list of buckets in the bucket that this repository was given.
    pub fn stored_list(&self) -> StoredList<'_> {
        StoredList(self)
    }

    /// The error for something that may be in an unavailable bucket; `None` if there is no such bucket.
    pub(super) fn unknown_for_now(&self, key: &str) -> Option<Error> {
        let reason = self.bucket_warnings().into_iter().next()?;
        Some(Error::new(Class::Retry, "read", key, reason))
    }

    /// Adds to a refusal the buckets that are unavailable or forgotten, which may be its cause.
    pub(super) fn naming_unavailable(&self, mut error: Error) -> Error {
        let left_out = self.buckets().into_iter().flat_map(|it| [it.warnings(), it.forgotten()].concat());
        error.reason.extend(left_out.map(|note| format!("; {note}")));
        error
    }

    /// Whether the key itself shows that the object belongs in an available bucket.
    pub(super) fn has_bucket_of(&self, key: &str) -> bool {
        let Some(buckets) = self.buckets() else { return true };
        let Some((node, number)) = layout::parse_chunk(key) else { return false };
        buckets.list.buckets_of_chunk(node, number).iter().any(|id| buckets.available.contains_key(id))
    }

    pub(super) fn is_share(&self) -> bool {
        matches!(self.extent, Extent::Share)
    }

    fn own_store(&self) -> Arc<dyn ObjectStore> {
        Arc::new(Below::new(self.bucket.clone(), &layout::cluster_prefix(self.cluster)))
    }
}
