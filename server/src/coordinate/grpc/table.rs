//! Finds the table that a request names.

use std::sync::Arc;

use trefoil_cluster::requests::TableView;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::Table;
use trefoil_proto::convert::schema;
use trefoil_proto::v1;

use crate::peers::epoch_to_proto;

/// The table, if it exists, matches the id and version in the reference, and is open for requests.
pub(super) fn resolve(state: &Arc<ClusterState>, reference: Option<&v1::TableRef>) -> Result<TableView, v1::Error> {
    let Some(reference) = reference else {
        return Err(v1::Error::invalid(v1::InvalidDetail::new("the request names no table")));
    };
    let found = find(state, reference).and_then(|table| Some((table, state.schema().keyspace(table.keyspace)?)));
    let Some((table, keyspace)) = found else {
        let has_keyspace =
            reference.keyspace.is_empty() || state.schema().keyspace_named(&reference.keyspace).is_some();
        let reason = if has_keyspace { "there is no such table" } else { "there is no such keyspace" };
        return Err(v1::Error::not_found(v1::InvalidDetail::new(reason).table(&reference.keyspace, &reference.name)));
    };

    if !schema::fits(reference, table) {
        return Err(v1::Error::schema_mismatch(v1::SchemaMismatchDetail {
            table_id: schema::table_id(table.id),
            version: table.version,
            epoch: Some(epoch_to_proto(state.epoch())),
        }));
    }

    if let Some(restore) = state.loads().restore_of(table.id) {
        let keyspace = &keyspace.name;
        let table = &table.name;
        let text = format!("table {keyspace}.{table} is being restored; see `trefoil restore status {restore}`");
        return Err(v1::Error::new(tonic::Code::FailedPrecondition, text, v1::Outcome::NotApplied));
    }

    Ok(TableView { state: state.clone(), keyspace: keyspace.clone(), table: table.clone() })
}

/// The table with these names, or with this id if the reference has no names.
pub(super) fn find<'a>(state: &'a ClusterState, reference: &v1::TableRef) -> Option<&'a Arc<Table>> {
    match reference.keyspace.is_empty() && reference.name.is_empty() {
        true => state.schema().table(schema::table_id_to_model(&reference.id).ok().filter(|id| !id.is_internal())?),
        false => state.schema().table_named(&reference.keyspace, &reference.name),
    }
}

/// The error of a request that is invalid for this table.
pub(super) fn invalid(table: &TableView, detail: v1::InvalidDetail) -> v1::Error {
    v1::Error::invalid(detail.table(&table.keyspace.name, &table.table.name))
}
