//! The record of a revert's write.

use trefoil_model::codec::mutation::encode_mutation;
use trefoil_model::codec::{CheckedRecord, Reversal, RevertedColumns};
use trefoil_model::{Deletion, KeyspaceId, Mutation, MutationId, NodeId, PartitionKey, Stamp, TableId, Timestamp};
use uuid::Uuid;

use crate::kept::golden;

#[test]
fn a_record_names_its_window() {
    let mut mutation = Mutation::new(TableId(Uuid::from_u128(7)), PartitionKey::from_bytes("k".into()));
    mutation.deletion = Some(Deletion { timestamp: Timestamp(5), ldt_s: 1 });
    let mut encoded = Vec::new();
    encode_mutation(&mutation, &mut encoded);

    let name = MutationId { origin: NodeId(1), incarnation: 2, sequence: 3 };
    let samples = [
        ("v5/record-revert", true, false, RevertedColumns::ALL),
        ("v5/record-revert-undo", false, true, RevertedColumns::ALL),
        ("v6/record-revert-columns", false, false, RevertedColumns::of(&[4, 300]).expect("valid columns")),
    ];
    for (sample, only_deletions, is_undo, columns) in samples {
        let reversal = Reversal { since: Stamp(1 << 50), until: Stamp(1 << 51), only_deletions, is_undo, columns };
        let record =
            CheckedRecord::of_revert(name, KeyspaceId(1), Stamp(1 << 52), reversal, &encoded).expect("a record");
        let (read, _) = CheckedRecord::check(golden(sample, record.bytes())).expect("a record");
        assert_eq!(read.reversal(), Some(reversal));
    }
}
