//! The summary of consecutive log chunks.

use bytes::Bytes;
use trefoil_backup::objects::formats::log_summary::{LogSummary, SummaryKey};
use trefoil_backup::objects::{Listed, LogChunkHead, StateAt};
use trefoil_model::{KeyspaceId, MutationId, NodeId, Stamp, Vnode};
use trefoil_storage::commitlog::Position;
use trefoil_storage::received::ReceivedSets;
use uuid::Uuid;

use crate::kept::golden;

const AT: i64 = 1_700_000_000_000_000;

fn empty(number: u64) -> LogChunkHead {
    LogChunkHead {
        cluster: Uuid::from_u128(0xc1),
        node: NodeId(3),
        number,
        from: Position { segment: 2, offset: 100 * number },
        to: Position { segment: 2, offset: 100 * number + 100 },
        reported: Stamp(AT + number as i64),
        made_at: Stamp(AT + 1_000),
        records: 0,
        stamps: None,
        names: ReceivedSets::new(),
        states: Vec::new(),
    }
}

#[test]
fn an_empty_chunk_and_one_with_writes_and_metadata() {
    let mut full = LogChunkHead { records: 1, stamps: Some((Stamp(AT), Stamp(AT + 5))), ..empty(42) };
    let name = MutationId { origin: NodeId(1), incarnation: AT as u64, sequence: 7 };
    full.names.entry((KeyspaceId(2), Vnode(9))).or_default().add(name);
    full.states.push(StateAt { applied_at: Stamp(AT), state: Bytes::from_static(b"state") });

    let mut summary = LogSummary::of(&empty(41), Listed::of(b"first"));
    assert!(summary.is_continued_by(&full) && !summary.is_continued_by(&empty(43)));
    summary.push(&full, Listed::of(b"second"));
    let key = "summary/00000003/000000000000002a-0000000000000029";
    assert_eq!((summary.key().text().as_str(), SummaryKey::parse(key)), (key, Some(summary.key())));

    let object = golden("v5/log-summary", &summary.encode());
    assert_eq!(LogSummary::decode(key, &object).expect("a summary"), summary);
    for at in 0..object.len() {
        let mut flipped = object.to_vec();
        flipped[at] ^= 1;
        assert!(LogSummary::decode(key, &Bytes::from(flipped)).is_err(), "flipped at {at}");
        assert!(LogSummary::decode(key, &object.slice(..at)).is_err(), "cut at {at}");
    }
}
