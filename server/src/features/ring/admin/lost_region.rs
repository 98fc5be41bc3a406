//! Prepares the removal of a dead region: records the loss, drops the keyspaces that exist only there, and gets
//! its last writes back from the bucket.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use futures_util::stream::{BoxStream, StreamExt};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use trefoil_backup::objects::KeyspaceReach;
use trefoil_meta::metadata::{ClusterState, Entry, HistoryChange, Loss, LossCause, RecordedEntry, Refusal, apply};
use trefoil_meta::ring::Factors;
use trefoil_model::{DropKeyspace, Keyspace, NodeId, Stamp};
use trefoil_proto::v1;
use trefoil_proto::v1::ring_goal::Change;
use trefoil_s3::repository::Repository;
use uuid::Uuid;

use super::RingAdmin;
use super::goal::{Planned, refuse};
use super::preview::Planner;
use crate::archive::errors::failed;
use crate::archive::writer::Access;
use crate::auth::Call;
use crate::clock;
use crate::coordinate::BlockingLane;
use crate::features::restore::admin::partition_rewind::refused;
use crate::features::ring::region_salvage::{Order, lost_nodes, start};

impl Planner {
    /// Plans the removal of a region with `--accept-loss`. Also returns the entries that must precede it.
    pub(super) fn plan_lost_region(
        &self,
        goal: &v1::RingGoal,
        remove: &v1::RemoveRegion,
    ) -> Result<(Vec<Entry>, Planned), Refusal> {
        let state = &*self.state;
        let name = &remove.name;
        let is_dead = !state.ring().members().any(|node| node.zone.region == *name && self.is_alive(node.id));
        if !is_dead {
            return self.plan_keeping_copies(goal);
        }

        let is_only_there = |factors: &Factors| factors.keys().eq([name]);
        let doomed: Vec<&Keyspace> = keyspaces_in(state, name)
            .filter(|it| is_only_there(&it.replication) && is_only_there(state.ring().target_replication(it)))
            .collect();
        if let Some(first) = doomed.first().filter(|_| !remove.drop_keyspaces) {
            let advice = "pass --drop-keyspaces, whose plan shows how to restore such keyspaces in another region";
            return refuse(
                format!("region {name}"),
                format!("keyspace {} would have no replica left; {advice}", first.name),
            );
        }

        let now = Stamp(clock::stamp_us());
        let keyspaces: BTreeMap<_, _> = keyspaces_in(state, name).map(|it| (it.id, it.name.clone())).collect();
        let loss = Loss { at: now, cause: LossCause::Region { name: name.clone() }, keyspaces, is_accepted: true };
        let mut entries = vec![Entry::History(HistoryChange::Lost { loss })];
        for keyspace in &doomed {
            let drop = Entry::DropKeyspace(DropKeyspace { name: keyspace.name.clone(), if_exists: true });
            entries.push(RecordedEntry::of_statement(drop, now));
        }

        let mut after = state.clone();
        for entry in &entries {
            let (next, verdict) = apply(&after, after.epoch(), entry);
            verdict?;
            after = next;
        }

        let (forward, mut planned) = Planner { state: Arc::new(after), ..self.clone() }.plan_keeping_copies(goal)?;
        planned.preview.warnings.extend(doomed.iter().map(|keyspace| self.drop_warning(keyspace, name)));

        // The operator confirms these keyspaces too.
        let id = Uuid::try_parse(&planned.preview.id).unwrap_or_default().as_u128();
        let id = doomed.iter().fold(id, |id, keyspace| id.rotate_left(32) ^ u128::from(keyspace.id.0));
        planned.preview.id = Uuid::from_u128(id).to_string();
        Ok(([entries, forward].concat(), planned))
    }

    fn drop_warning(&self, Keyspace { name, .. }: &Keyspace, region: &str) -> String {
        let other = self.state.ring().region_names().find(|other| *other != region).filter(|_| self.uploads.is_some());
        let fate = match other {
            Some(other) => {
                format!(
                    "bring it back with `trefoil restore run --keyspace {name} --salvage --region {region}={other}`, \
                     from a mirror if the region's bucket is lost"
                )
            }
            None => "this cluster has no backups to restore it from".to_owned(),
        };
        format!("keyspace {name} exists only in {region}, and is dropped with its grants and quotas; {fate}")
    }
}

/// The keyspaces that have replicas in a region.
fn keyspaces_in<'a>(state: &'a ClusterState, region: &'a str) -> impl Iterator<Item = &'a Keyspace> {
    let all = state.schema().keyspaces().map(|keyspace| &**keyspace);
    all.filter(move |keyspace| keyspace.replication.is_empty() || keyspace.replication.contains_key(region))
}

impl RingAdmin {
    /// Refuses to give up the archived writes of a lost region, unless the goal says so.
    pub(super) async fn check_salvaged(&self, planner: &Planner, goal: &v1::RingGoal) -> Result<(), Refusal> {
        let Some(Change::RemoveRegion(remove)) = &goal.change else { return Ok(()) };
        if !remove.accept_loss || remove.give_up_unsalvaged {
            return Ok(());
        }

        // This node may be a witness or a spare without [backup] settings.
        let nodes = Vec::from_iter(planner.live_members());
        let reports = self.reports.of_nodes(&nodes, &v1::StatusRequest::default()).await;
        if reports.iter().flatten().all(|report| report.archive.is_none()) {
            return Ok(());
        }

        let name = &remove.name;
        let reason = format!(
            "the bucket may have writes that never left it, which cannot be salvaged after the removal; run `trefoil \
             region remove {name} --accept-loss` of version 0.2.0 or later, or call RegionSalvage.Run on every \
             surviving node and then set give_up_unsalvaged"
        );
        refuse(format!("region {name}"), reason)
    }

    /// Starts this node's part in the salvage of a region. The work ends when the stream is dropped.
    pub(crate) async fn salvage_region(
        &self,
        caller: &Call,
        request: v1::RegionSalvageRequest,
        lane: BlockingLane,
    ) -> Result<BoxStream<'static, Result<v1::RegionSalvageProgress, Status>>, Status> {
        let state = self.cluster.state();
        let region = &request.region;
        caller.about(format_args!("region {region:.60}"));
        if state.ring().region(region).is_none() {
            return Err(refused(format!(
                "there is no region {region:.60}; only one that is in the ring can be salvaged"
            )));
        }
        let Some(archive) = &self.cluster.shared.archive else {
            return Err(refused("this node has no [backup] settings, so it cannot read the region's logs".into()));
        };

        if let Access::Refused { reason, .. } = archive.writer.access() {
            return Err(refused(format!("the archive does not have this cluster's history, because {reason}")));
        }

        // The logs in an unavailable bucket would seem to end early.
        let repository = archive.patient_repository(None).await.map_err(|error| failed(error).into_status())?;
        if let Some(bucket) = lost_nodes(&state, region).into_iter().find_map(|it| unavailable_bucket(&repository, it))
        {
            return Err(refused(format!("{bucket} is unavailable")));
        }

        // The job meets any failure of the bucket too, and reports it.
        let repository = if repository.buckets().is_some() { repository } else { archive.repository.clone() };
        let complete_through = archived_through(&repository, &state, region).await.ok().flatten();
        let order = Order { request, repository, complete_through };
        let updates = ReceiverStream::new(start(order, lane).await.map_err(v1::Error::into_status)?);
        Ok(updates.map(|update| update.map_err(v1::Error::into_status)).boxed())
    }
}

/// Names the bucket in which a node's log ends, if the repository does not read it.
fn unavailable_bucket(repository: &Repository, node: NodeId) -> Option<String> {
    let buckets = repository.buckets()?;
    let home = buckets.list().home_of(node)?.bucket;
    (!buckets.available().contains_key(&home)).then(|| buckets.list().describe(home))
}

/// The time up to which a quorum of the region has archived its logs, judged by their last chunks.
async fn archived_through(
    repository: &Repository,
    state: &ClusterState,
    region: &str,
) -> trefoil_s3::Result<Option<Stamp>> {
    let end_of = |node: NodeId| async move {
        let Some(last) = repository.last_chunk(node, 0).await? else { return Ok(None) };
        repository.head(node, last).await.map(|head| Some((node, head.reported)))
    };
    let ends: Vec<_> = lost_nodes(state, region).into_iter().map(end_of).collect();
    let closed: BTreeMap<NodeId, Stamp> = try_join_all(ends).await?.into_iter().flatten().collect();

    let reach = |keyspace: &Keyspace| KeyspaceReach::of(state, keyspace, &closed).regions.get(region).copied();
    Ok(keyspaces_in(state, region).filter_map(reach).min().flatten())
}
