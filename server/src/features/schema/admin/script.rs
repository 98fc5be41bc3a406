//! Applies a CQL script: a dry run of all its statements, then one metadata entry for each.

use std::collections::HashSet;
use std::sync::Arc;

use tonic::Code;
use trefoil_cluster::ddl::{self, DryRun, RegionMap, RemovalFence, RingPlan};
use trefoil_meta::cql::{Item, Problem, Script, Statement};
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Object, Permission, Refusal};
use trefoil_model::{DdlStatement, TableId, ViewAction};
use trefoil_proto::v1;
use uuid::Uuid;

use super::creator::{CreatorRun, base_table, with_creator};
use super::removals::Removals;
use super::{APPLY_TIMEOUT, PROPOSE_TIMEOUT, SchemaAdmin, dated, failure};
use crate::admin::access;
use crate::admin::commit::{applied_everywhere, latest_state};
use crate::auth::{Call, Denial};
use crate::features::ring::admin::sign;
use crate::metadata_log::{ENTRY_BYTES_MAX, ProposeError};
use crate::metrics::outcome_name;
use crate::peers::epoch_to_proto;
use crate::runtime::erased::spawn_blocking;

pub(crate) const FOLLOW_PLAN: &str =
    "the new replication applies once the running plan ends; follow it with `trefoil ring status --wait`";

/// How a script is applied.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScriptOptions {
    pub(crate) is_dry_run: bool,
    /// Remove data even if a quorum of its replicas does not learn of that.
    pub(crate) accepts_loss: bool,
}

impl SchemaAdmin {
    /// Checks all statements and, unless one has a problem or this is a dry run, applies them in order.
    pub(crate) async fn apply_script(
        self: &Arc<Self>,
        call: &Call,
        script: Script,
        regions: RegionMap,
        ScriptOptions { is_dry_run, accepts_loss }: ScriptOptions,
    ) -> Result<v1::ApplySchemaResponse, v1::Error> {
        let internal = |error: String| v1::Error::new(Code::Internal, error, v1::Outcome::NotApplied);
        let creator = call.creator().cloned();
        let state = self.cluster.log.state();
        // Each statement copies the cluster state, which must not hold up a request thread.
        let tried = spawn_blocking(move || {
            let run = creator.map(|role| CreatorRun::new(&role, &script, &state, &regions));
            (run.unwrap_or_default(), script, regions)
        });
        let (as_creator, script, regions) = tried.await.map_err(|error| internal(error.to_string()))?;

        authorize_script(call, &script, &as_creator, &self.cluster.log.state())?;
        call.about(if is_dry_run { "dry run of a script" } else { "script" });
        if !is_dry_run && script.items.iter().any(|item| self.may_skip_work(&item.statement, &regions)) {
            latest_state(&self.cluster).await?;
        }

        let admin = self.clone();
        let checked = spawn_blocking(move || {
            let guard = |entry: &Entry, state: &ClusterState| admin.guard(entry, state);
            (ddl::dry_run(&script, &admin.cluster.log.state(), &regions, new_id, guard), script, regions)
        });
        let (DryRun { mut problems, changes, mut notices, .. }, script, regions) =
            checked.await.map_err(|error| internal(error.to_string()))?;
        if problems.is_empty() {
            problems.extend(as_creator.problem);
            match self.measure_ring_plan(&script, &regions, is_dry_run).await {
                Ok(notice) => notices.extend(notice),
                Err(found) => problems.push(found),
            }
        }
        if !problems.is_empty() {
            for found in &mut problems {
                access::hide_plan(call, &self.cluster.log.state(), &mut found.message);
            }
            let problems = problems.into_iter().map(problem).collect();
            return Ok(v1::ApplySchemaResponse { problems, ..v1::ApplySchemaResponse::default() });
        }

        let statements: Vec<&Statement> = script.items.iter().map(|item| &item.statement).collect();
        let removals = match is_dry_run || accepts_loss {
            true => Removals::among(&self.cluster, &statements),
            false => Removals::checked(&self.cluster, &statements, PROPOSE_TIMEOUT).await?,
        };

        let mut response = v1::ApplySchemaResponse { notices, ..v1::ApplySchemaResponse::default() };
        for (item, would_change) in script.items.iter().zip(changes) {
            let applied = if is_dry_run { Ok(would_change) } else { self.run(call, &item.statement, &regions).await };
            match applied {
                Ok(applied) => {
                    response.results.push(v1::StatementResult { statement: item.statement.title(), applied })
                }
                Err(error) => {
                    response.failure = Some(error);
                    break;
                }
            }
        }

        let state = self.cluster.log.state();
        if !is_dry_run && state.topology().plan().is_some() && script.items.iter().any(sets_replication) {
            response.notices.push(FOLLOW_PLAN.to_owned());
        }

        let epoch = state.epoch();
        response.epoch = Some(epoch_to_proto(epoch));
        if !is_dry_run && !response.results.is_empty() {
            let behind = applied_everywhere(&self.cluster, epoch, APPLY_TIMEOUT).await;
            response.nodes_behind = behind.into_iter().map(|node| node.0).collect();
            match accepts_loss || response.failure.is_some() {
                true => response.notices.extend(removals.warning(epoch)),
                false => removals.confirm(epoch).await?,
            }
        }
        Ok(response)
    }

    /// Whether planning leaves out the parts of a statement that this node's metadata shows to be done. The
    /// metadata log never sees those, so the metadata must be current.
    pub(crate) fn may_skip_work(&self, statement: &Statement, regions: &RegionMap) -> bool {
        match statement {
            Statement::AlterKeyspace { .. } => true,
            Statement::AlterTable { conditional, .. } => *conditional,
            Statement::AlterType { if_exists, conditional, .. } => *if_exists || *conditional,
            Statement::View(change) => change.is_conditional && !matches!(change.action, ViewAction::Create { .. }),
            Statement::CreateKeyspace { .. } => ddl::plan(statement, &self.cluster.log.state(), regions, new_id())
                .is_ok_and(|plan| plan.entry.is_none()),
            _ => false,
        }
    }

    /// The notices about the ring plan that a script starts, or why the plan is unsafe. A keyspace that the script
    /// itself creates has no data to measure.
    async fn measure_ring_plan(
        &self,
        script: &Script,
        regions: &RegionMap,
        is_dry_run: bool,
    ) -> Result<Vec<String>, Problem> {
        let state = self.cluster.log.state();
        let mut alters = script.items.iter().filter(|item| sets_replication(item));
        let ring_plan = |statement| ddl::plan(statement, &state, regions, new_id()).ok()?.ring_plan;
        let Some((item, plan)) = alters.find_map(|item| Some((item, ring_plan(&item.statement)?))) else {
            return Ok(Vec::new());
        };
        self.measure(item, &plan, is_dry_run).await.map_err(|message| item.place.error(message))
    }

    /// The notices about the ring plan of one statement, or why the plan is unsafe.
    pub(crate) async fn measure(&self, item: &Item, plan: &RingPlan, is_dry_run: bool) -> Result<Vec<String>, String> {
        let v1::RingPlan { vnodes, bytes, estimated_s, warnings, .. } = self.ring.preview_goal(&plan.goal).await?;
        let verb = if is_dry_run { "would move" } else { "moves" };
        let mib = bytes.div_ceil(1 << 20);
        let cost =
            format!("{} {verb} {vnodes} vnodes and about {mib} MiB, in about {estimated_s} s", item.statement.title());
        Ok([cost].into_iter().chain(warnings).collect())
    }

    /// Commits one statement if the caller still has the right, and records it in the audit log.
    async fn run(&self, call: &Call, statement: &Statement, regions: &RegionMap) -> Result<bool, v1::Error> {
        authorize(call, statement, &self.cluster.log.state())?;
        let record = call.record(Some(statement.title()));
        let (keyspace, name) = statement.subject();
        let committed = self.commit_with_ring_plan(call, statement, regions).await;
        let committed =
            committed.map_err(|error| failure(error, (keyspace.into(), name.into()), &self.cluster.log.state()));
        record.finish(outcome_name(committed.as_ref().map_or_else(v1::Error::status_code, |_| Code::Ok)));
        committed
    }

    /// Commits one statement and starts its ring plan, if it has one; returns whether either changed anything.
    pub(crate) async fn commit_with_ring_plan(
        &self,
        call: &Call,
        statement: &Statement,
        regions: &RegionMap,
    ) -> Result<bool, ProposeError> {
        let is_changed = self.commit(call, statement, regions).await?;
        Ok(self.start_ring_plan(call, statement, regions).await? || is_changed)
    }

    /// Commits one statement; returns whether it changed the schema.
    ///
    /// A plan depends on the state: ADD IF NOT EXISTS leaves out the columns that exist. If another client changed the
    /// table first, the entry is refused, this node catches up, and the statement is planned once more.
    async fn commit(&self, call: &Call, statement: &Statement, regions: &RegionMap) -> Result<bool, ProposeError> {
        let id = new_id();
        let plan = || -> Result<Option<Entry>, Refusal> {
            let state = self.cluster.log.state();
            let entry = ddl::plan(statement, &state, regions, id)?.entry;
            Ok(entry.map(|entry| with_creator(call.creator(), entry)))
        };

        let Some(first) = plan()? else { return Ok(false) };
        let mut proposed = self.cluster.log.propose(dated(first.clone()), PROPOSE_TIMEOUT).await;
        if matches!(proposed, Err(ProposeError::Refused(_))) {
            let Some(second) = plan()? else { return Ok(false) };
            if second != first {
                proposed = self.cluster.log.propose(dated(second), PROPOSE_TIMEOUT).await;
            }
        }

        let proposed = proposed?;
        // Callers wait until the other nodes have this node's metadata, so that must include a removal.
        if RemovalFence::is_needed_by(statement) && self.cluster.log.state().epoch() < proposed.epoch {
            let leader = self.cluster.log.locate_leader().await.unwrap_or(self.cluster.node());
            return Err(ProposeError::Unknown { leader, reason: "this node has not received the change".to_owned() });
        }
        Ok(proposed.applied == Applied::Changed)
    }

    /// Starts the ring plan of an ALTER KEYSPACE; returns whether the statement needs one.
    async fn start_ring_plan(
        &self,
        call: &Call,
        statement: &Statement,
        regions: &RegionMap,
    ) -> Result<bool, ProposeError> {
        let Statement::AlterKeyspace { .. } = statement else { return Ok(false) };
        let Some(plan) = ddl::plan(statement, &self.cluster.log.state(), regions, new_id())?.ring_plan else {
            return Ok(false);
        };

        let mut entry = plan.start;
        if let Entry::Topology(change) = &mut entry {
            sign(change, call);
        }
        self.cluster.log.propose(entry, PROPOSE_TIMEOUT).await.map(|_| true)
    }

    /// The limits that this node checks before it proposes an entry.
    pub(crate) fn guard(&self, entry: &Entry, state: &ClusterState) -> Result<(), String> {
        let bytes = entry.encode().len();
        if bytes > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes }.to_string());
        }
        trefoil_cql::ddl::check(entry, state).map_err(|error| error.message)?;

        let statement = match entry.clone() {
            Entry::CreateKeyspace { keyspace, .. } => DdlStatement::CreateKeyspace(keyspace),
            Entry::CreateTable { table, .. } => DdlStatement::CreateTable(table),
            Entry::AlterTable { alter, .. } => DdlStatement::AlterTable(alter),
            _ => return Ok(()),
        };
        self.cluster.shared.guardrails().check_schema(&statement, state).map_err(|invalid| invalid.to_string())
    }
}

/// Authorizes all statements, except those on which the caller gets its rights from an earlier CREATE of the script.
/// Each statement is authorized again when it runs.
fn authorize_script(call: &Call, script: &Script, run: &CreatorRun, state: &ClusterState) -> Result<(), Denial> {
    let mut created: HashSet<(&str, Option<&str>)> = HashSet::new();
    for (at, Item { statement, .. }) in script.items.iter().enumerate() {
        let (keyspace, name) = statement.subject();
        let table = statement.table().or(run.base_tables.get(&at).map(String::as_str));
        if created.contains(&(keyspace, None)) || created.contains(&(keyspace, table)) {
            continue;
        }
        authorize(call, statement, state)?;

        let new = match statement {
            _ if call.creator().is_none() => None,
            Statement::CreateKeyspace { .. } => {
                state.schema().keyspace_named(keyspace).is_none().then_some((keyspace, None))
            }
            Statement::Plain(DdlStatement::CreateTable(_)) => {
                let is_free = state.schema().table_named(keyspace, name).is_none()
                    && state.schema().view_named(keyspace, name).is_none();
                is_free.then_some((keyspace, Some(name)))
            }
            _ => None,
        };
        created.extend(new);
    }
    Ok(())
}

/// Requires a part of the schema right on the statement's table or, if it names none, on its keyspace. For a view or an
/// index, the right on its base table suffices; a denial does not name that table.
pub(crate) fn authorize(call: &Call, statement: &Statement, state: &ClusterState) -> Result<(), Denial> {
    let (keyspace, _) = statement.subject();
    let part = match statement {
        Statement::Plain(plain) => {
            return access::check_ddl(call, plain, access::object(keyspace, statement.table().unwrap_or_default()));
        }
        Statement::CreateKeyspace { .. } => Permission::Create,
        // As in Cassandra, creating or dropping an index or a view alters its table.
        _ => Permission::Alter,
    };
    let base = base_table(statement, state).filter(|table| call.has(part, Object::Table(keyspace, table)));
    call.require_part(part, access::object(keyspace, statement.table().or(base).unwrap_or_default()))
}

fn sets_replication(item: &Item) -> bool {
    matches!(item.statement, Statement::AlterKeyspace { replication: Some(_), .. })
}

pub(crate) fn new_id() -> TableId {
    TableId(Uuid::new_v4())
}

fn problem(Problem { place, message, .. }: Problem) -> v1::CqlProblem {
    v1::CqlProblem { line: place.line, column: place.column, message }
}
