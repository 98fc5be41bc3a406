//! Plans and starts the undo of a TRUNCATE or DROP. The nodes load it as they catch up on a restore.
//!
//! An undo that merges old rows into live tables must not override newer writes. It is therefore first announced in
//! the metadata log, which stops purging and partition rewinds in those tables. The timestamps of the old data are then
//! added to the announcement, so that the nodes refuse writes that the old rows could override. Only after earlier
//! writes have had time to commit are the live rows compared with the old ones. The announcement is renewed during all
//! these steps, and the undo begins only if it is still in force.

mod announcement;
mod handles;
pub(crate) mod open_writes;
mod restore_entry;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tonic::Code;
use trefoil_backup::restore::UndoPlan;
use trefoil_backup::restore::hazards::Recovery;
use trefoil_backup::restore::overlap::PurgeRisk;
use trefoil_cluster::requests::TableView;
use trefoil_meta::events::aftermath::Aftermath;
use trefoil_meta::events::removal::{Before, Removal};
use trefoil_meta::metadata::{
    ClusterState, Entry, Object, OldTimestamps, RecordedEntry, Refusal, RestoreBegun, Right, UndoOf,
};
use trefoil_model::{PartitionKey, PurgeBy, Stamp, TableId};
use trefoil_proto::v1;
use uuid::Uuid;

use self::restore_entry::{adapt, restore_request, retarget};
use crate::admin::commit::commit_everywhere;
use crate::auth::Call;
use crate::clock;
use crate::coordinate::BlockingLane;
use crate::features::restore::job::{Plan, invalid};
use crate::features::restore::undo_comparison::{Order, compare, purge_risks, survey};
use crate::features::schema;

use announcement::{Announcement, as_announced};
pub(crate) use handles::UndoAdmin;

/// The time for writes from before the announcement to commit, so that the comparison finds them.
const COMMITS_AWAITED: Duration = Duration::from_secs(2);

/// One call that plans or runs an undo.
pub(crate) struct Undoing<'a> {
    pub(crate) admin: &'a UndoAdmin,
    pub(crate) caller: &'a Call,
    pub(crate) request: v1::UndoRequest,
}

/// An undo that the metadata log would accept.
struct Planned {
    removal: Removal,
    plan: UndoPlan,
    /// The restore of the tables that do not exist, if others are merged.
    creating: Option<RestoreBegun>,
    /// The metadata before the removal.
    source: Box<ClusterState>,
    /// The metadata before the announcement.
    state: Arc<ClusterState>,
    /// The partitions with interrupted writes.
    open: BTreeSet<(TableId, PartitionKey)>,
    /// Why the logs could not be read.
    doubt: Option<String>,
    /// The plan as the operator sees it.
    reported: v1::UndoPlan,
}

impl Planned {
    /// A refusal whose reason depends on the logs. It mentions if they could not be read.
    fn refusal(&self, reason: String) -> v1::Error {
        precondition(match &self.doubt {
            Some(doubt) => format!("{reason}. Note that {doubt}"),
            None => reason,
        })
    }

    /// Warns if the history since the removal is incomplete. Call it after the logs have been read, because they decide
    /// whether a gap in the history matters.
    fn warn_of_unknown_history(&mut self) {
        if self.plan.lacks_history() {
            self.reported.restore.get_or_insert_default().warnings.push(format!(
                "the cluster no longer knows what has followed {}: deleted rows may return, and rewound partitions \
                 may get no old rows",
                self.removal
            ));
        }
    }
}

impl Undoing<'_> {
    pub(crate) async fn plan(&self, lane: BlockingLane) -> Result<v1::UndoPlan, v1::Error> {
        let mut planned = self.prepare().await?;

        let now = lane.now();
        self.read_logs(&mut planned, now, lane.clone()).await?;
        planned.warn_of_unknown_history();
        self.survey(&mut planned, lane.clone()).await?;
        self.compare(&mut planned, lane).await?;

        planned.reported.purged_tables = self.purged_tables(&planned, now);
        Ok(planned.reported)
    }

    pub(crate) async fn run(&self, lane: BlockingLane) -> Result<v1::UndoBegan, v1::Error> {
        let mut planned = self.prepare().await?;
        self.check_skipped(&planned.reported)?;
        self.check_purged(&mut planned, lane.now())?;

        let keeps_claims = matches!(self.request.merge(), v1::UndoMerge::Plain | v1::UndoMerge::None);
        let old_through =
            planned.reported.restore.as_ref().filter(|_| keeps_claims).map(|restore| Stamp(restore.at_us));
        let mut announcement = Announcement::publish(&self.admin.cluster, &planned.plan.begun, old_through).await?;
        self.check_recent_rewinds(&mut planned)?;
        self.complete_plan(&mut planned, &mut announcement, lane).await?;

        let id = |begun: &RestoreBegun| Bytes::copy_from_slice(begun.restore.as_bytes());
        let restore = id(&planned.plan.begun.restore);
        let creating_restore = planned.creating.as_ref().map(id).unwrap_or_default();

        let Removal { removed, keyspace, table, .. } = planned.removal;
        let undo = UndoOf { undo: planned.plan.begun.restore.restore, removed, keyspace, table };
        let recorded = |entry| RecordedEntry::of_undo(entry, undo.clone(), Stamp(clock::wall_us()));
        if let Some(creating) = planned.creating {
            commit_everywhere(&self.admin.cluster, recorded(Entry::from(creating))).await?;
        }
        announcement.begin(recorded(Entry::UndoBegun(Box::new(planned.plan.begun)))).await?;
        Ok(v1::UndoBegan { restore, plan: Some(planned.reported), creating_restore })
    }

    /// Plans everything that does not depend on the live rows.
    async fn prepare(&self) -> Result<Planned, v1::Error> {
        let Undoing { admin, caller, request } = self;
        let refused = |refusal: Refusal| schema::admin::refused(refusal.into(), &admin.cluster.state());
        v1::UndoMerge::try_from(request.merge).map_err(|_| invalid("the request has an unknown value of `merge`"))?;

        let (mut events, Before::Removal(removal)) = admin.events.find_event_or_removal(&request.event).await? else {
            let id = &request.event;
            return Err(invalid(&format!(
                "event {id} is not a TRUNCATE or DROP; see `trefoil events --topic command`"
            )));
        };
        caller.about(format_args!("event {} ({removal})", removal.event));

        let planned =
            admin.planner.plan_from_bucket(caller, restore_request(&removal, request), Recovery::Undo).await?;
        admin.planner.check_archived(&removal.to_string(), removal.at, &planned.lagging)?;
        let rest = format!("trefoil restore run --keyspace {} --before-event {}", removal.keyspace, removal.event);
        planned.check_complete(&format!("restore the rest with `{rest} --accept-incomplete`"))?;
        let Plan { begun, reported: mut restore, keyspace_options, source, .. } = planned;

        // Planning can take minutes, in which the schema may have changed.
        let state = admin.cluster.state();
        let now = Stamp(clock::stamp_us());
        restore.warnings.extend(state.schema().check_restored_types(&begun.types).map_err(refused)?);
        let until = Stamp(now.0.saturating_add(self.purge_after_us()));
        let mut plan = UndoPlan::new(begun, keyspace_options, &source, &state, until).map_err(|reason| {
            let restore = format!("trefoil restore run --table KS.TABLE --as NAME --before-event {}", removal.event);
            precondition(format!("{reason}; restore it beside the live table with `{restore}`"))
        })?;

        // Tables that were removed during the planning are missing from the first list.
        if Aftermath::of(&removal, &source, &state, &events).has_gap() {
            let mut recent = admin.events.listed_events().await;
            let known: BTreeSet<String> = events.iter().map(|event| event.id.clone()).collect();
            recent.retain(|event| !known.contains(&event.id));
            events.append(&mut recent);
        }
        let aftermath = Aftermath::of(&removal, &source, &state, &events);
        plan.find_later_removals(&removal, &aftermath, &state);
        let rewound_tables = plan.find_rewound_tables(&removal, &aftermath, &state);
        add_rights(caller, &mut plan, &removal, &source, &state);

        let mut creating = plan.take_created_tables(Uuid::new_v4());
        if let Some(creating) = &mut creating {
            retarget(creating, &BTreeMap::new());
        }
        retarget(&mut plan.begun.restore, &plan.targets);
        adapt(&mut plan.begun.restore, plan.renumbered.clone());

        let merges = &plan.begun.merges;
        let is_skipped = |it: &v1::PlannedTable| {
            state.schema().table_named(&it.keyspace, &it.name).is_some_and(|live| !merges.contains_key(&live.id))
        };
        let (skipped, loaded): (Vec<_>, Vec<_>) = std::mem::take(&mut restore.tables).into_iter().partition(is_skipped);
        restore.tables = loaded;
        restore.warnings.append(&mut plan.warnings);
        let merged = merges.keys().filter_map(|id| state.schema().table(*id));

        let reported = v1::UndoPlan {
            event: removal.event.clone(),
            statement: removal.to_string(),
            event_us: removal.at.0,
            restore: Some(restore),
            merged_tables: merged.map(|table| format!("{}.{}", removal.keyspace, table.name)).collect(),
            rights: plan.rights(),
            skipped_tables: skipped.iter().map(|table| format!("{}.{}", table.keyspace, table.name)).collect(),
            rewound_tables,
            ..v1::UndoPlan::default()
        };

        let mut planned = Planned {
            removal,
            plan,
            creating,
            source: Box::new(source),
            state,
            open: BTreeSet::new(),
            doubt: None,
            reported,
        };

        let warnings = self.try_entries(&planned).await?;
        planned.reported.restore.get_or_insert_default().warnings.extend(warnings);
        Ok(planned)
    }

    /// Fails if the metadata log would refuse the undo now, and otherwise returns warnings.
    async fn try_entries(&self, Planned { plan, creating, .. }: &Planned) -> Result<Vec<String>, v1::Error> {
        let mut state = Arc::new(as_announced(&self.admin.cluster.state(), &plan.begun));
        if let Some(creating) = creating {
            let entry = Entry::from(creating.clone());
            state =
                self.admin.planner.try_entry(&state, &entry, (creating.restore, creating.tables.len())).await?.0.into();
        }

        let begun = &plan.begun.restore;
        let entry = Entry::UndoBegun(Box::new(plan.begun.clone()));
        Ok(self
            .admin
            .planner
            .try_entry(&state, &entry, (begun.restore, begun.tables.len() + plan.targets.len()))
            .await?
            .1)
    }

    /// Plans the parts that depend on the rows, and fails if the undo cannot begin.
    async fn complete_plan(
        &self,
        planned: &mut Planned,
        announcement: &mut Announcement<'_>,
        lane: BlockingLane,
    ) -> Result<(), v1::Error> {
        // Purging has stopped only with the announcement, so it is checked again.
        let now = lane.now();
        announcement.during(self.read_logs(planned, now, lane.clone())).await?;
        self.check_purged(planned, now)?;
        planned.warn_of_unknown_history();

        let old = announcement.during(self.survey(planned, lane.clone())).await?;
        if !old.is_empty() {
            self.check_blocked(&old, lane.now())?;
            announcement.add_timestamps(old, &self.request.from_regions).await?;
            tokio::time::sleep(COMMITS_AWAITED).await;
            let undo = planned.plan.begun.restore.restore;
            planned.open = announcement.during(open_writes::wait(self.admin, undo, lane.now())).await?;
        }
        announcement.during(self.compare(planned, lane)).await?;

        self.try_entries(planned).await?;
        announcement.check()
    }

    fn compares(&self, planned: &Planned) -> bool {
        self.request.merge() != v1::UndoMerge::All && !planned.plan.begun.merges.is_empty()
    }

    fn order(&self, Planned { plan, reported, open, .. }: &Planned, lane: &BlockingLane) -> Result<Order, v1::Error> {
        let state = self.admin.cluster.state();
        let location = self.admin.backups.location().cloned();
        let tables: Vec<_> = plan.begun.merges.keys().filter_map(|id| TableView::of(&state, *id)).collect();
        let readable =
            tables.iter().filter(|it| self.caller.may(Right::Read, Object::Table(&it.keyspace.name, &it.table.name)));

        Ok(Order {
            undo: (plan.begun.restore.restore, plan.begun.restore.plan.clone()),
            request: self.request.clone(),
            event: reported.event.clone(),
            readable: readable.map(|it| it.table.id).collect(),
            tables,
            open: open.clone(),
            renumbered: plan.renumbered.clone(),
            claims_through: lane.now(),
            location: location.ok_or_else(|| invalid("this node has no [backup] settings"))?,
            connect: self.admin.planner.connect_for(self.caller),
        })
    }

    /// Examines the writes since the removal, if they decide whether the undo is safe `now`.
    async fn read_logs(&self, planned: &mut Planned, now: Stamp, lane: BlockingLane) -> Result<(), v1::Error> {
        let state = self.admin.cluster.state();
        let may_have_purged = planned.plan.needs_logs(&planned.removal, &state, now, self.purge_after_us());
        if !may_have_purged || self.request.accept_purged_deletes {
            return Ok(());
        }

        let found = purge_risks(self.order(planned, &lane)?, lane).await;
        let plan = &mut planned.plan;
        match found {
            Ok(purging) => plan.purging = purging,
            Err(error) => {
                let doubt = format!(
                    "the logs since the event cannot be read ({}), so backdated writes are assumed; a retry may help",
                    error.message
                );
                planned.reported.restore.get_or_insert_default().warnings.push(doubt.clone());
                planned.doubt = Some(doubt);
                plan.purging.extend(plan.begun.merges.keys().map(|table| (*table, PurgeRisk::WORST)));
            }
        }
        Ok(())
    }

    /// Finds the timestamps that writes must exceed during the undo, and warns if the application's writes may not
    /// exceed them.
    async fn survey(
        &self,
        planned: &mut Planned,
        lane: BlockingLane,
    ) -> Result<BTreeMap<TableId, OldTimestamps>, v1::Error> {
        if !self.compares(planned) {
            return Ok(BTreeMap::new());
        }

        let order = self.order(planned, &lane)?;
        let state = self.admin.cluster.state();
        let began = lane.now();
        let found = survey(order, lane).await.inspect_err(self.admin.planner.damage_reporter())?;

        let warnings = &mut planned.reported.restore.get_or_insert_default().warnings;
        let now = began.timestamp();
        for (id, old) in &found {
            let (Some(view), Some(newest)) = (TableView::of(&state, *id), old.others) else { continue };
            if newest > now
                || planned.state.suspensions().suspension_count(*id) > 0
                || view.table.options.purge_by != PurgeBy::Timestamp
            {
                warnings.push(format!(
                    "while the undo runs, {} refuses writes with timestamps up to {}, which old rows could override; \
                     `--merge all` accepts that loss",
                    view.name(),
                    newest.0
                ));
            }
        }

        Ok(found)
    }

    /// Compares the live rows with the old ones, and adds to the plan the rows that the undo must leave unchanged.
    async fn compare(&self, planned: &mut Planned, lane: BlockingLane) -> Result<(), v1::Error> {
        if !self.compares(planned) {
            return Ok(());
        }

        let order = self.order(planned, &lane)?;
        let report = compare(order, lane).await.inspect_err(self.admin.planner.damage_reporter())?;

        let Planned { plan, reported, .. } = planned;
        adapt(&mut plan.begun.restore, report.adaptations);
        reported.compared = true;
        reported.overlaps = report.overlaps;
        for overlap in &mut reported.overlaps {
            if !self.caller.may(Right::Read, Object::Table(&overlap.keyspace, &overlap.table)) {
                overlap.listed.clear();
            }
        }
        Ok(())
    }

    /// Fails if a whole table would refuse writes that have the current time as their timestamp.
    fn check_blocked(&self, old: &BTreeMap<TableId, OldTimestamps>, now: Stamp) -> Result<(), v1::Error> {
        let state = self.admin.cluster.state();
        let mut blocked =
            old.iter().filter(|(_, old)| old.others > Some(now.timestamp()) && !self.request.block_writes);
        let Some(view) = blocked.find_map(|(id, _)| TableView::of(&state, *id)) else { return Ok(()) };
        Err(precondition(format!(
            "old rows of {} are dated in the future, and could override any write made during the undo; pass \
             --block-writes to refuse writes with lower timestamps until it ends, or `--merge all` to accept their loss",
            view.name()
        )))
    }

    /// Checks for partitions that were rewound during the planning. From the announcement on, none can be.
    fn check_recent_rewinds(&self, planned: &mut Planned) -> Result<(), v1::Error> {
        let Planned { removal, plan, source, reported, .. } = planned;
        let state = self.admin.cluster.log.state();
        let mut recent = plan.find_rewound_tables(removal, &Aftermath::of(removal, source, &state, &[]), &state);
        recent.retain(|table| !reported.rewound_tables.contains(table));
        reported.rewound_tables.append(&mut recent);
        self.check_skipped(reported)
    }

    fn check_skipped(&self, reported: &v1::UndoPlan) -> Result<(), v1::Error> {
        if !reported.rewound_tables.is_empty() && !self.request.skip_rewound {
            return Err(precondition(format!(
                "partitions of {} were rewound since the event, and would get no old rows; pass --skip-rewound to \
                 undo the rest, and read their old rows with `trefoil backup get --before-event {}`",
                reported.rewound_tables.join(", "),
                reported.event
            )));
        }

        if reported.skipped_tables.is_empty() || self.request.skip_counters {
            return Ok(());
        }
        Err(precondition(format!(
            "old counts cannot be merged into the existing counter tables {}; pass --skip-counters to undo the rest, \
             or drop these tables first to get their old counts back",
            reported.skipped_tables.join(", ")
        )))
    }

    fn check_purged(&self, planned: &mut Planned, now: Stamp) -> Result<(), v1::Error> {
        planned.reported.purged_tables = self.purged_tables(planned, now);
        if planned.reported.purged_tables.is_empty() || self.request.accept_purged_deletes {
            return Ok(());
        }

        if let Some(later) = planned.plan.must_follow() {
            return Err(planned.refusal(format!(
                "{later} may have removed writes and deletions that followed the event, so rows that they had replaced \
                 or deleted could return; run `trefoil undo {}` first, or pass --accept-purged-deletes",
                later.event
            )));
        }

        if planned.plan.lacks_history() {
            return Err(planned.refusal(format!(
                "the cluster no longer knows which removals and rewinds have followed {}, so rows that were deleted \
                 since may return; pass --accept-purged-deletes to undo anyway, or restore a copy with `trefoil restore \
                 run --table KS.TABLE --as NAME --before-event {}`",
                planned.removal, planned.removal.event
            )));
        }

        Err(planned.refusal(format!(
            "{} may have purged tombstones since the event, so old rows that were deleted since may return; pass \
             --accept-purged-deletes to undo anyway",
            planned.reported.purged_tables.join(", ")
        )))
    }

    fn purged_tables(&self, Planned { removal, plan, .. }: &Planned, now: Stamp) -> Vec<String> {
        plan.purged_tables(removal, &self.admin.cluster.state(), now, self.purge_after_us())
    }

    fn purge_after_us(&self) -> i64 {
        i64::try_from(self.admin.cluster.shared.replication.settings.purge_after.as_micros()).unwrap_or(i64::MAX)
    }
}

/// Decodes a table ID from a plan that this node has just made.
fn table_id(bytes: &Bytes) -> TableId {
    TableId(Uuid::from_slice(bytes).unwrap_or_default())
}

/// Only an administrator may grant rights, or see those of other roles.
fn add_rights(caller: &Call, plan: &mut UndoPlan, removal: &Removal, source: &ClusterState, here: &ClusterState) {
    let orphaned = plan.add_rights(removal, source, here);
    if caller.may(Right::Admin, Object::Cluster) {
        plan.warnings.extend(orphaned.iter().map(|grant| format!("{grant} does not come back; the role was dropped")));
        return;
    }

    let count = plan.rights().len();
    if count > 0 {
        plan.warnings.push(format!(
            "the grants and quotas that the DROP removed ({count}) do not come back without the right admin; an \
             administrator's `trefoil undo {} --plan` lists them",
            removal.event
        ));
    }

    plan.begun.grants.clear();
    plan.begun.quotas.clear();
}

fn precondition(text: String) -> v1::Error {
    v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied)
}
