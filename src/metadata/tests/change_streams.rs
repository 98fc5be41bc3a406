//! The life of a change stream: identity, readiness, retention and resets. Nodes 1, 2, 3 and 5 hold the keyspace.

use super::loads::{cluster, restore, rewind, undo};
use super::suspension::after;
use super::*;
use crate::model::{InertValue, Stamp};
use crate::ring::Phase;

const TABLE: TableId = TableId(Uuid::from_u128(1));
const KEYSPACE: KeyspaceId = KeyspaceId(1);
const LOAD: Uuid = Uuid::from_u128(0xbeef);
const SECOND: i64 = 1_000_000;

fn commit(state: &mut ClusterState, entry: &Entry) {
    assert_eq!(after(state, entry), Ok(Applied::Changed), "{entry:?}");
}

fn alteration() -> AlterTable {
    AlterTable { keyspace: "ks".into(), name: "a".into(), ..AlterTable::default() }
}

fn keep(kept_s: u32) -> Entry {
    let inert = [("changes_kept_s".to_owned(), InertValue::Scalar(kept_s.to_string()))].into();
    Entry::AlterTableWith { alter: alteration(), inert }
}

fn truncation(id: u128) -> Entry {
    let table = TruncateTable { keyspace: "ks".into(), name: "a".into() };
    Entry::TruncateTable { id: TableId(Uuid::from_u128(id)), table }
}

fn live(state: &ClusterState) -> Arc<Table> {
    state.table_named("ks", "a").unwrap().clone()
}

fn stream(state: &ClusterState) -> ChangeStream {
    state.change_stream(live(state).id).unwrap().clone()
}

fn awaited(state: &ClusterState) -> Vec<u32> {
    stream(state).awaited().map(|node| node.0).collect()
}

fn confirm(state: &mut ClusterState, nodes: &[u32], at_s: i64) {
    let epoch = state.epoch();
    for node in nodes {
        commit(state, &Entry::ChangeStreamsConfirmed { node: NodeId(*node), epoch, at: Stamp(at_s * SECOND) });
    }
}

fn ready() -> ClusterState {
    let mut state = cluster(Level::FOUR);
    commit(&mut state, &keep(60));
    confirm(&mut state, &[1, 2, 3, 5], 0);
    state
}

/// Applies an entry, and returns by how much `loaded`, `column_dropped` and `gap` of vnode 0 have risen.
fn rise(state: &mut ClusterState, entry: &Entry) -> [u64; 3] {
    let old = stream(state).resets(state, Vnode(0));
    commit(state, entry);
    let new = stream(state).resets(state, Vnode(0));
    [new.loaded - old.loaded, new.column_dropped - old.column_dropped, new.gap - old.gap]
}

/// The same for an entry about the present placement of vnode 0.
fn rise_at(state: &mut ClusterState, entry: &dyn Fn(BTreeMap<Vnode, u64>) -> Entry) -> [u64; 3] {
    let entry = entry([(Vnode(0), state.ring().placement(Vnode(0)))].into());
    rise(state, &entry)
}

#[test]
fn a_stream_is_pending_until_every_holder_has_confirmed_it() {
    let mut state = cluster(Level::FOUR);
    let early = Entry::ChangeStreamsConfirmed { node: NodeId(1), epoch: state.epoch(), at: Stamp(0) };
    commit(&mut state, &keep(60));
    assert_eq!(after(&mut state, &early), Ok(Applied::AlreadySo));
    assert_eq!(awaited(&state), [1, 2, 3, 5]);

    confirm(&mut state, &[1, 2, 3], 0);
    assert!(!stream(&state).is_ready());
    confirm(&mut state, &[5], 0);
    assert!(stream(&state).is_ready());
}

#[test]
fn a_change_log_is_unknown_then_stored_then_dropped() {
    let mut state = ready();
    let log = stream(&state).log();
    assert!(!cluster(Level::FOUR).is_dropped(log) && !state.is_dropped(log));
    assert!(state.stored_tables().any(|table| table.id == log) && state.tables().all(|table| table.id != log));

    commit(&mut state, &keep(0));
    assert!(state.is_dropped(log) && state.stored_tables().all(|table| !table.id.is_change_log()));

    for number in [1, 0x1234_5678, u32::MAX] {
        let id = TableId::change_log(KEYSPACE, number);
        assert_eq!((id.change_log_number(), id.internal_keyspace()), (Some(number), Some(KEYSPACE)));
    }
}

#[test]
fn the_lineage_ends_only_with_a_drop() {
    let mut state = ready();
    let identity = |state: &ClusterState| (stream(state).lineage(), stream(state).number(), stream(state).is_ready());

    commit(&mut state, &truncation(10));
    assert_eq!(identity(&state), (TABLE.0, 2, true));

    let begun = rewind(LOAD, &live(&state));
    commit(&mut state, &begun);
    assert!(!state.change_stream(TableId(LOAD)).unwrap().is_ready());
    commit(&mut state, &Entry::Restored(LOAD));
    assert_eq!(identity(&state), (TABLE.0, 3, true));

    [keep(0), truncation(11), keep(60)].iter().for_each(|entry| commit(&mut state, entry));
    assert_eq!(identity(&state), (TABLE.0, 4, false));

    let id = Uuid::from_u128(12);
    let mut again = restore(id, &live(&state));
    again.tables[0].table.name = "a".into();
    commit(&mut state, &Entry::DropTable(DropTable { keyspace: "ks".into(), name: "a".into(), if_exists: false }));
    commit(&mut state, &undo(again, None));
    assert_eq!(identity(&state), (id, 5, false));
    commit(&mut state, &Entry::Restored(id));
    assert_eq!(identity(&state), (id, 5, true));
}

#[test]
fn a_raised_retention_revives_no_cursor_and_interrupts_none() {
    let mut state = ready();
    let kept = |state: &ClusterState| [939, 940, 4_399, 4_400].map(|s| stream(state).kept_s_since(Stamp(s * SECOND)));

    assert_eq!(rise(&mut state, &keep(600)), [0; 3]);
    assert!(stream(&state).is_ready());
    confirm(&mut state, &[1], 1_000);
    assert_eq!(kept(&state), [60; 4]);
    confirm(&mut state, &[2, 3, 5], 990);
    assert_eq!(kept(&state), [60, 600, 600, 600]);

    commit(&mut state, &keep(6_000));
    confirm(&mut state, &[1, 2, 3, 5], 5_000);
    assert_eq!(kept(&state), [60, 600, 600, 6_000]);

    commit(&mut state, &keep(100));
    assert_eq!((kept(&state), awaited(&state).len()), ([60, 100, 100, 100], 0));
}

#[test]
fn an_undo_resets_at_its_quorum_at_its_end_and_after_the_merge() {
    for is_cancelled in [false, true] {
        let mut state = ready();
        let table = live(&state);
        let notice = UndoNotice { undo: LOAD, old_through: None, old: OldTimestamps::default(), until: Stamp(30) };
        commit(&mut state, &Entry::UndoAnnounced([(TABLE, notice)].into()));
        assert_eq!(rise(&mut state, &undo(restore(LOAD, &table), Some(&*table))), [0; 3]);
        if is_cancelled {
            commit(&mut state, &Entry::RestoreGivenUp(LOAD));
        }

        let loaded = [2, 3, 4, 5, 1].map(|node| rise(&mut state, &Entry::task_restored(LOAD, NodeId(node)))[0]);
        assert_eq!(loaded, [0, 1, 0, 0, 1]);

        let until = state.suspended(TABLE).unwrap().until;
        let merged = ReplicasMerged { table: TABLE, until, at: until, vnodes: state.ring().vnodes().collect() };
        assert_eq!(rise(&mut state, &Entry::ReplicasMerged(merged)), [0, 0, 1]);
    }
}

#[test]
fn a_dropped_column_resets_and_an_added_one_does_not() {
    let mut state = ready();
    let add = vec![ColumnDefinition { name: "extra".into(), ty: Type::Int, kind: ColumnKind::Regular }];
    assert_eq!(rise(&mut state, &Entry::AlterTable(AlterTable { add, ..alteration() })), [0; 3]);

    let drop = vec!["extra".to_owned()];
    assert_eq!(rise(&mut state, &Entry::AlterTable(AlterTable { drop, ..alteration() })), [0, 1, 0]);
}

#[test]
fn each_audit_after_losses_resets_its_vnode_once() {
    let mut state = ready();
    let other = stream(&state).resets(&state, Vnode(1));

    for _ in 0..2 {
        for node in [2, 3].map(NodeId) {
            assert_eq!(rise_at(&mut state, &|vnodes| Entry::Withdrawn { node, vnodes }), [0; 3]);
        }
        assert_eq!(rise_at(&mut state, &|vnodes| Entry::Compared { keyspace: KEYSPACE, vnodes }), [0, 0, 1]);
    }
    assert_eq!(stream(&state).resets(&state, Vnode(1)), other);
}

#[test]
fn a_repair_resets_only_the_vnodes_that_it_may_have_healed() {
    let mut state = ready();
    let counts = |healed| RepairCounts { compared: 9, differing: 9, healed };

    for (job, listed, total, located, gap) in [
        (1, "ks.b", 1, None, 0),
        (2, "ks.a", 2, Some(Vnode(0)), 0),
        (3, "ks.a", 1, Some(Vnode(1)), 0),
        (4, "ks.a", 1, None, 1),
        (5, "ks.b", 2, None, 1),
        (6, "ks.b", 3, Some(Vnode(1)), 1),
    ] {
        let (scope, mode) = (RepairScope::All, RepairMode::Audit);
        let spec = RepairSpec { scope, regions: BTreeSet::new(), mode, dry_run: false, give_up_after_s: 1 };
        let start = RepairChange::Start { key: format!("{job}"), spec, scheduled: false, at: Stamp(1) };
        commit(&mut state, &Entry::Repair(start));

        if let Some(vnode) = located {
            let healed = Entry::Repair(RepairChange::Healed { job, rows: [((live(&state).id, vnode), 1)].into() });
            assert_eq!(rise(&mut state, &healed), [0, 0, u64::from(vnode == Vnode(0))], "job {job}");
        }

        let differences = vec![(listed.to_owned(), counts(1))];
        let end = RepairChange::End {
            job,
            state: RepairState::Differing,
            at: Stamp(2),
            placement_sum: state.placement_sum(),
            unproven: BTreeSet::new(),
            summary: RepairSummary { counts: counts(total), differences, ..RepairSummary::default() },
        };
        assert_eq!(rise(&mut state, &Entry::Repair(end)), [0, 0, gap], "job {job}");
    }
}

#[test]
fn a_move_resets_nothing_but_its_end_repeats_the_confirmations() {
    let mut state = cluster(Level::FOUR);
    commit(&mut state, &keep(60));
    confirm(&mut state, &[2, 3], 0);

    let mut owners = state.ring().owners().clone();
    let owner = &mut owners.values_mut().next().unwrap()[0];
    *owner = if *owner == NodeId(1) { NodeId(5) } else { NodeId(1) };
    let target = Target { owners, ..Target::default() };
    let start = PlanStart { plan: Plan::default(), target, ring_version: state.ring().version() };
    commit(&mut state, &Entry::Topology(TopologyChange::Start(Box::new(start))));

    for phase in [Phase::Learn, Phase::Joint, Phase::Done] {
        assert_eq!(awaited(&state), [1, 5]);
        assert_eq!(rise_at(&mut state, &|vnodes| Entry::Topology(TopologyChange::Advance { phase, vnodes })), [0; 3]);
    }
    assert_eq!(awaited(&state), [1, 2, 3, 5]);
}

#[test]
fn a_forced_recovery_resets_and_awaits_only_survivors() {
    let mut state = cluster(Level::FOUR);
    commit(&mut state, &keep(60));
    confirm(&mut state, &[2], 0);

    let recovery = ForcedRecovery::plan(&[Survivor { node: NodeId(2), state: state.clone() }]).unwrap();
    let gap = |state: &ClusterState| stream(state).resets(state, Vnode(0)).gap;
    assert_eq!(awaited(recovery.state()), [2]);
    assert_eq!(gap(recovery.state()) - gap(&state), 1 << 32);
}
