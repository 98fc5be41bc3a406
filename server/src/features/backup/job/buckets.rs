//! Keeps the list of the cluster's buckets, and moves this node's log to its region's bucket (decision 0155).
//!
//! ```text
//!   read the list ─► ask the peers for unlisted buckets ─► probe all ─► begin this node's stay ─► write all copies
//! ```
//!
//! The first list is written if a node has `backup.per_region`, or finds that another region archives elsewhere. With
//! one region and no list, a round is one GET, and nothing is written.
//!
//! **Invariant:** a node archives nothing until it knows that no other bucket has later chunks of its log. The previous
//! bucket therefore learns of a move before the new one gets a chunk.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use trefoil_meta::events::Topic;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;
use trefoil_proto::v1::backup_call::Call;
use trefoil_s3::repository::{BucketList, Buckets, Repository, Stay};
use trefoil_s3::{Class, Encryption, Location};
use uuid::Uuid;

use super::BackupContext;
use super::backoff::back_off;
use super::calls::about;
use crate::archive::{StepError, location, log};
use crate::clock;

/// The longest interval between two rounds in a cluster with several buckets.
const ROUND_MAX: Duration = Duration::from_secs(30);

/// The interval with one bucket. A node that brings another one notifies its peers.
const ROUND_SINGLE: Duration = Duration::from_secs(600);

const WHAT: &str = "updating the list of backup buckets";

/// Why a node cannot take its place in the list.
#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error(transparent)]
    Step(#[from] StepError),
    #[error("waiting for the other nodes to name their buckets")]
    AwaitsPeers,
    #[error(
        "node {node} has begun separate logs in {bucket} and in another bucket of this cluster; give its region an \
         empty backup.prefix, and set backup.per_region in the same restart"
    )]
    Forked { bucket: Location, node: u32 },
    #[error("this node's bucket is a copy of {0}; give the node that location, or an empty backup.prefix")]
    Copied(String),
    #[error("this node is in region {0}, but its settings name {1}; give it the bucket of its own region")]
    OtherRegion(String, String),
    #[error(
        "this node's log ends in {bucket}, which is unavailable; if it is lost for good, run `trefoil backup buckets \
         --forget {id}`"
    )]
    PreviousUnavailable { bucket: String, id: String },
    #[error("another copy of this node has moved its log to {0}")]
    Displaced(String),
}

impl From<trefoil_s3::Error> for JoinError {
    fn from(error: trefoil_s3::Error) -> JoinError {
        JoinError::Step(error.into())
    }
}

struct BucketScheduler {
    context: Arc<BackupContext>,
    own: Location,
    /// Whether this run has published its own settings in the list.
    has_published: bool,
    /// Whether there are other regions, of which none is known to archive here or elsewhere.
    is_undecided: bool,
}

pub(super) async fn run(context: Arc<BackupContext>) {
    let archive = context.archive.clone();
    let Some(own) = archive.location().cloned() else { return };
    let mut keeper = BucketScheduler { context, own, has_published: false, is_undecided: false };
    let mut failures = 0;
    loop {
        match keeper.round().await {
            Ok(()) if keeper.is_undecided => {
                archive.succeeded(WHAT);
                tokio::select! {
                    () = back_off(&mut failures) => {}
                    () = archive.buckets.outdated.notified() => {}
                }
            }
            Ok(()) => {
                archive.succeeded(WHAT);
                failures = 0;
                let has_several = archive.buckets.get().is_some();
                let pause = if has_several { ROUND_MAX.min(archive.settings.absent_after) } else { ROUND_SINGLE };
                tokio::select! {
                    () = sleep(pause) => {}
                    () = archive.buckets.outdated.notified() => {}
                }
            }
            Err(error) => {
                keeper.continue_own_log().await;
                // A backup does without a node whose log fails.
                archive.failed(if archive.buckets.is_placed() { WHAT } else { log::WHAT }, error.to_string());
                back_off(&mut failures).await;
            }
        }
    }
}

impl BucketScheduler {
    async fn round(&mut self) -> Result<(), JoinError> {
        let archive = &self.context.archive;
        let known = self.known_list().await?;
        let is_draft = known.is_none();
        let has_several =
            if !is_draft || archive.settings.per_region { Some(true) } else { self.has_several().await? };
        self.is_undecided = has_several.is_none();

        let mut list = match known {
            Some(list) => list,
            None if has_several == Some(true) => self.draft_list().await?,
            None => {
                archive.buckets.set_placed();
                return Ok(());
            }
        };
        self.describe_own(&mut list)?;

        // The buckets of an existing list must be probed even if a new one cannot be added.
        let mut added = self.add_buckets_of_peers(&mut list).await;
        if is_draft && added.is_err() {
            return added;
        }
        let mut buckets = self.probe(list).await;

        let home = buckets.list().home_of(self.context.own());
        if home.is_none_or(|stay| stay.bucket != buckets.list().own()) {
            // The bucket that could not be added may have the end of this node's log.
            std::mem::replace(&mut added, Ok(()))?;
            buckets = self.probe(self.begin_stay(&buckets).await?).await;
        }
        archive.buckets.set_placed();

        let failures = buckets.publish(buckets.list()).await;
        if !std::mem::replace(&mut self.has_published, true) {
            self.ask_peers(&self.context.shared.live_data_nodes()).await;
        }
        added?;
        failures.into_iter().next().map_or(Ok(()), |error| Err(error.into()))
    }

    /// The list as this node or its bucket has it.
    async fn known_list(&self) -> Result<Option<BucketList>, JoinError> {
        let archive = &self.context.archive;
        if let Some(buckets) = archive.buckets.get() {
            return Ok(Some(buckets.list().clone()));
        }
        match archive.repository.stored_list().read().await {
            // The nodes of the other buckets write it again.
            Err(error) if error.class == Class::Damaged => Ok(None),
            read => Ok(read?),
        }
    }

    /// Whether another region archives to another bucket; `None` while none is known to have archived anything.
    ///
    /// Different endpoints may lead to one bucket, so the proof is a chunk that a peer has uploaded and this bucket
    /// lacks.
    async fn has_several(&self) -> Result<Option<bool>, JoinError> {
        let state = self.context.shared.cluster.load_full();
        let region = self.region_of(self.context.own());
        let others: Vec<NodeId> =
            state.ring().data_nodes().filter(|node| node.zone.region != region).map(|node| node.id).collect();
        if others.is_empty() || self.has_log_of(&others).await? {
            return Ok(Some(false));
        }

        // A node that has just started sees no peer alive yet, so it asks them all.
        let call = about(Uuid::nil(), Call::Tell(v1::TellPart {}));
        let calls: Vec<_> = others.iter().map(|node| self.context.ask(*node, &call)).collect();
        let mut writers = Vec::new();
        for (node, answer) in others.iter().zip(join_all(calls).await) {
            // A log without a chunk reports 1.
            writers.extend(answer.is_ok_and(|part| part.log_told_us > 1).then_some(*node));
        }

        let locations = self.ask_peers(&writers).await;
        if locations.is_empty() {
            return Ok(None);
        }
        let differs = locations.iter().all(|(location, _)| *location != self.own);
        Ok(Some(differs && !self.has_log_of(&others).await?))
    }

    /// Whether this node's bucket has the log of any of `nodes`.
    async fn has_log_of(&self, nodes: &[NodeId]) -> Result<bool, JoinError> {
        for node in nodes {
            if self.context.archive.last_chunk(*node).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The first list of this node's bucket.
    async fn draft_list(&self) -> Result<BucketList, JoinError> {
        let archive = &self.context.archive;
        let stored = archive.repository.stored_list();
        let encryption = archive.settings.bucket.encryption();
        Ok(stored.read_or_draft(self.own.clone(), encryption, |node| self.region_of(node)).await?)
    }

    /// Enters this node's settings, once in each run: its peers may reach the bucket through other endpoints.
    fn describe_own(&self, list: &mut BucketList) -> Result<(), JoinError> {
        let Some(listed) = list.bucket(list.own()) else { return Ok(()) };
        if listed.location.to_string() != self.own.to_string() {
            return Err(JoinError::Copied(list.describe(list.own())));
        }

        if !self.has_published || listed.is_forgotten {
            list.set_bucket(list.own(), self.own.clone(), self.context.archive.settings.bucket.encryption());
        }
        Ok(())
    }

    /// Adds the buckets of the live nodes that the list does not know. Each then has a list too.
    async fn add_buckets_of_peers(&self, list: &mut BucketList) -> Result<(), JoinError> {
        let BackupContext { archive, shared, .. } = &*self.context;
        let is_unknown = |node: &NodeId| *node != self.context.own() && list.home_of(*node).is_none();
        let unknown: Vec<NodeId> = shared.live_data_nodes().into_iter().filter(is_unknown).collect();
        let answers = self.ask_peers(&unknown).await;

        // Nothing is stored before all buckets are known to fit together.
        let mut all = list.clone();
        let mut found = Vec::new();
        for (location, encryption) in &answers {
            if all.buckets().any(|(_, listed)| listed.location == *location) {
                continue;
            }
            let bucket = archive.buckets.connect.open_with(location.clone(), encryption.clone()).await?;
            let repository = Repository::new(bucket, archive.identity.cluster);
            let stored = repository.stored_list();
            let theirs = stored.read_or_draft(location.clone(), encryption.clone(), |it| self.region_of(it)).await?;
            if let Some(node) = all.fork_with(&theirs) {
                return Err(JoinError::Forked { bucket: location.clone(), node: node.0 });
            }
            all.merge(&theirs);
            found.push((repository, theirs.own()));
        }

        // Any node that has not answered may know the bucket in which this node's log ends.
        let members = shared.cluster.load().ring().data_nodes().filter(|node| node.id != self.context.own()).count();
        if all.homes().is_empty() && all.buckets().count() == 1 && answers.len() < members {
            return Err(JoinError::AwaitsPeers);
        }

        // The own bucket comes first, because it counts as unavailable while it has neither a list nor a log.
        if !found.is_empty() {
            all = archive.repository.stored_list().merge(&all).await?;
        }
        for (repository, id) in found {
            all.merge(&repository.stored_list().merge(&all.copy_for(id)).await?);
        }
        *list = all;
        Ok(())
    }

    /// The buckets of those of `nodes` that answer. They read the list again.
    async fn ask_peers(&self, nodes: &[NodeId]) -> Vec<(Location, Encryption)> {
        let call = v1::BackupCall { find_bucket: true, ..v1::BackupCall::default() };
        let peers = nodes.iter().filter(|node| **node != self.context.own());
        let calls: Vec<_> = peers.map(|node| self.context.call::<v1::BackupLocation>(*node, &call)).collect();

        let bucket = |answer: v1::BackupLocation| {
            let key = Some(answer.kms_key_id.as_str()).filter(|key| !key.is_empty());
            Some((location(answer.place.as_ref()?), Encryption::parse(&answer.encryption, key).ok()?))
        };
        join_all(calls).await.into_iter().flatten().filter_map(bucket).collect()
    }

    /// Finds out which buckets answer, for all jobs of this node.
    async fn probe(&self, list: BucketList) -> Arc<Buckets> {
        let archive = &self.context.archive;
        let spanning = archive.repository.clone().spanning_with(list, &archive.buckets.connect).await;
        let buckets = spanning.buckets().cloned().expect("it has just been given a list");
        archive.buckets.set(spanning);
        buckets
    }

    /// Records that this node archives to its bucket from now on. Returns the list with that.
    async fn begin_stay(&self, buckets: &Buckets) -> Result<BucketList, JoinError> {
        let BackupContext { archive, events, .. } = &*self.context;
        let node = self.context.own();
        let region = self.region_of(node);
        let mut list = buckets.list().clone();
        let own = list.own();

        let served = list.regions_of(own);
        if archive.settings.per_region && !served.is_empty() && !served.contains(region.as_str()) {
            return Err(JoinError::OtherRegion(region, list.describe(own)));
        }

        let previous = list.home_of(node).cloned();
        let source = previous.as_ref().map(|stay| self.previous_bucket(buckets, stay)).transpose()?.flatten();
        let copied = match source {
            Some(source) => source.hand_over_log(node, &archive.repository).await?,
            None => None,
        };
        let first = copied.or(previous.as_ref().map(|stay| stay.first)).unwrap_or(1);
        list.add_stay(node, own, first, Stamp(clock::wall_us()), &region);

        if let Some((source, previous)) = source.zip(previous.as_ref()) {
            source.stored_list().merge(&list.copy_for(previous.bucket)).await?;
        }
        let list = archive.repository.stored_list().merge(&list).await?;

        if previous.is_some() {
            let text = format!("node {} archives to {} from now on", node.0, list.describe(own));
            tracing::info!("{text}");
            events.record(Topic::Backup, &text, "its settings");
        }
        Ok(list)
    }

    /// The bucket of this node's last stay; `None` if it is forgotten.
    fn previous_bucket<'a>(&self, buckets: &'a Buckets, stay: &Stay) -> Result<Option<&'a Repository>, JoinError> {
        let bucket = buckets.list().describe(stay.bucket);
        if self.context.archive.buckets.is_placed() {
            return Err(JoinError::Displaced(bucket));
        }
        if buckets.unavailable().contains_key(&stay.bucket) {
            return Err(JoinError::PreviousUnavailable { bucket, id: stay.bucket.to_string() });
        }
        Ok(buckets.available().get(&stay.bucket))
    }

    /// After a failed round, lets a log go on that is in this node's bucket already, unless the list says that it has
    /// left.
    async fn continue_own_log(&self) {
        let archive = &self.context.archive;
        let node = self.context.own();
        if archive.buckets.is_placed() {
            return;
        }

        let is_home = |list: BucketList| list.home_of(node).is_none_or(|stay| stay.bucket == list.own());
        let may_continue = archive.repository.stored_list().read().await.is_ok_and(|list| list.is_none_or(is_home));
        if may_continue
            && archive.buckets.other_bucket_of(node).is_none()
            && archive.last_chunk(node).await.is_ok_and(|last| last.is_some())
        {
            archive.buckets.set_placed();
        }
    }

    fn region_of(&self, node: NodeId) -> String {
        let state = self.context.shared.cluster.load();
        state.ring().node(node).map(|node| node.zone.region.clone()).unwrap_or_default()
    }
}
