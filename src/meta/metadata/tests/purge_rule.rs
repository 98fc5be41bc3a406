//! Changes of `lateness`, `timestamps` and `purge_by`.

use bytes::Bytes;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    AlterTable, CreateKeyspace, Deletion, KeyspaceId, Mutation, MutationId, NodeId, OptionChanges, PartitionKey,
    PurgeBy, Stamp, TableId, Timestamp, Timestamps, VnodeBits,
};
use uuid::Uuid;

use super::simple_table;
use super::suspension::after;
use crate::metadata::{Applied, BootstrapRecord, ClusterState, Entry, Level, Member, Reason, initial_state};
use crate::ring::Zone;

const TABLE: TableId = TableId(Uuid::from_u128(1));
const SECOND: i64 = 1_000_000;
const CLOSED: Stamp = Stamp(i64::MAX);

/// Two nodes, and a bounded table with a lateness of an hour.
fn cluster(level: Level) -> ClusterState {
    let member = |name: &str| Member {
        zone: Zone { region: "r".into(), name: name.into() },
        peer_address: format!("{name}:1"),
        client_address: format!("{name}:2"),
    };
    let (members, vnode_bits) = (vec![member("a"), member("b")], VnodeBits::new(1).unwrap());
    let mut state =
        initial_state(&BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits, members }, level).unwrap();
    let keyspace = CreateKeyspace { name: "ks".into(), replication: [].into(), if_not_exists: false };
    after(&mut state, &Entry::from(keyspace)).unwrap();
    after(&mut state, &Entry::CreateTable { id: TABLE, table: simple_table("ks", "t") }).unwrap();
    state
}

fn alter(state: &mut ClusterState, set: OptionChanges) -> Result<Applied, Reason> {
    after(state, &Entry::from(AlterTable { keyspace: "ks".into(), name: "t".into(), set, ..AlterTable::default() }))
}

fn lateness(lateness_s: u32) -> OptionChanges {
    OptionChanges { lateness_s: Some(lateness_s), ..OptionChanges::default() }
}

fn purge_by(rule: PurgeBy) -> OptionChanges {
    OptionChanges { purge_by: Some(rule), ..OptionChanges::default() }
}

fn confirmation(state: &ClusterState, node: u32, at_s: i64) -> Entry {
    Entry::PurgeRuleConfirmed { node: NodeId(node), epoch: state.epoch(), at: Stamp(at_s * SECOND) }
}

fn confirm(state: &mut ClusterState, node: u32, at_s: i64) {
    let entry = confirmation(state, node, at_s);
    assert_eq!(after(state, &entry), Ok(Applied::Changed));
}

fn backdated_below(state: &ClusterState, at_s: i64) -> Option<Timestamp> {
    state.backdated_below(state.schema().table(TABLE).unwrap(), Stamp(at_s * SECOND))
}

#[test]
fn the_options_need_level_3() {
    let any = OptionChanges { timestamps: Some(Timestamps::Any), ..OptionChanges::default() };
    for set in [lateness(60), any.clone(), purge_by(PurgeBy::DeletionTime)] {
        assert_eq!(alter(&mut cluster(Level::TWO), set.clone()), Err(Reason::Level));
        let mut state = cluster(Level::THREE);
        assert_eq!(alter(&mut state, set.clone()), Ok(Applied::Changed));
        assert_eq!(state.purge_gate(TABLE) == CLOSED, set != any, "{set:?}");
    }
}

#[test]
fn purging_resumes_once_every_node_has_confirmed_the_last_change() {
    let mut state = cluster(Level::THREE);
    alter(&mut state, lateness(600)).unwrap();
    let outdated = confirmation(&state, 2, 9_000);
    confirm(&mut state, 1, 9_000);
    alter(&mut state, lateness(60)).unwrap();
    assert_eq!(after(&mut state, &outdated), Ok(Applied::AlreadySo));
    confirm(&mut state, 2, 10_000);
    assert_eq!(state.purge_gate(TABLE), CLOSED);
    confirm(&mut state, 1, 9_990);
    assert_eq!(state.purge_gate(TABLE), Stamp(10_000 * SECOND));
    let purged_below = |at_s: i64| state.purged_below(state.schema().table(TABLE).unwrap(), Stamp(at_s * SECOND));
    assert_eq!([10_000, 10_001].map(purged_below), [None, Some(Timestamp(9_941 * SECOND))]);
}

#[test]
fn a_raised_lateness_reaches_no_further_back_than_what_may_be_purged() {
    let mut state = cluster(Level::THREE);
    alter(&mut state, lateness(7_200)).unwrap();
    assert_eq!(backdated_below(&state, 10_000), Some(Timestamp(6_400 * SECOND)));
    [1, 2].into_iter().for_each(|node| confirm(&mut state, node, 10_000));
    for (at_s, limit_s) in [(10_001, 6_400), (13_600, 6_400), (20_000, 12_800)] {
        let limit = Timestamp(limit_s * SECOND);
        assert_eq!(backdated_below(&state, at_s), Some(limit));
        assert_eq!(state.digest_bound(state.schema().table(TABLE).unwrap(), Stamp(at_s * SECOND)), limit);
    }
    // Older writes suspend purging, although the table is bounded.
    let suspension = Entry::PurgeSuspended { table: TABLE, until: Stamp(11_000 * SECOND) };
    assert_eq!(after(&mut state, &suspension), Ok(Applied::Changed));
    assert_eq!([10_000, 10_001].map(|at_s| state.allows_backdated(TABLE, Stamp(at_s * SECOND))), [false, true]);
}

#[test]
fn writes_are_backdated_while_any_node_may_purge_by_timestamp() {
    let mut state = cluster(Level::THREE);
    for (set, while_pending, afterwards) in [
        (purge_by(PurgeBy::DeletionTime), true, false),
        (lateness(60), false, false),
        (purge_by(PurgeBy::Timestamp), true, true),
    ] {
        alter(&mut state, set).unwrap();
        assert_eq!(backdated_below(&state, 10_000).is_some(), while_pending);
        [1, 2].into_iter().for_each(|node| confirm(&mut state, node, 10_000));
        assert_eq!(backdated_below(&state, 10_000).is_some(), afterwards);
    }
}

#[test]
fn a_request_that_outlasts_a_change_goes_by_the_new_rule() {
    let mut state = cluster(Level::THREE);
    let former = state.schema().table(TABLE).unwrap().clone();
    alter(&mut state, lateness(60)).unwrap();
    [1, 2].into_iter().for_each(|node| confirm(&mut state, node, 10_000));
    let (now, limit) = (Stamp(10_100 * SECOND), Some(Timestamp(10_040 * SECOND)));
    assert_eq!((state.backdated_below(&former, now), state.purged_below(&former, now)), (limit, limit));
}

#[test]
fn by_deletion_time_a_new_id_depends_on_the_age_of_the_record() {
    // For a write at 10,000 s in milli-, micro- and nanoseconds.
    let allowed = |state: &ClusterState, at_s: i64| {
        [1_000, SECOND, 1_000 * SECOND].map(|per_second| {
            let mut mutation = Mutation::new(TABLE, PartitionKey::from_bytes(Bytes::from_static(b"p")));
            mutation.deletion = Some(Deletion { timestamp: Timestamp(10_000 * per_second), ldt_s: 10_000 });
            let kind = RecordKind::Named(MutationId { origin: NodeId(1), incarnation: 1, sequence: 1 });
            let record = CheckedRecord::encode(kind, KeyspaceId(1), Stamp(10_000 * SECOND), &mutation);
            state.allows_new_id(state.schema().table(TABLE).unwrap(), &record, Stamp(at_s * SECOND)).unwrap()
        })
    };
    let mut state = cluster(Level::THREE);
    assert_eq!(allowed(&state, 13_601), [false, false, true]);
    alter(&mut state, OptionChanges { timestamps: Some(Timestamps::Any), ..purge_by(PurgeBy::DeletionTime) }).unwrap();
    assert_eq!(allowed(&state, 13_600), [false, true, true], "a node may still purge by timestamp");
    [1, 2].into_iter().for_each(|node| confirm(&mut state, node, 9_000));
    assert_eq!([13_600, 13_601].map(|at_s| allowed(&state, at_s)), [[true; 3], [false; 3]]);
    alter(&mut state, OptionChanges { timestamps: Some(Timestamps::Bounded), ..OptionChanges::default() }).unwrap();
    assert_eq!(allowed(&state, 13_600), [false, true, true]);
}
