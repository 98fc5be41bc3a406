//! Converts the ID of a table or keyspace that a TRUNCATE or DROP has removed to and from its protobuf form.

use trefoil_meta::events::removal::{ListedEvent, Removal};
use trefoil_meta::metadata::Removed;
use trefoil_model::{KeyspaceId, Stamp, TableId};
use trefoil_proto::convert::schema::table_id;
use trefoil_proto::v1;
use uuid::Uuid;

/// The protobuf form of a removed ID.
pub fn removed_to_proto(removed: Removed) -> v1::RemovedId {
    match removed {
        Removed::Table(table) => v1::RemovedId { table: table_id(table), keyspace: 0 },
        Removed::Keyspace(keyspace) => v1::RemovedId { keyspace: keyspace.0, ..v1::RemovedId::default() },
    }
}

/// The reverse of [`removed_to_proto`].
pub fn removed_from_proto(removed: &v1::RemovedId) -> Result<Removed, String> {
    match (Uuid::from_slice(&removed.table), removed.keyspace) {
        (Ok(table), 0) => Ok(Removed::Table(TableId(table))),
        (_, keyspace @ 1..) if removed.table.is_empty() => Ok(Removed::Keyspace(KeyspaceId(keyspace))),
        _ => Err("a removal needs either a table ID of 16 bytes or a keyspace ID".to_owned()),
    }
}

/// The protobuf form of the removal that an event records.
pub fn removal_to_proto(Removal { removed, keyspace, table, is_truncation, .. }: Removal) -> v1::EventRemoval {
    v1::EventRemoval { removed: Some(removed_to_proto(removed)), keyspace, table, truncation: is_truncation }
}

/// Converts an event that a node has listed from its protobuf form.
pub fn listed_event(v1::ClusterEvent { id, at_us, text, removal, .. }: v1::ClusterEvent) -> ListedEvent {
    let at = Stamp(at_us);
    let removal = removal.and_then(|v1::EventRemoval { removed, keyspace, table, truncation }| {
        let removed = removed_from_proto(&removed?).ok()?;
        Some(Removal { event: id.clone(), at, removed, keyspace, table, is_truncation: truncation })
    });
    ListedEvent { id, at, text, removal }
}
