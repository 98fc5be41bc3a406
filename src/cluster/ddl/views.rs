//! Plans the statements about materialized views.

use std::collections::BTreeSet;

use trefoil_meta::cql::lexer::{Token, words};
use trefoil_meta::metadata::{ClusterState, Entry, Reason, Refusal};
use trefoil_model::{NodeId, ViewAction, ViewChange, ViewCondition};

/// The entry to propose. Dropping a view that does not exist needs none.
pub(super) fn entry(state: &ClusterState, change: &ViewChange) -> Option<Entry> {
    let is_create = matches!(change.action, ViewAction::Create { .. });
    let is_needed =
        is_create || !change.is_conditional || state.schema().view_named(&change.keyspace, change.name()).is_some();
    is_needed.then(|| Entry::View(Box::new(change.clone())))
}

/// The warning about a new view whose lookups ask more than one set of replicas.
pub(super) fn notice(state: &ClusterState, change: &ViewChange) -> Option<String> {
    let ViewAction::Create { table, view, .. } = &change.action else { return None };
    let base = state.schema().table_named(&change.keyspace, table).filter(|base| !view.is_local(base))?;
    let keyspace = state.schema().keyspace(base.keyspace)?;
    let ring = state.ring();
    let replicas = |vnode| ring.replicas_of(keyspace, vnode).nodes.iter().map(|replica| replica.node).collect();
    let sets: BTreeSet<BTreeSet<NodeId>> = ring.vnodes().map(replicas).collect();

    let notice = format!(
        "the partition key of view {}.{} lacks that of table {table}, so each lookup asks all {} sets of replicas: \
         more nodes add no throughput, and one unavailable set fails every lookup; for frequent lookups, write a \
         second table",
        change.keyspace,
        view.name,
        sets.len()
    );
    (sets.len() > 1).then_some(notice)
}

/// Fails if the filter of a view casts a value to this user-defined type. The filter is stored as text, so every read of
/// the view would fail without the type, or with other names of its fields.
pub(super) fn check_casts(state: &ClusterState, keyspace: &str, name: &str) -> Result<(), Refusal> {
    let names_type = |condition: &ViewCondition| {
        let tokens: Vec<Token<'_>> = words(&condition.test).collect();
        tokens
            .windows(3)
            .any(|it| it[0].is_any("( < , .") && it[1].name().as_deref() == Some(name) && it[2].is_any(") > ,"))
    };

    let tables =
        state.schema().keyspace_named(keyspace).into_iter().flat_map(|keyspace| state.schema().tables_in(keyspace));
    let mut views = tables.flat_map(|table| &table.options.views);
    let Some(view) = views.find(|view| view.conditions.iter().any(names_type)) else { return Ok(()) };
    let explanation = format!("the WHERE clause of view {keyspace}.{} names it; drop the view first", view.name);
    Err(Refusal::new(Reason::InUse, format!("type {keyspace}.{name}"), explanation))
}
