//! Reports the conflicts between replicas that audits have found. Only the right `repair` shows their keys.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{ClusterState, Conflict, Object, Right};
use trefoil_model::Table;
use trefoil_proto::v1;

use super::RepairAdmin;
use crate::auth::Call;

/// The alarm `replica_conflict`.
pub(crate) fn alarm(state: &ClusterState) -> Option<String> {
    let conflicts = state.repairs().conflicts().all();
    let table = state.schema().table(conflicts.first()?.table)?;
    let others = if conflicts.iter().all(|conflict| conflict.table == table.id) { "" } else { " and others" };
    let odd: BTreeSet<_> = conflicts.iter().flat_map(|conflict| &conflict.odd).collect();
    let odd: Vec<String> = odd.into_iter().map(|node| format!("node {}", node.0)).collect();

    Some(format!(
        "replicas that received the same writes hold different values in table {}.{}{others}; check the memory of {}. \
         `trefoil repair start --wait` lists the keys, and clears this alarm once they are written again",
        state.schema().keyspace(table.keyspace)?.name,
        table.name,
        odd.join(", ")
    ))
}

/// Adds the unresolved conflicts in its tables to an audit that has ended without a proof.
pub(crate) fn with_conflicts(admin: &RepairAdmin, caller: &Call, mut job: v1::RepairJob) -> v1::RepairJob {
    let scope = job.parameters.clone().unwrap_or_default();
    if job.state() != v1::RepairState::NotProven || scope.mode() != v1::RepairMode::Audit {
        return job;
    }

    let state = admin.cluster.state();
    let shows_keys = caller.may(Right::Repair, Object::Cluster);
    let message = |conflict: &Conflict| {
        let table =
            state.schema().table(conflict.table).filter(|it| scope.table.is_empty() || scope.table == it.name)?;
        let keyspace = state
            .schema()
            .keyspace(table.keyspace)
            .filter(|it| scope.keyspace.is_empty() || scope.keyspace == it.name)?;
        Some(v1::RepairConflict {
            table: format!("{}.{}", keyspace.name, table.name),
            vnode: conflict.vnode.0,
            key: key_json(table, conflict).filter(|_| shows_keys).unwrap_or_default(),
            column: conflict.column.clone(),
            odd_nodes: conflict.odd.iter().map(|node| node.0).collect(),
        })
    };
    job.conflicts = state.repairs().conflicts().all().iter().filter_map(message).collect();
    job
}

fn key_json(table: &Table, conflict: &Conflict) -> Option<String> {
    let (partition, clustering) = conflict.key.as_ref()?;
    let mut values = partition.decode(table.partition_types()).ok()?;
    if let Some(clustering) = clustering {
        values.extend(clustering.decode(&table.clustering_types()).ok()?);
    }

    let columns = table.partition_key().chain(table.clustering().map(|(column, _)| column));
    let fields = columns.zip(&values).map(|(column, value)| (column.name.as_str(), &column.ty, Some(value)));
    String::from_utf8(trefoil_cql::json::row(fields).ok()?.into()).ok()
}
