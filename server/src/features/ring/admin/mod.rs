//! Plans, starts and aborts changes of the ring.
//!
//! No node remembers a plan that it has shown. A plan's ID is a hash of its entry, so any node can compute the plan
//! again and start it only if it is the same.
//!
//! `goal`, `region` and `lost_region` compute plans, and `preview` describes them. `progress` follows the running plan,
//! `nodes` lists the members, and `sizing` declares the size that the ring keeps by itself.

mod goal;
mod lost_region;
pub(crate) mod nodes;
mod preview;
pub(crate) mod progress;
mod region;
mod sizing;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tonic::Status;
use trefoil_cluster::topology::Goal;
use trefoil_cluster::topology::last_copies::LastCopies;
use trefoil_meta::metadata::{ClusterState, Entry, Epoch, Refusal, TopologyChange};
use trefoil_model::Stamp;
use trefoil_proto::v1;

use crate::admin::commit::latest_state;
use crate::auth::Call;
use crate::clock;
use crate::cluster::Cluster;
use crate::features::ring::job::Driver;
use crate::features::schema::admin::{PROPOSE_TIMEOUT, refused};
use crate::features::status::admin::availability::missing_voters;
use crate::features::status::admin::reports::NodeReports;

use goal::Planned;
use preview::{Planner, Uploads};

/// How long this node may take to reach an epoch that another node has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The most attempts to commit each entry that rolls vnodes forward.
const FORWARD_ATTEMPTS_MAX: u32 = 3;

/// Shows and changes the ring.
pub(crate) struct RingAdmin {
    cluster: Arc<Cluster>,
    driver: Arc<Driver>,
    reports: Arc<NodeReports>,
}

impl RingAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, driver: Arc<Driver>, reports: Arc<NodeReports>) -> RingAdmin {
        RingAdmin { cluster, driver, reports }
    }

    pub(crate) async fn plan_ring(&self, goal: v1::RingGoal) -> Result<v1::RingPlan, Status> {
        let planner = self.planner(true).await?;
        let (_, planned) = planner.plan(&goal).map_err(refusal)?;
        self.check_salvaged(&planner, &goal).await.map_err(refusal)?;
        Ok(planned.preview)
    }

    pub(crate) async fn apply_ring(
        &self,
        call: &Call,
        request: v1::ApplyRingRequest,
    ) -> Result<v1::RingStatus, Status> {
        let goal = request.goal.unwrap_or_default();
        let expected = request.plan_id;
        let planner = self.planner(true).await?;
        if !expected.is_empty() && planner.is_applied(&goal, &expected) {
            let running =
                planner.state.topology().plan().filter(|plan| goal.skip_backup && plan.id.to_string() == expected);
            return match running {
                Some(plan) => self.change(TopologyChange::SkipBackup { plan: plan.id }).await,
                None => Ok(self.ring_status().await),
            };
        }

        let (forward, Planned { mut change, preview }) = planner.plan(&goal).map_err(refusal)?;
        call.about(&preview.purpose);
        self.check_salvaged(&planner, &goal).await.map_err(refusal)?;
        if !expected.is_empty() && expected != preview.id {
            return Err(Status::failed_precondition(
                "this is not the plan that was shown, so nothing was started: the options, the ring or its live nodes \
                 have changed; review the new plan",
            ));
        }

        sign(&mut change, call);
        if let TopologyChange::Start(start) = &mut change {
            start.plan.skips_backup = goal.skip_backup;
        }

        for entry in forward {
            self.propose_with_retries(entry).await?;
        }
        self.change(change).await
    }

    pub(crate) async fn abort_ring(&self, call: &Call, id: &str) -> Result<v1::RingStatus, Status> {
        let planner = self.planner(false).await?;
        let state = latest_state(&self.cluster).await.map_err(v1::Error::into_status)?;
        let mut known =
            state.topology().plan().into_iter().chain(state.topology().ended_plan().map(|ended| &ended.plan));
        let Some(plan) = known.find(|plan| plan.id.to_string() == id) else {
            return Err(Status::not_found("no plan with this ID is running; see `trefoil ring status`"));
        };
        call.about(&plan.purpose);

        let abort = TopologyChange::Abort { plan: plan.id };
        let entry = Entry::Topology(abort.clone());
        let alive = planner.live_members();
        if let Some(last) = LastCopies::discarded_by(&state, &entry, &alive, &planner.observations) {
            return Err(refusal(last.refusal("abort")));
        }
        self.change(abort).await
    }

    /// The cost of the plan for an ALTER KEYSPACE, or why it is unsafe.
    pub(crate) async fn preview_goal(&self, goal: &Goal) -> Result<v1::RingPlan, String> {
        let planner = self.planner(true).await.map_err(|status| status.message().to_owned())?;
        Ok(planner.plan_move(goal, Default::default()).map_err(|refusal| refusal.to_string())?.preview)
    }

    /// Observes all members, and catches up with the newest of their states.
    async fn planner(&self, with_sizes: bool) -> Result<Planner, Status> {
        let observations = self.driver.observe(with_sizes).await;
        let newest = observations.values().map(|observation| observation.epoch).max().unwrap_or_default();
        let state = self.state_at(newest).await?;
        let alive = Arc::clone(&self.cluster.shared.peers.alive());

        // This check comes first, because other refusals advise steps that need a quorum.
        if let Some(text) = missing_voters(&state, &alive.iter().chain(observations.keys()).copied().collect()) {
            return Err(v1::Error::new(tonic::Code::Unavailable, text, v1::Outcome::NotApplied).into_status());
        }

        let uploads = self.cluster.shared.archive.as_ref().map(|archive| Uploads {
            bytes_per_s: archive.rates.bytes_per_s().map_or(u64::MAX, u64::from),
            is_one_zone: archive.is_one_zone(),
        });
        Ok(Planner { state, observations, alive, limits: self.driver.limits(), uploads })
    }

    async fn change(&self, change: TopologyChange) -> Result<v1::RingStatus, Status> {
        self.propose_entry(Entry::Topology(change)).await?;
        Ok(self.ring_status().await)
    }

    /// Retries an entry that depends on placement versions, so that a roll-forward rarely stops halfway.
    async fn propose_with_retries(&self, entry: Entry) -> Result<(), Status> {
        for _ in 1..FORWARD_ATTEMPTS_MAX {
            if self.propose_entry(entry.clone()).await.is_ok() {
                return Ok(());
            }
        }
        self.propose_entry(entry).await
    }

    /// Returns once this node has applied `entry`.
    async fn propose_entry(&self, entry: Entry) -> Result<(), Status> {
        let proposed = self.cluster.log.propose(entry, PROPOSE_TIMEOUT).await;
        let proposed = proposed.map_err(|error| refused(error, &self.cluster.log.state()).into_status())?;
        self.state_at(proposed.epoch).await.map(drop)
    }

    /// Waits until this node has applied `epoch`, and returns its state.
    async fn state_at(&self, epoch: Epoch) -> Result<Arc<ClusterState>, Status> {
        let mut epochs = self.cluster.log.watch();
        let reached = timeout(CATCH_UP_TIMEOUT, epochs.wait_for(|own| *own >= epoch)).await;
        if reached.is_ok_and(|reached| reached.is_ok()) {
            return Ok(self.cluster.log.state());
        }
        let node = self.cluster.node().0;
        Err(Status::unavailable(format!("node {node} has not applied the latest metadata; try again")))
    }
}

/// Records who starts a plan, and when.
pub(crate) fn sign(change: &mut TopologyChange, call: &Call) {
    if let TopologyChange::Start(start) = change {
        start.plan.started = Stamp(clock::wall_us());
        start.plan.by = call.role().map_or_else(|| "an anonymous client".to_owned(), |role| format!("role {role}"));
    }
}

fn refusal(refusal: Refusal) -> Status {
    v1::Error::new(tonic::Code::FailedPrecondition, refusal.to_string(), v1::Outcome::NotApplied).into_status()
}
