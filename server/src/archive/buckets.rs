//! This node's view of the cluster's buckets, if it has one per region. `jobs::backup::buckets` keeps it current.

use std::sync::Arc;

use tokio::sync::{Notify, watch};
use trefoil_model::NodeId;
use trefoil_s3::Location;
use trefoil_s3::repository::{BucketId, Buckets, Connect, Repository};

use super::Archive;

pub(crate) struct BucketView {
    /// Opens the other buckets for requests that are retried only a few times. Changes pass the writer's guard.
    pub(crate) connect: Connect,
    /// All buckets that answered the last check; `None` while the cluster is not known to have several.
    spanning: watch::Sender<Option<Repository>>,
    /// Whether the node's log is known to continue in its own bucket.
    is_placed: watch::Sender<bool>,
    /// Asks for the next check at once.
    pub(crate) outdated: Notify,
}

impl BucketView {
    pub(super) fn new(connect: Connect, is_placed: bool) -> BucketView {
        BucketView {
            connect,
            spanning: watch::Sender::new(None),
            is_placed: watch::Sender::new(is_placed),
            outdated: Notify::new(),
        }
    }

    /// The buckets at the last check; `None` if there is only one.
    pub(crate) fn get(&self) -> Option<Arc<Buckets>> {
        self.spanning.borrow().as_ref()?.buckets().cloned()
    }

    pub(crate) fn set(&self, spanning: Repository) {
        self.spanning.send_replace(Some(spanning));
    }

    /// Waits until a check finds one of these buckets unavailable. Requests to it may take minutes to fail.
    pub(crate) async fn until_any_fails(&self, buckets: &[BucketId]) {
        let has_failed = |spanning: &Option<Repository>| {
            let found = spanning.as_ref().and_then(Repository::buckets);
            found.is_some_and(|found| buckets.iter().any(|id| !found.available().contains_key(id)))
        };
        // The sender lives as long as `self`.
        let _ = self.spanning.subscribe().wait_for(has_failed).await.map(drop);
    }

    pub(crate) fn is_placed(&self) -> bool {
        *self.is_placed.borrow()
    }

    pub(crate) fn set_placed(&self) {
        self.is_placed.send_replace(true);
    }

    pub(crate) async fn until_placed(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_placed.subscribe().wait_for(|is_placed| *is_placed).await;
    }

    /// The bucket of a node, if it is known to be another one than this node's.
    pub(crate) fn other_bucket_of(&self, node: NodeId) -> Option<BucketId> {
        let buckets = self.get()?;
        Some(buckets.list().home_of(node)?.bucket).filter(|bucket| *bucket != buckets.list().own())
    }

    /// Whether a node archives to a bucket that did not answer the last check.
    pub(crate) fn is_cut_off(&self, node: NodeId) -> bool {
        self.get().is_some_and(|buckets| {
            buckets.list().home_of(node).is_some_and(|home| !buckets.available().contains_key(&home.bucket))
        })
    }

    /// The locations of all of the cluster's buckets; none if it has only one.
    pub(crate) fn locations(&self) -> Vec<Location> {
        let Some(buckets) = self.get() else { return Vec::new() };
        buckets.list().buckets().map(|(_, listed)| listed.location.clone()).collect()
    }

    /// The message of the alarm `bucket_unavailable`.
    pub(crate) fn alarm(&self) -> Option<String> {
        let buckets = self.get()?;
        let (id, error) = buckets.unavailable().first_key_value()?;
        Some(format!(
            "{} is unavailable: {error}; if it is lost for good, run `trefoil backup buckets --forget {id}`",
            buckets.list().describe(*id)
        ))
    }
}

impl Archive {
    /// The objects of all nodes, in the buckets that answered the last check.
    pub(crate) fn reader(&self) -> Repository {
        self.buckets.spanning.borrow().clone().unwrap_or_else(|| self.repository.clone())
    }

    /// As [`Archive::reader`], for transfers of table data within `backup.mib_per_s`.
    pub(crate) async fn bulk_reader(&self) -> Repository {
        let limits = self.settings.bucket.limits(self.rates.bytes_per_s());
        self.spanning(self.bulk.clone(), Connect::s3_as(limits, None, |client| Arc::new(client))).await
    }

    /// Extends a repository of this node's bucket to the other buckets, which `connect` opens anew.
    pub(crate) async fn spanning(&self, own: Repository, connect: Connect) -> Repository {
        let Some(buckets) = self.buckets.get() else { return own };
        let writer = self.writer.clone();
        own.spanning_with(buckets.list().clone(), &connect.wrapped(move |store| writer.guard(store))).await
    }

    /// Narrows a repository to this node's bucket, if the cluster has several.
    pub(crate) fn share(&self, own: Repository) -> Repository {
        if self.buckets.get().is_some() { own.as_share() } else { own }
    }

    /// The number of the first chunk that this node has written to its bucket, or has brought along.
    pub(crate) fn first_chunk(&self) -> u64 {
        let buckets = self.buckets.get();
        buckets.and_then(|buckets| Some(buckets.list().home_of(self.identity.node)?.first)).unwrap_or(1)
    }
}
