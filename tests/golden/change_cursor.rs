//! The cursor of a change stream.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_cluster::feed::cursor::{Cursor, Progress, ResetReason, Stage, StreamId, View};
use trefoil_meta::metadata::{Epoch, Resets};
use trefoil_model::{MutationId, NodeId, Stamp, TableId, Vnode};
use trefoil_storage::received::ReceivedSet;
use trefoil_storage::received::reported_state::{IncarnationWatermarks, ReportedState};
use uuid::Uuid;

use crate::kept::golden;

fn progress(vnode: u32, stage: Stage) -> Progress {
    let mut set = ReceivedSet::default();
    for (origin, sequence) in [(1, 1), (1, 2), (1, 300), (2, 1)] {
        set.add(MutationId { origin: NodeId(origin), incarnation: 1_700, sequence });
    }
    let mut watermarks = IncarnationWatermarks::default();
    watermarks.raise(NodeId(1), 1_700);

    let mut progress = Progress {
        stage,
        resets: Resets::default(),
        through: Stamp(1_700_000_060_000_000 + i64::from(vnode)),
        settled: Stamp(1_700_000_000_000_000 - i64::from(vnode)),
        reported: ReportedState::new(set, watermarks),
    };
    progress.resets.loaded = 1;
    progress.resets.column_dropped = 2;
    progress.resets.gap = 3;
    progress
}

#[test]
fn the_cursor_of_a_change_stream() {
    let stages = [
        Stage::Following,
        Stage::Scanning { position: Bytes::from_static(b"position") },
        Stage::Due { reason: ResetReason::Start },
        Stage::Due { reason: ResetReason::Replaced },
        Stage::Due { reason: ResetReason::Loaded },
        Stage::Due { reason: ResetReason::ColumnDropped },
        Stage::Due { reason: ResetReason::Gap },
    ];
    let mut vnodes = BTreeMap::new();
    for (stage, vnode) in stages.into_iter().zip(125..) {
        vnodes.insert(Vnode(vnode), progress(vnode, stage));
    }

    let stream = StreamId {
        cluster: Uuid::from_u128(0xc1),
        region: "eu".to_owned(),
        lineage: Uuid::from_u128(0xa1),
        table: TableId(Uuid::from_u128(0xa2)),
        number: 7,
    };
    let cursor = Cursor { stream, view: View::Mutations, epoch: Epoch { generation: 1, index: 200 }, vnodes };

    let saved = golden("v4/change-cursor", &cursor.encode());
    assert_eq!(Cursor::decode(saved.clone()).expect("a cursor"), cursor);
    for at in 0..saved.len() {
        let mut flipped = saved.to_vec();
        flipped[at] ^= 1;
        assert!(Cursor::decode(Bytes::from(flipped)).is_err(), "flipped at {at}");
        assert!(Cursor::decode(saved.slice(..at)).is_err(), "cut at {at}");
    }
}
