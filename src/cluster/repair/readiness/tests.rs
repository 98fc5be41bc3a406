//! When a node confirms a new change stream.

#![allow(clippy::unwrap_used, reason = "tests")]

use trefoil_meta::metadata::{Applied, BootstrapRecord, Level, Member, apply, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::{
    AlterTable, ColumnDefinition, ColumnKind, CreateKeyspace, CreateTable, InertValue, Instant, MutationId, TableId,
    TableOptions, Type, Vnode, VnodeBits,
};
use uuid::Uuid;

use super::*;

const OWN: NodeId = NodeId(1);
const SLICE: Slice = (KeyspaceId(1), Vnode(0));

fn after(state: &ClusterState, entry: &Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
    next
}

fn keep(kept_s: u32) -> Entry {
    let alter = AlterTable { keyspace: "ks".into(), name: "t".into(), ..AlterTable::default() };
    Entry::AlterTable { alter, inert: [("changes_kept_s".to_owned(), InertValue::Scalar(kept_s.to_string()))].into() }
}

/// Three nodes, and a table whose stream is pending.
fn pending() -> ClusterState {
    let member = |name: &str| Member {
        zone: Zone { region: "r".into(), name: name.into() },
        peer_address: format!("{name}:1"),
        client_address: format!("{name}:2"),
    };
    let members = vec![member("a"), member("b"), member("c")];
    let bootstrap =
        BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::new(1).unwrap(), members };

    let keyspace = CreateKeyspace { name: "ks".into(), replication: [].into(), if_not_exists: false };
    let table = CreateTable {
        keyspace: "ks".into(),
        name: "t".into(),
        columns: vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }],
        options: TableOptions::default(),
        if_not_exists: false,
    };
    let entries = [Entry::from(keyspace), Entry::CreateTable { id: TableId(Uuid::nil()), table }, keep(60)];
    entries.iter().fold(initial_state(&bootstrap, Level::NEWEST).unwrap(), |state, entry| after(&state, entry))
}

/// The sets of a node that has the first `count` writes of [`SLICE`].
fn writes(count: u64) -> impl Fn(Slice) -> ReceivedSet {
    move |slice| {
        let mut set = ReceivedSet::default();
        for sequence in (1..=count).filter(|_| slice == SLICE) {
            set.add(MutationId { origin: OWN, incarnation: 1, sequence });
        }
        set
    }
}

/// The exchange of node 1, after nodes 2 and 3 have reported so many writes.
fn reports(placement: u64, counts: [u64; 2]) -> Exchange {
    let now = Instant::default();
    let placed = |node| {
        let mut exchange = Exchange::new(node, 1, Stamp(0), 1);
        exchange.place(SLICE, placement, &[1, 2, 3].map(NodeId), now);
        exchange
    };

    let mut own = placed(OWN);
    for (node, count) in [2, 3].map(NodeId).into_iter().zip(counts) {
        let mut other = placed(node);
        other.own_changed(SLICE, &writes(count)(SLICE), now);
        let _ = own.on_report(node, other.report_for(OWN), now);
    }
    own
}

#[test]
fn a_node_confirms_once_all_others_have_its_earlier_writes() {
    let state = pending();
    assert!(Readiness::is_owed(OWN, &state));

    let mut readiness = Readiness::new(OWN, &state, Stamp(7), &writes(3));
    assert_eq!(readiness.due(&state, &reports(1, [3, 2])), None);

    let entry = readiness.due(&state, &reports(1, [4, 3])).unwrap();
    assert_eq!(entry, Entry::ChangeStreamsConfirmed { node: OWN, epoch: state.epoch(), at: Stamp(7) });

    let confirmed = after(&state, &entry);
    assert!(!Readiness::is_owed(OWN, &confirmed) && !readiness.is_current(&confirmed));
}

#[test]
fn a_loss_voids_the_reports_and_the_copy() {
    let state = pending();
    let mut readiness = Readiness::new(OWN, &state, Stamp(7), &writes(3));

    let state = after(&state, &Entry::Withdrawn { node: OWN, vnodes: [(SLICE.1, 1)].into() });
    assert!(!readiness.is_current(&state));

    readiness = Readiness::new(OWN, &state, Stamp(8), &writes(2));
    assert_eq!(readiness.due(&state, &reports(1, [3, 3])), None);
    assert!(readiness.due(&state, &reports(2, [2, 2])).is_some());
}

#[test]
fn a_copy_does_not_serve_a_later_stream() {
    let state = pending();
    let readiness = Readiness::new(OWN, &state, Stamp(7), &writes(3));

    assert!(readiness.is_current(&state));
    assert!(!readiness.is_current(&after(&after(&state, &keep(0)), &keep(60))));
}
