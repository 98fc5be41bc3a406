//! The grants that a role gets on what it creates under `auth.cassandra_rights`, and their effect on a script.

use std::collections::HashMap;
use std::sync::Arc;

use trefoil_cluster::ddl::{self, RegionMap};
use trefoil_meta::cql::{Problem, Script, Statement};
use trefoil_meta::metadata::{ClusterState, Entry, Refusal, apply};
use trefoil_model::TableId;
use uuid::Uuid;

/// The entry with the grants for `creator`, if it creates a keyspace or table.
pub(super) fn with_creator(creator: Option<&Arc<str>>, entry: Entry) -> Entry {
    let creates = matches!(entry, Entry::CreateKeyspace { .. } | Entry::CreateTable { .. });
    match creator.filter(|_| creates) {
        Some(role) => Entry::CreatedBy { role: role.to_string(), creation: Box::new(entry) },
        None => entry,
    }
}

/// The results that a dry run with the creator's grants adds to [`ddl::dry_run`].
#[derive(Default)]
pub(crate) struct CreatorRun {
    /// The first statement that fails only because of its grants.
    pub(crate) problem: Option<Problem>,
    /// The [`base_table`] that a statement has when it runs, by its position in the script.
    pub(super) base_tables: HashMap<usize, String>,
}

impl CreatorRun {
    pub(crate) fn new(role: &Arc<str>, script: &Script, state: &ClusterState, regions: &RegionMap) -> CreatorRun {
        let mut run = CreatorRun::default();
        let mut state = state.clone();
        for (at, item) in script.items.iter().enumerate() {
            run.base_tables.extend(base_table(&item.statement, &state).map(|table| (at, table.to_owned())));
            let plan = ddl::plan(&item.statement, &state, regions, TableId(Uuid::new_v4()));
            let Some(entry) = plan.ok().and_then(|plan| plan.entry) else { continue };

            match after(&state, &with_creator(Some(role), entry.clone())) {
                Ok(next) => state = next,
                Err(refusal) => {
                    let Ok(next) = after(&state, &entry) else { continue };
                    run.problem.get_or_insert_with(|| item.place.error(refusal.to_string()));
                    state = next;
                }
            }
        }
        run
    }
}

/// The table of the existing view or index that a statement names.
pub(super) fn base_table<'a>(statement: &Statement, state: &'a ClusterState) -> Option<&'a str> {
    let (keyspace, name) = statement.subject();
    match statement {
        Statement::View(_) => state.schema().view_named(keyspace, name).map(|(table, _)| table.name.as_str()),
        Statement::DropIndex(_) => state.schema().table_with_index(keyspace, name).map(|table| table.name.as_str()),
        _ => None,
    }
}

fn after(state: &ClusterState, entry: &Entry) -> Result<ClusterState, Refusal> {
    let (next, verdict) = apply(state, state.epoch(), entry);
    verdict.map(|_| next)
}
