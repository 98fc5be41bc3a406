//! Rewind operations: plan and start a rewind of tables or its undo, and list rewinds.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tonic::Code;
use trefoil_cluster::ddl::RemovalFence;
use trefoil_meta::metadata::{Entry, Object, Rewind, RewindPhase};
use trefoil_model::Stamp;
use trefoil_proto::v1;
use uuid::Uuid;

use super::instant::InstantOptions;
use super::load_plan::{LoadPlanner, on_own_thread};
use crate::admin::access;
use crate::admin::commit::{applied_everywhere, commit_everywhere};
use crate::archive::Archive;
use crate::auth::Call;
use crate::cluster::Cluster;
use crate::features::events::admin::EventAdmin;
use crate::features::restore::job::instant::require_hold;
use crate::features::restore::job::outage::{chosen_regions, is_left_out, required_regions};
use crate::features::restore::job::precheck::Precheck;
use crate::features::restore::job::rewind::{PlannedRewind, RewindGoal, RewindPlanner, UNDO_WINDOW, hold_for_undo};
use crate::features::restore::job::{RestoreContext, failed, place, report_refusal};
use crate::features::schema::admin::APPLY_TIMEOUT;
use crate::features::schema::admin::removals::gap_at;

/// The most times that one rewind is planned and checked.
const PLANS_MAX: usize = 4;

/// A rewind whose first check takes longer is planned again, because the ring and the archive may have changed.
const PLAN_AGE_MAX: Duration = Duration::from_secs(30);

const UNCHECKED: &str = "the objects were not checked: unknown damage may prevent an undo, or fail reads of the tables";

/// Plans, starts and lists rewinds of tables.
pub(crate) struct RewindAdmin {
    cluster: Arc<Cluster>,
    events: Arc<EventAdmin>,
    planner: Arc<LoadPlanner>,
    restores: Arc<RestoreContext>,
}

impl RewindAdmin {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        events: Arc<EventAdmin>,
        planner: Arc<LoadPlanner>,
        restores: Arc<RestoreContext>,
    ) -> RewindAdmin {
        RewindAdmin { cluster, events, planner, restores }
    }

    pub(crate) async fn plan(&self, caller: &Call, request: v1::RewindRequest) -> Result<v1::RewindPlan, v1::Error> {
        Ok(plan_of(self.checked_plan(caller, request).await?))
    }

    pub(crate) async fn run(&self, caller: &Call, request: v1::RewindRequest) -> Result<v1::RewindBegan, v1::Error> {
        let first = self.checked_plan(caller, request.clone()).await?;
        let precheck = Precheck::new(&self.restores, request.bytes_per_s);
        let planned = self.with_intact_objects(caller, &request, &precheck, first).await;
        if planned.is_err() {
            precheck.unpin().await;
        }

        let mut planned = planned?;
        require_hold(&self.restores, planned.rewind.id, &planned.record).await?;
        hold_for_undo(self.archive()?, &planned.rewind).await?;
        commit_everywhere(&self.cluster, entry(&planned)).await?;

        // A move may have ended since the plan. The entry pauses all others.
        if let Err(refusal) = planned.check_undo_quorums(&self.cluster.state()) {
            let cancel = Entry::RestoreGivenUp(planned.rewind.id);
            let (is_cancelled, _) = commit_everywhere(&self.cluster, cancel).await?;
            if is_cancelled {
                return Err(refusal);
            }
            planned.load.warnings.push("vnodes have just moved, so this rewind cannot be undone".to_owned());
        }
        Ok(v1::RewindBegan { rewind: bytes_of(Some(planned.rewind.id)), plan: Some(plan_of(planned)) })
    }

    pub(crate) async fn list(&self) -> v1::ListRewindsResponse {
        let state = self.cluster.state();
        // A caller that sees a rewind as complete must find it complete on every live node.
        applied_everywhere(&self.cluster, state.epoch(), APPLY_TIMEOUT).await;

        let mut rewinds = Vec::new();
        let mut fences = BTreeMap::new();
        for (rewind, phase) in state.rewinds().all() {
            let switch = self.cluster.shared.peers.removals.lock().switch_of(rewind.id).unwrap_or(state.epoch());
            let mut unconfirmed = BTreeSet::new();
            let chosen = chosen_regions(&state, rewind.id);
            for table in rewind.tables.iter().filter(|_| *phase == RewindPhase::Complete) {
                let fence = fences.entry(table.keyspace).or_insert_with(|| {
                    let mut fence = RemovalFence::default();
                    fence.cover(&state, table.keyspace);
                    fence
                });
                let gap = gap_at(&self.cluster, fence, switch).into_iter();
                unconfirmed
                    .extend(gap.filter(|node| !is_left_out(&self.cluster.shared, &chosen, *node)).map(|node| node.0));
            }
            rewinds.push(info(rewind, *phase, unconfirmed));
        }
        v1::ListRewindsResponse { rewinds }
    }

    fn archive(&self) -> Result<&Arc<Archive>, v1::Error> {
        self.restores.backups.as_ref().map(|backups| backups.archive()).ok_or_else(no_bucket)
    }

    /// Has the nodes check the objects of a plan. If they find damage, it plans again, and the new plan fails or avoids
    /// the object.
    async fn with_intact_objects(
        &self,
        caller: &Call,
        request: &v1::RewindRequest,
        precheck: &Precheck<'_>,
        mut planned: PlannedRewind,
    ) -> Result<PlannedRewind, v1::Error> {
        if request.no_check {
            planned.load.warnings.push(UNCHECKED.to_owned());
            return Ok(planned);
        }

        for attempt in 0..PLANS_MAX {
            let began = Instant::now();
            let has_damage = precheck.finds_damage(&planned.rewind, take(&mut planned.objects)).await?;
            if !has_damage && (attempt > 0 || began.elapsed() < PLAN_AGE_MAX) {
                planned.rewind.id = precheck.rewind;
                return Ok(planned);
            }
            planned = self.checked_plan(caller, request.clone()).await?;
        }

        let text = "the nodes keep finding damaged objects in the bucket; see `trefoil backup list`";
        Err(v1::Error::new(Code::DataLoss, text, v1::Outcome::NotApplied))
    }

    /// A plan that the caller may run and that the metadata log would accept.
    async fn checked_plan(&self, caller: &Call, request: v1::RewindRequest) -> Result<PlannedRewind, v1::Error> {
        let goal = RewindGoal::of(&request, &self.cluster.state())?;
        check_rights(caller, &request, &goal)?;
        let instant = InstantOptions { instant: request.instant, no_hold: request.no_hold }.check()?;

        let archive = self.archive()?;
        let location = archive.location().ok_or_else(no_bucket)?.clone();
        let target = self.events.rewind_target(&request.before_event, request.at_us).await?;

        let place = place(&location);
        let state = self.cluster.state();
        self.planner.check_own_history()?;
        let connect = self.planner.connect_for(caller);
        let repository = connect.repository(location, state.cluster()).await.map_err(failed)?.summarizing();
        let repository =
            repository.with_required_regions(required_regions(&self.cluster.shared, &request.from_regions));
        let repository = repository.with_connect(Some(connect));
        let planner = RewindPlanner { repository, place: place.clone(), state, target };
        let planned = on_own_thread(move || planner.plan(goal)).await?;

        if let Err(error) = &planned {
            report_refusal(&self.restores, place, &[], error).await;
        }
        let mut planned = planned?;
        if let Some(removal) = &planned.removal {
            self.planner.check_archived("the TRUNCATE, DROP or rewind", removal.before, &removal.lagging)?;
        }

        instant.apply(&mut planned.record, &mut planned.load);
        let loaded = (planned.rewind.id, planned.rewind.tables.len());
        let (begun, warnings) = self.planner.try_entry(&self.cluster.state(), &entry(&planned), loaded).await?;
        planned.check_undoable(&begun, archive)?;
        planned.load.warnings.extend(warnings);
        Ok(planned)
    }
}

/// A rewind needs the rights of a restore into each of its keyspaces.
fn check_rights(caller: &Call, request: &v1::RewindRequest, goal: &RewindGoal) -> Result<(), v1::Error> {
    let tables: Vec<String> =
        goal.names.iter().map(|(keyspace, name)| Object::Table(keyspace, name).to_string()).collect();
    let uuid = |bytes: &Bytes| Uuid::from_slice(bytes).unwrap_or_default();
    let contents = match request.at_us {
        _ if !request.before_event.is_empty() => format!("to before event {:.40}", request.before_event),
        Some(at) => format!("to {}", Stamp(at)),
        None if request.undo.is_empty() => format!("to backup {}", uuid(&request.backup)),
        None => format!("to undo rewind {}", uuid(&request.undo)),
    };

    caller.about(format_args!("{} {contents}", tables.join(", ")));
    for (keyspace, _) in &goal.names {
        access::check_load(caller, Object::Keyspace(keyspace))?;
    }
    Ok(())
}

fn no_bucket() -> v1::Error {
    let text = "a rewind reads this cluster's backups, but the node has no [backup] settings";
    v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied)
}

fn entry(planned: &PlannedRewind) -> Entry {
    Entry::RewindBegun { rewind: planned.rewind.clone(), plan: planned.record.clone() }
}

fn plan_of(PlannedRewind { rewind, load, .. }: PlannedRewind) -> v1::RewindPlan {
    v1::RewindPlan { load: Some(load), undoes: bytes_of(rewind.undoes), undo_backup: bytes_of(rewind.undo_backup) }
}

fn info(rewind: &Rewind, phase: RewindPhase, unconfirmed: BTreeSet<u32>) -> v1::RewindInfo {
    let state = match phase {
        RewindPhase::Loading => v1::RewindState::Loading,
        RewindPhase::Complete => v1::RewindState::Complete,
        RewindPhase::Cancelled => v1::RewindState::Cancelled,
    };
    let is_undoable = rewind.undo_backup.is_some() && phase != RewindPhase::Cancelled;
    v1::RewindInfo {
        rewind: bytes_of(Some(rewind.id)),
        state: state.into(),
        tables: rewind.names(),
        unconfirmed_nodes: unconfirmed.into_iter().collect(),
        began_us: rewind.began_at.0,
        at_us: rewind.at.0,
        undoes: bytes_of(rewind.undoes),
        undo_until_us: is_undoable.then_some(rewind.began_at.0.saturating_add(UNDO_WINDOW.as_micros() as i64)),
    }
}

fn bytes_of(id: Option<Uuid>) -> Bytes {
    id.map(|id| Bytes::copy_from_slice(id.as_bytes())).unwrap_or_default()
}
