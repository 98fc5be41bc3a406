//! The steps that the plans of restores, undos and rewinds share.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tonic::Code;
use trefoil_backup::objects::layout;
use trefoil_backup::restore::hazards::Recovery;
use trefoil_cluster::topology::last_copies::LastCopies;
use trefoil_meta::metadata::{ClusterState, Entry, Outage, Reason, apply};
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;
use trefoil_s3::repository::{Connect, Repository, describe_clusters};
use trefoil_s3::{Limits, Location};
use uuid::Uuid;

use super::{check_size, plan_limits};
use crate::admin::access;
use crate::archive::errors::damaged_object;
use crate::auth::Call;
use crate::clock;
use crate::cluster::Cluster;
use crate::features::backup::admin::BackupAdmin;
use crate::features::events::admin::EventAdmin;
use crate::features::restore::job::outage::{down_nodes, outage};
use crate::features::restore::job::{
    Plan, PlanError, RestoreContext, failed, invalid, location, place, plan, report_refusal,
};
use crate::features::ring::admin::progress;
use crate::features::ring::job::Driver;
use crate::features::schema;
use crate::runtime::erased::spawn_blocking;

/// For this many microseconds after a removal, a plan waits for the archived logs of all live nodes. After that, the
/// logs of a quorum are enough.
const ARCHIVE_WAIT_US: i64 = 240_000_000;

/// The most plans for one request. Each avoids one more damaged log chunk.
const PLAN_ATTEMPTS_MAX: u32 = 16;

/// Runs a planner on a thread of its own, because it decodes many cluster states. A plan has no deadline, so it ends
/// when the caller disconnects and this future is dropped.
pub(crate) async fn on_own_thread<F>(planner: impl FnOnce() -> F + Send + 'static) -> Result<F::Output, v1::Error>
where
    F: Future + 'static,
    F::Output: Send + 'static,
{
    let (runtime, (_is_wanted, abandoned)) = (Handle::current(), oneshot::channel::<()>());
    let planning = spawn_blocking(move || {
        runtime.block_on(async move {
            tokio::select! {
                // A runtime that stops drops the caller first. Polling one of its timers after that would panic.
                biased;
                _ = abandoned => Err(invalid("the caller has left")),
                planned = planner() => Ok(planned),
            }
        })
    });
    planning.await.map_err(|error| v1::Error::new(Code::Internal, error.to_string(), v1::Outcome::NotApplied))?
}

/// The planning steps that all ways to bring data back share.
pub(crate) struct LoadPlanner {
    cluster: Arc<Cluster>,
    backups: Arc<BackupAdmin>,
    events: Arc<EventAdmin>,
    restores: Arc<RestoreContext>,
    driver: Arc<Driver>,
}

impl LoadPlanner {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        backups: Arc<BackupAdmin>,
        events: Arc<EventAdmin>,
        restores: Arc<RestoreContext>,
        driver: Arc<Driver>,
    ) -> LoadPlanner {
        LoadPlanner { cluster, backups, events, restores, driver }
    }

    /// Plans a restore from the bucket. It checks the caller's rights and the bucket, but not that the plan fits the
    /// current schema.
    pub(super) async fn plan_from_bucket(
        &self,
        caller: &Call,
        mut request: v1::RestoreRequest,
        command: Recovery,
    ) -> Result<Plan, v1::Error> {
        let own = self.backups.location().map(place);
        let place = request
            .place
            .clone()
            .or_else(|| own.clone())
            .ok_or_else(|| invalid("this cluster has no [backup] settings; name the bucket to restore from"))?;
        let may_search_bucket = access::check_restore(caller, &request, &place, own.as_ref())?;
        // A clone may restore its original's data, but must name that cluster.
        if request.cluster.is_empty() {
            self.check_own_history()?;
        }
        self.events.resolve_event(&mut request).await?;

        let asked = request.clone();
        let bucket = Connect::s3(plan_limits(), None).open(location(&place)).await.map_err(failed)?;
        let state = self.cluster.state();
        let connect = self.connect_for(caller);
        let source = Repository::new(bucket.clone(), Uuid::from_slice(&asked.cluster).unwrap_or(state.cluster()));

        // A plan that meets a damaged log chunk is made again from the logs of the other replicas.
        let mut suspects = self.restores.damaged_chunks().await;
        let mut attempts = 0;
        let outcome = loop {
            let buckets = (bucket.clone(), Some(connect.clone()));
            let from = place.clone();
            let request = request.clone();
            let state = state.clone();
            let faults = (down_nodes(&self.cluster.shared), suspects.clone());
            let error = match on_own_thread(move || plan(buckets, from, request, state, faults, command)).await? {
                Err(PlanError::Failed(error)) => error,
                outcome => break outcome,
            };

            report_refusal(&self.restores, place.clone(), &asked.cluster, &error).await;
            attempts += 1;
            let chunk = damaged_object(&error).filter(|key| layout::parse_chunk(key).is_some());
            let is_new = chunk.is_some_and(|key| suspects.insert(key.to_owned()));
            if !is_new || attempts == PLAN_ATTEMPTS_MAX {
                break Err(PlanError::Failed(error));
            }
        };

        let mut planned = match outcome {
            Ok(planned) => planned,
            Err(PlanError::Nothing(mut reason)) => {
                reason.extend(
                    self.events.removal_warnings(&asked, None).await.iter().map(|warning| format!("; {warning}")),
                );
                return Err(nothing_to_restore(&reason, &place, may_search_bucket).await);
            }
            Err(PlanError::Failed(mut error)) => {
                if error.status_code() == Code::NotFound {
                    let warnings = self.events.removal_warnings(&asked, None).await;
                    error.message.extend(warnings.iter().map(|warning| format!("; {warning}")));
                }
                return Err(error);
            }
        };
        if !planned.has_data() {
            return Ok(planned);
        }

        planned.reported.warnings.extend(self.events.removal_warnings(&asked, Some(&planned.source)).await);
        // A plan that needs the index has reported any error.
        planned.reported.warnings.extend(source.find_checked_index().await.ok().and_then(|found| found.warning()));
        Ok(planned)
    }

    /// Refuses a clone, whose archive has the history of its original.
    pub(super) fn check_own_history(&self) -> Result<(), v1::Error> {
        self.backups.check_own_history()
    }

    /// Returns a function that records the damage that a command's error names, so that it is repaired before the
    /// command is retried.
    pub(super) fn damage_reporter(&self) -> impl Fn(&v1::Error) + use<> {
        let archive = self.cluster.shared.archive.clone();
        move |error: &v1::Error| {
            if let Some(archive) = &archive {
                archive.report_failure(error);
            }
        }
    }

    /// Returns a connector that opens the cluster's own buckets, and other locations if the caller may restore from
    /// them.
    pub(super) fn connect_for(&self, caller: &Call) -> Connect {
        let own = self.backups.location().map(place);
        let call = caller.begin("Restore/ReadOrigin");
        let listed = self.backups.locations();
        Connect::s3(plan_limits(), None).guarded(move |location| match listed.contains(location) {
            true => Ok(()),
            false => access::check_source(&call, &place(location), own.as_ref()),
        })
    }

    /// Fails if the metadata log would refuse `entry`, which begins to load `tables` tables. Returns the state after
    /// it, and warnings about nodes that are down and about the running plan.
    pub(super) async fn try_entry(
        &self,
        state: &ClusterState,
        entry: &Entry,
        (restore, tables): (Uuid, usize),
    ) -> Result<(ClusterState, Vec<String>), v1::Error> {
        check_size(entry.encode().len(), tables)?;
        let (begun, verdict) = apply(state, state.epoch(), entry);
        if let Err(mut refusal) = verdict {
            if matches!(refusal.reason, Reason::BadCopies | Reason::UnknownRegion) {
                refusal.explanation += "; restore with --region OLD=NEW:COPIES, or create the keyspace first";
            }
            return Err(schema::admin::refused(refusal.into(), state));
        }

        // The entry pauses a running plan.
        let observations =
            if state.topology().plan().is_some() { self.driver.observe(false).await } else { Default::default() };
        let alive = Arc::clone(&self.cluster.shared.peers.alive());
        if let Some(last) = LastCopies::discarded_by(state, entry, &alive, &observations) {
            return Err(schema::admin::refused(last.refusal("restore").into(), state));
        }

        let mut warnings = self.down_nodes(&begun, restore);
        warnings.extend(progress::pause_warning(state));
        Ok((begun, warnings))
    }

    /// Fails, so that the caller retries, while the archived logs of live nodes end before the removal `what`. Such a
    /// node may hold the only copy of a write at ONE.
    pub(super) fn check_archived(&self, what: &str, at: Stamp, lagging: &[NodeId]) -> Result<(), v1::Error> {
        let alive = self.cluster.shared.peers.alive();
        let awaited: Vec<String> = lagging.iter().filter(|node| alive.contains(node)).map(NodeId::to_string).collect();
        if awaited.is_empty() || clock::wall_us().saturating_sub(at.0) > ARCHIVE_WAIT_US {
            return Ok(());
        }

        let nodes = awaited.join(", ");
        let text = format!("the archive does not reach {what} yet (waiting for {nodes}); try again in a minute");
        Err(v1::Error::new(Code::Unavailable, text, v1::Outcome::NotApplied))
    }

    /// A warning for each node that is down, given the state in which the restore has begun.
    fn down_nodes(&self, state: &ClusterState, restore: Uuid) -> Vec<String> {
        let alive = self.cluster.shared.peers.alive();
        let down: BTreeSet<NodeId> =
            state.ring().data_nodes().map(|node| node.id).filter(|id| !alive.contains(id)).collect();
        let Some(load) = state.loads().get(restore) else { return Vec::new() };
        let needed = outage(&self.cluster.shared, state, restore).needed(state, load.tables(), &down);

        let warn = |node: &NodeId| {
            let effect = match needed.contains(node) {
                true => "some vnodes have no quorum without it, so the restore waits until it is back",
                false => "the restore finishes without it, and it loads its copy when it is back",
            };
            format!("node {} is down: {effect}", node.0)
        };
        let mut warnings: Vec<String> = down.iter().map(warn).collect();

        if state.loads().is_undo(restore)
            && needed.is_empty()
            && !state.needed_for_quorum(load.tables(), &down).is_empty()
        {
            let until = "until these nodes are back or removed, the tables cannot be rewound";
            warnings.push(format!(
                "{until}, and refuse writes that old rows could override; change streams lack those rows"
            ));
        }

        // The regions for which only the operator's consent decides whether they are waited for.
        let needed_with = |outage: Outage| outage.needed(state, load.tables(), &down);
        let is_alive = |node: NodeId| alive.contains(&node);
        let by_default = needed_with(Outage::of(state, restore, &[], is_alive));
        let regions: BTreeSet<&str> =
            by_default.iter().filter_map(|node| Some(state.ring().node(*node)?.zone.region.as_str())).collect();
        let others: Vec<String> =
            state.ring().region_names().filter(|it| !regions.contains(it)).map(From::from).collect();
        if !regions.is_empty() && needed_with(Outage::of(state, restore, &others, is_alive)).is_empty() {
            let regions = Vec::from_iter(regions).join(", ");
            let others = others.join(",");
            let advice = if needed.is_empty() {
                String::new()
            } else {
                format!("; to accept that, pass --from-regions {others}")
            };
            warnings.push(format!(
                "if region {regions} is only cut off, the writes that it acknowledges until it is back may be lost{advice}"
            ));
        }
        warnings
    }
}

/// The refusal of a restore that would bring nothing back. It names the clusters in the bucket, or only those below the
/// prefix.
async fn nothing_to_restore(reason: &str, place: &v1::BackupPlace, may_search_bucket: bool) -> v1::Error {
    let (root, below) = if may_search_bucket { ("", place.prefix.as_str()) } else { (place.prefix.as_str(), "") };
    let searched = Location { prefix: root.to_owned(), ..location(place) };
    let clusters = match Connect::s3_as(Limits::default(), None, |client| Arc::new(client)).open(searched).await {
        Ok(bucket) => describe_clusters(&bucket, below).await,
        Err(error) => error.to_string(),
    };
    let text = format!("nothing to restore: {reason}; name the cluster that was backed up with --cluster; {clusters}");
    v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_plan_is_not_polled_after_its_caller_has_left() {
        // An unbiased choice would be right half of the time.
        for _ in 0..32 {
            let (caller, has_left) = std::sync::mpsc::channel::<()>();
            let (polled, was_polled) = oneshot::channel();
            let planner = move || {
                assert!(has_left.recv().is_err());
                async move { polled.send(()) }
            };

            assert!(on_own_thread(planner).now_or_never().is_none());
            drop(caller);
            assert!(was_polled.await.is_err());
        }
    }
}
