//! What comes too late for its node.

use bytes::Bytes;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Deletion, KeyspaceId, Mutation, MutationId, NodeId, PartitionKey, Stamp, TableId, Timestamp};
use trefoil_storage::received::exchange::Whereabouts::{Elsewhere, Nowhere, There};
use uuid::Uuid;

use crate::hints::late::{Remedy, remedy};

/// A deletion of that timestamp.
fn record(timestamp_s: i64) -> CheckedRecord {
    let key = PartitionKey::from_bytes(Bytes::from_static(b"p"));
    let mut mutation = Mutation::new(TableId(Uuid::nil()), key);
    mutation.deletion = Some(Deletion { timestamp: Timestamp(timestamp_s * 1_000_000), ldt_s: 1 });
    let name = MutationId { origin: NodeId(1), incarnation: 1, sequence: 1 };
    CheckedRecord::encode(RecordKind::Named(name), KeyspaceId(1), Stamp(timestamp_s * 1_000_000), &mutation)
}

#[test]
fn what_nobody_has_is_named_anew_unless_what_deleted_it_may_be_gone() {
    let at_100_s = |whereabouts, timestamp_s| {
        remedy(whereabouts, || record(timestamp_s).may_be_named_at(Stamp(100_000_000), 40)).unwrap()
    };
    for timestamp_s in [10, 90] {
        assert_eq!(at_100_s(There, timestamp_s), Remedy::Leave);
        assert_eq!(at_100_s(Elsewhere, timestamp_s), Remedy::Leave);
    }
    assert_eq!(at_100_s(Nowhere, 60), Remedy::NameAnew);
    assert_eq!(at_100_s(Nowhere, 59), Remedy::GiveUp);
}
