//! Derives the request and the metadata entry of the restore that loads the old rows of an undo.

use std::collections::BTreeMap;

use prost::Message;
use trefoil_backup::restore::adapter::Adaptation;
use trefoil_convert::removal::removed_to_proto;
use trefoil_meta::events::removal::Removal;
use trefoil_meta::metadata::RestoreBegun;
use trefoil_model::TableId;
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::What;

use super::table_id;
use crate::features::restore::job::instant::record_in;

/// The request to restore the removed keyspace or table as it was just before its removal.
pub(super) fn restore_request(removal: &Removal, request: &v1::UndoRequest) -> v1::RestoreRequest {
    let keyspace = removal.keyspace.clone();
    let name = removal.table.clone();
    let what = match name.is_empty() {
        true => What::Keyspace(keyspace),
        false => What::Table(v1::TableRef { keyspace, name, ..v1::TableRef::default() }),
    };
    v1::RestoreRequest {
        what: Some(what),
        before_removal: Some(removed_to_proto(removal.removed)),
        bytes_per_s: request.bytes_per_s,
        from_regions: request.from_regions.clone(),
        skip_damaged: request.skip_damaged,
        ..v1::RestoreRequest::default()
    }
}

/// Restricts the plan to the tables that `begun` creates, and the live `targets` that take the place of others.
pub(super) fn retarget(begun: &mut RestoreBegun, targets: &BTreeMap<TableId, TableId>) {
    let mut loaded = targets.clone();
    loaded.extend(begun.tables.iter().map(|it| (it.table.id, it.table.id)));

    let mut record = record_in(&begun.plan);
    record.order.get_or_insert_default().tables.retain_mut(|table| {
        loaded.get(&table_id(&table.table)).inspect(|target| table.table = convert::table_id(**target)).is_some()
    });
    begun.plan = record.encode_to_vec().into();
}

/// Stores the adaptations in the plan. `adaptations` is keyed by live table.
pub(super) fn adapt(begun: &mut RestoreBegun, mut adaptations: BTreeMap<TableId, Adaptation>) {
    let mut record = record_in(&begun.plan);
    let mut by_source = BTreeMap::new();
    for table in record.order.iter().flat_map(|order| &order.tables) {
        by_source.extend(adaptations.remove(&table_id(&table.table)).map(|it| (table_id(&table.source), it)));
    }
    record.adaptations = Adaptation::encode_all(by_source);
    begun.plan = record.encode_to_vec().into();
}
