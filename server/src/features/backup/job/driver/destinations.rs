//! The buckets that a backup is written to. With one per region, a bucket takes part while it has a copy of the intent,
//! and the nodes of any other count as silent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use trefoil_backup::objects::{Intent, Manifest};
use trefoil_model::NodeId;
use trefoil_s3::repository::{BucketId, Buckets, Repository};

use crate::archive::{StepError, write_copy};
use crate::features::backup::job::BackupContext;

/// How long another bucket may take to store its copy of the intent.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);

/// A bucket of a backup; `None` is the driver's own.
pub(super) type Destination = Option<BucketId>;

/// The buckets of one poll.
pub(in crate::features::backup::job) struct Destinations {
    buckets: Option<Arc<Buckets>>,
    own: Repository,
    /// The other buckets that have data nodes, each with the reason why it takes no part, if it does not.
    others: BTreeMap<BucketId, Result<Repository, String>>,
    /// A copy of the intent that has ended before the original.
    pub(super) ended: Option<Intent>,
}

impl Destinations {
    /// Only the driver's own bucket.
    pub(super) fn own(context: &BackupContext) -> Destinations {
        Destinations { buckets: None, own: context.archive.repository.clone(), others: BTreeMap::new(), ended: None }
    }

    /// Brings all copies of the intent up to date. With one bucket, this makes no request.
    pub(in crate::features::backup::job) async fn with_copies_of(
        context: &BackupContext,
        intent: &Intent,
    ) -> Destinations {
        let mut destinations = Destinations::own(context);
        let Some(buckets) = context.archive.buckets.get() else { return destinations };
        let state = context.shared.cluster.load_full();
        let homes = state.ring().data_nodes().filter_map(|node| Some(buckets.list().home_of(node.id)?.bucket));

        let mut copies = BTreeMap::new();
        for id in homes.filter(|id| *id != buckets.list().own()) {
            copies.entry(id).or_insert_with(|| copy_to(&buckets, id, intent));
        }
        let ids: Vec<BucketId> = copies.keys().copied().collect();

        for (id, copied) in ids.into_iter().zip(join_all(copies.into_values()).await) {
            let outcome = copied.map(|(repository, copy)| {
                destinations.ended = destinations.ended.take().or(Some(copy).filter(|copy| copy.phase.is_over()));
                repository
            });
            destinations.others.insert(id, outcome.map_err(|error| error.to_string()));
        }
        Destinations { buckets: Some(buckets), ..destinations }
    }

    /// The bucket of a node, or why it cannot take part.
    pub(super) fn of_node(&self, node: NodeId) -> Result<(Destination, &Repository), String> {
        let Some(buckets) = &self.buckets else { return Ok((None, &self.own)) };
        let list = buckets.list();
        let home = list.home_of(node).ok_or("it has not named its bucket yet; see `trefoil status`")?.bucket;
        match self.others.get(&home) {
            None if home == list.own() => Ok((None, &self.own)),
            Some(Ok(repository)) => Ok((Some(home), repository)),
            Some(Err(reason)) => Err(reason.clone()),
            None => Err(format!("{} no longer has a data node", list.describe(home))),
        }
    }

    /// The share of each bucket that takes part. The driver's own comes last: once that is listed, all are.
    pub(super) fn shares(&self, whole: &Manifest) -> Vec<(Repository, Manifest)> {
        let others = self.others.iter().filter_map(|(id, repository)| Some((Some(*id), repository.as_ref().ok()?)));
        let share = |(destination, repository): (Destination, &Repository)| {
            let is_there = |node| self.of_node(node).is_ok_and(|(home, _)| home == destination);
            let mut share = whole.clone();
            share.parts.retain(|part| is_there(part.node));
            share.chunks.retain(|chunk| is_there(chunk.node));
            (repository.clone(), share)
        };
        others.chain([(None, &self.own)]).map(share).collect()
    }
}

async fn copy_to(buckets: &Buckets, id: BucketId, intent: &Intent) -> Result<(Repository, Intent), StepError> {
    let unavailable = || StepError::Unavailable(buckets.list().describe(id));
    let repository = buckets.available().get(&id).ok_or_else(unavailable)?;
    let copy =
        tokio::time::timeout(COPY_TIMEOUT, write_copy(repository, intent)).await.map_err(|_| unavailable())??;
    Ok((repository.clone(), copy))
}
