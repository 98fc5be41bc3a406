//! The life of a change stream: identity, readiness, retention and resets. Nodes 1, 2, 3 and 5 hold the keyspace.

use trefoil_model::{InertValue, Stamp, Table};

use super::loads::{cluster, restore, rewind, undo};
use super::suspension::after;
use super::*;
use crate::ring::Phase;

mod rereads;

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
    Entry::AlterTable { alter: alteration(), inert }
}

fn truncation(id: u128) -> Entry {
    let table = TruncateTable { keyspace: "ks".into(), name: "a".into() };
    Entry::TruncateTable { id: TableId(Uuid::from_u128(id)), table }
}

fn live(state: &ClusterState) -> Arc<Table> {
    state.schema().table_named("ks", "a").unwrap().clone()
}

fn stream(state: &ClusterState) -> ChangeStream {
    state.change_streams().get(live(state).id).unwrap().clone()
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
    ready_at(Level::FOUR)
}

fn ready_at(level: Level) -> ClusterState {
    let mut state = cluster(level);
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
    assert!(
        state.schema().stored_tables().any(|table| table.id == log)
            && state.schema().tables().all(|table| table.id != log)
    );

    commit(&mut state, &keep(0));
    assert!(state.is_dropped(log) && state.schema().stored_tables().all(|table| !table.id.is_change_log()));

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
    assert!(!state.change_streams().get(TableId(LOAD)).unwrap().is_ready());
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

        let until = state.suspensions().suspended(TABLE).unwrap().until;
        let merged = ReplicasMerged { table: TABLE, until, at: until, vnodes: state.ring().vnodes().collect() };
        assert_eq!(rise(&mut state, &Entry::ReplicasMerged(merged)), [0, 0, 1]);
    }
}

#[test]
fn a_dropped_column_resets_and_an_added_one_does_not() {
    let mut state = ready();
    let add = vec![ColumnDefinition { name: "extra".into(), ty: Type::Int, kind: ColumnKind::Regular }];
    assert_eq!(rise(&mut state, &Entry::from(AlterTable { add, ..alteration() })), [0; 3]);

    let drop = vec!["extra".to_owned()];
    assert_eq!(rise(&mut state, &Entry::from(AlterTable { drop, ..alteration() })), [0, 1, 0]);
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
fn a_loss_without_an_audit_resets_only_its_vnodes() {
    let mut state = ready();
    let lost = |vnode| Entry::Repair(RepairChange::Lost { vnodes: [Vnode(vnode)].into() });

    for (vnode, gap) in [(0, 1), (1, 0), (0, 1)] {
        assert_eq!(rise(&mut state, &lost(vnode)), [0, 0, gap]);
    }
    assert_eq!(after(&mut state, &lost(u32::MAX)), Ok(Applied::AlreadySo));
}

fn healing(node: u32, vnode: u32, ended: Option<Epoch>) -> Entry {
    Entry::Repair(RepairChange::Healing { node: NodeId(node), vnodes: [(TABLE, Vnode(vnode))].into(), ended })
}

#[test]
fn healing_resets_its_vnode_when_each_replica_ends_even_after_the_job() {
    let mut state = ready();
    let (scope, mode) = (RepairScope::All, RepairMode::Audit);
    let spec = RepairSpec { scope, regions: BTreeSet::new(), mode, dry_run: false, give_up_after_s: 1 };
    let start = RepairChange::Start { key: "job".into(), spec, starter: RepairStarter::Operator, at: Stamp(1) };
    let cancel = RepairChange::End {
        job: 1,
        state: RepairState::Cancelled,
        at: Stamp(2),
        placement_sum: state.placement_sum(),
        unproven: BTreeSet::new(),
        summary: RepairSummary::default(),
        coverage: None,
        extent: None,
    };
    for entry in
        [Entry::Repair(start), healing(2, 0, None), healing(2, 1, None), Entry::Repair(cancel), healing(3, 0, None)]
    {
        assert_eq!(rise(&mut state, &entry), [0; 3]);
    }
    assert_eq!(stream(&state).healing_on(NodeId(2)).collect::<Vec<_>>(), [Vnode(0), Vnode(1)]);

    let ended = Some(state.epoch());
    for (node, vnode, gap) in [(2, 1, 0), (2, 0, 1), (3, 0, 1)] {
        assert_eq!(rise(&mut state, &healing(node, vnode, ended)), [0, 0, gap]);
        assert_eq!(after(&mut state, &healing(node, vnode, ended)), Ok(Applied::AlreadySo));
    }
}

#[test]
fn a_delayed_end_of_healing_leaves_a_later_mark() {
    let mut state = ready();
    commit(&mut state, &healing(2, 0, None));
    let delayed = healing(2, 0, Some(state.epoch()));

    commit(&mut state, &healing(2, 0, None));
    assert_eq!(after(&mut state, &delayed), Ok(Applied::AlreadySo));
    assert_eq!(stream(&state).healing_on(NodeId(2)).count(), 1);
}

#[test]
fn the_removal_of_a_healing_replica_resets_its_vnode() {
    let mut state = ready();
    commit(&mut state, &healing(5, 0, None));

    let removal = Entry::Topology(TopologyChange::Remove { node: NodeId(5), spare: None });
    assert_eq!(rise(&mut state, &removal), [0, 0, 1]);
    assert_eq!(stream(&state).healing_on(NodeId(5)).count(), 0);
}

/// A plan with the ID `LOAD` has moved all vnodes into a new region.
fn with_new_region(is_seeded: bool, has_keyspace: bool) -> ClusterState {
    let mut state = ready();
    let zone = Zone { region: "asia".into(), name: "a".into() };
    let node = state.add_node(zone.clone(), "10.0.0.6:9441".into(), "10.0.0.6:9440".into());

    let mut target = Target { owners: state.ring().owners().clone(), ..Target::default() };
    target.owners.insert(zone, state.ring().vnodes().map(|_| node).collect());
    if has_keyspace {
        target.replication.insert(KEYSPACE, [("eu".to_owned(), 3), ("asia".to_owned(), 1)].into());
    }
    let seeded = is_seeded.then(|| "asia".to_owned()).into_iter().collect();
    let plan = Plan { id: LOAD, seeded, ..Plan::default() };
    let start = PlanStart { plan, target, ring_version: state.ring().version() };
    commit(&mut state, &Entry::Topology(TopologyChange::Start(Box::new(start))));

    for phase in [Phase::Learn, Phase::Joint, Phase::Done] {
        let vnodes = state.ring().vnodes().map(|vnode| (vnode, state.ring().placement(vnode))).collect();
        assert_eq!(rise(&mut state, &Entry::Topology(TopologyChange::Advance { phase, vnodes })), [0; 3]);
    }
    state
}

#[test]
fn seeding_a_region_resets_its_keyspaces_when_the_plan_ends_or_is_reversed() {
    for (is_seeded, has_keyspace, gap) in [(true, true, 1), (true, false, 0), (false, true, 0)] {
        for end in [TopologyChange::Finish { plan: LOAD }, TopologyChange::Abort { plan: LOAD }].map(Entry::Topology) {
            let mut state = with_new_region(is_seeded, has_keyspace);
            assert_eq!(rise(&mut state, &end), [0, 0, gap], "{end:?}, {is_seeded}, {has_keyspace}");
        }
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
