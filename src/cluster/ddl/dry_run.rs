//! Runs a script on a copy of the cluster state, to find all its mistakes before anything is applied.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::cql::{Item, PROBLEMS_MAX, Problem, Script, Statement};
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Reason, Refusal, apply};
use trefoil_model::cold::ColdSort;
use trefoil_model::{CreateKeyspace, DdlStatement, TableId, Type};

use super::plan::plan;
use super::replication::RegionMap;

/// The result of a script's dry run.
#[derive(Debug, Clone)]
pub struct DryRun {
    /// The first 100 syntax errors and refused statements, by position. If there is any, nothing may be applied.
    pub problems: Vec<Problem>,
    /// For each statement, whether it would change the schema.
    pub changes: Vec<bool>,
    /// The differences from Cassandra, each listed once. A single notice names all options that have no effect.
    pub notices: Vec<String>,
    /// The state afterwards.
    pub state: ClusterState,
}

/// Tries `script` on `state`. `new_id` returns unused table IDs. `guard` may refuse an entry that is about to be
/// applied to a state, with a reason.
pub fn dry_run(
    script: &Script,
    state: &ClusterState,
    regions: &RegionMap,
    mut new_id: impl FnMut() -> TableId,
    guard: impl Fn(&Entry, &ClusterState) -> Result<(), String>,
) -> DryRun {
    let found =
        DryRun { problems: script.problems.clone(), changes: Vec::new(), notices: Vec::new(), state: state.clone() };
    let mut run = Run { found, regions, guard: &guard, failed: script.unparsed.clone(), inert: BTreeSet::new() };

    for item in &script.items {
        let (keyspace, name) = item.statement.subject();
        if !name.is_empty() {
            run.stand_in_for_keyspace(keyspace);
        }

        let tried = run.try_item(item, new_id());
        run.found.changes.push(tried == Ok(Applied::Changed));
        if let Err(refusal) = tried {
            if !run.follows_from_failure(&item.statement, refusal.reason) {
                let Refusal { subject, explanation, .. } = refusal;
                let message = if subject.is_empty() { explanation } else { format!("{subject}: {explanation}") };
                run.found.problems.push(item.place.error(message));
            }
            run.failed.insert((keyspace.to_owned(), name.to_owned()));
        }
    }

    let Run { mut found, inert, .. } = run;
    if !inert.is_empty() {
        found
            .notices
            .push(format!("these options are stored but have no effect: {}", Vec::from_iter(inert).join(", ")));
    }

    found.problems.cold_sort_by_key(|problem| problem.place);
    found.problems.truncate(PROBLEMS_MAX);
    found
}

type Guard<'a> = &'a dyn Fn(&Entry, &ClusterState) -> Result<(), String>;

struct Run<'a> {
    found: DryRun,
    regions: &'a RegionMap,
    guard: Guard<'a>,
    /// The subjects of the statements that have failed. Not empty only if there are problems.
    failed: BTreeSet<(String, String)>,
    inert: BTreeSet<String>,
}

impl Run<'_> {
    fn try_item(&mut self, item: &Item, id: TableId) -> Result<Applied, Refusal> {
        let state = &self.found.state;
        let plan = plan(&item.statement, state, self.regions, id)?;

        let mut applied = Applied::AlreadySo;
        if let Some(entry) = &plan.entry {
            (self.guard)(entry, state).map_err(|reason| Refusal::new(Reason::TooMany, "", reason))?;
            let (next, verdict) = apply(state, state.epoch(), entry);
            applied = verdict?;
            self.found.state = next;
        }
        if let Some(ring_plan) = &plan.ring_plan {
            let (next, verdict) = apply(&self.found.state, self.found.state.epoch(), &ring_plan.start);
            (applied, self.found.state) = (verdict?, next);
        }

        // The user must learn why an ALTER does nothing: a factor was lowered, a mask dropped or a CDC log skipped.
        let is_alter = matches!(item.statement, Statement::AlterKeyspace { .. } | Statement::AlterTable { .. });
        if applied == Applied::Changed || is_alter {
            self.inert.extend(plan.inert_options(item).into_iter().filter(|_| plan.entry.is_some()));
            for notice in plan.notice.iter().chain(&item.notices) {
                if !self.found.notices.contains(notice) {
                    self.found.notices.push(notice.clone());
                }
            }
        }
        Ok(applied)
    }

    /// Creates a keyspace whose own statement has failed, so that its tables can still be checked.
    fn stand_in_for_keyspace(&mut self, name: &str) {
        let state = &self.found.state;
        if state.schema().keyspace_named(name).is_none() && self.has_failed(name, "") {
            let keyspace = CreateKeyspace { name: name.to_owned(), replication: BTreeMap::new(), if_not_exists: true };
            self.found.state = apply(state, state.epoch(), &Entry::from(keyspace)).0;
        }
    }

    /// Whether a refusal may only be the consequence of a problem that is already reported.
    fn follows_from_failure(&self, statement: &Statement, reason: Reason) -> bool {
        let (keyspace, name) = statement.subject();
        let is_failed_type =
            |ty: &Type| matches!(ty, Type::User { definition, .. } if self.has_failed(keyspace, &definition.name));
        match reason {
            Reason::UnknownKeyspace => self.has_failed(keyspace, ""),
            Reason::UnknownTable | Reason::UnknownColumn => {
                self.has_failed(keyspace, name)
                    || statement.table().is_some_and(|table| self.has_failed(keyspace, table))
            }
            Reason::UnknownIndex => self.failed.iter().any(|(of, _)| of == keyspace),
            Reason::UnknownType => {
                self.has_failed(keyspace, name)
                    || types_of(statement).iter().any(|ty| ty.any(&mut |part| is_failed_type(part)))
            }
            _ => false,
        }
    }

    fn has_failed(&self, keyspace: &str, name: &str) -> bool {
        self.failed.contains(&(keyspace.to_owned(), name.to_owned()))
    }
}

/// The types of the columns or fields that a statement defines.
fn types_of(statement: &Statement) -> Vec<&Type> {
    match statement {
        Statement::Plain(DdlStatement::CreateTable(create)) => create.columns.iter().map(|column| &column.ty).collect(),
        Statement::AlterTable { alter, .. } => alter.add.iter().map(|column| &column.ty).collect(),
        Statement::Plain(DdlStatement::CreateType(create)) => {
            create.definition.fields.iter().map(|field| &field.ty).collect()
        }
        Statement::AlterType { alter, .. } => alter.add.iter().map(|field| &field.ty).collect(),
        _ => Vec::new(),
    }
}
