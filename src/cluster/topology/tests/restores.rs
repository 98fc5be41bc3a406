//! Restores that begin while a plan runs.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{
    Applied, ClusterState, Entry, Level, RestoreBegun, RestoredTable, Rewind, RewoundTable, TopologyChange, UndoBegun,
    UndoNotice,
};
use trefoil_meta::ring::{NodeState, Phase};
use trefoil_model::{Column, ColumnId, ColumnKind, KeyspaceId, NodeId, Stamp, Table, TableId, TableOptions, Type};
use uuid::Uuid;

use super::{World, adding, factors, ids};
use crate::topology::Goal;

const RESTORE: Uuid = Uuid::from_u128(9);

fn begun() -> Entry {
    let table = Table {
        id: TableId(Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_0001)),
        keyspace: KeyspaceId(0),
        name: "t".into(),
        version: 1,
        columns: vec![Column { id: ColumnId(1), name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }],
        options: TableOptions::default(),
    };
    let tables = vec![RestoredTable { keyspace: "all".into(), table, next_column: 2 }];
    let (keyspaces, types) = (Vec::new(), Vec::new());
    Entry::from(RestoreBegun { restore: RESTORE, plan: Default::default(), keyspaces, types, tables })
}

fn world() -> World {
    World::new(&["a", "b", "c"], &["a", "d"])
}

fn holders(world: &World) -> Vec<BTreeSet<NodeId>> {
    let ring = world.state.ring();
    let keyspace = world.state.schema().keyspace(KeyspaceId(1)).unwrap();
    ring.vnodes()
        .map(|vnode| ring.holders_of(keyspace, vnode).replicas.nodes.iter().map(|it| it.node).collect())
        .collect()
}

/// The nodes that the restore still waits for.
fn loading(world: &World) -> Vec<NodeId> {
    let nodes = world.state.ring().data_nodes().map(|node| node.id);
    nodes.filter(|node| !world.state.loads().has_loaded(RESTORE, *node)).collect()
}

#[test]
fn no_vnode_changes_its_holders_until_every_node_has_loaded_and_then_the_plan_ends() {
    let goals = [
        adding([4]),
        adding([5]),
        Goal { remove: ids([1]), retire: true, ..adding([4]) },
        Goal { replication: [(KeyspaceId(1), factors(&[("eu", 2)]))].into(), ..Goal::default() },
    ];
    let mut interrupted: BTreeSet<Phase> = BTreeSet::new();
    for (goal, steps, aborts) in goals.iter().flat_map(|goal| (0..32).map(move |at| (goal, at / 2, at % 2 == 1))) {
        let mut world = world();
        world.start(goal);
        for _ in 0..steps {
            world.step();
        }
        if world.state.topology().plan().is_none() {
            continue;
        }
        interrupted.extend(world.state.ring().vnodes().map(|vnode| world.state.ring().phase(vnode)));
        // A driver decides, and its entries arrive after the restore has begun.
        let late = world.decide(|_| {}).entries;
        assert_eq!(world.apply(&begun()), Ok(Applied::Changed));
        let before = holders(&world);
        for entry in &late {
            world.apply(entry).unwrap();
        }
        world.apply(&Entry::task_restored(RESTORE, NodeId(2))).unwrap();
        if aborts && world.state.topology().plan().is_some() {
            world.abort();
        }
        while !world.state.loads().closed().is_empty() || world.state.loads().catch_up(RESTORE).is_some() {
            for entry in world.chores() {
                world.apply(&entry).unwrap();
            }
            let has_advanced = |entry: &Entry| matches!(entry, Entry::Topology(TopologyChange::Advance { .. }));
            assert!(!world.step().entries.iter().any(has_advanced));
            assert_eq!(holders(&world), before, "{goal:?} after {steps} steps");
            assert_eq!(ClusterState::decode(world.state.encode().into()).unwrap(), world.state);
            if world.state.loads().closed().is_empty() && world.state.loads().catch_up(RESTORE).is_none() {
                break;
            }
            let node = *loading(&world).first().expect("a restore waits only for nodes with data");
            let finished = world.state.task_finished(RESTORE, node);
            assert_eq!(world.apply(&finished), Ok(Applied::Changed));
        }
        world.settle();
    }
    assert_eq!(interrupted, [Phase::Pending, Phase::Learn, Phase::Joint, Phase::Done].into());
}

#[test]
fn a_learner_that_is_down_pauses_the_plan_until_the_restore_is_cancelled_or_the_learner_replaced() {
    for is_cancelled in [true, false] {
        let mut world = world();
        world.start(&adding([4]));
        world.step();
        world.apply(&begun()).unwrap();
        world.absent = ids([4]);
        let remove = TopologyChange::Remove { node: NodeId(4), spare: None };
        assert!(world.change(remove.clone()).unwrap_err().explanation.contains("a restore is running"));
        if is_cancelled {
            world.apply(&Entry::RestoreGivenUp(RESTORE)).unwrap();
            world.absent.clear();
        } else {
            for node in ids([1, 2, 3]) {
                world.apply(&Entry::task_restored(RESTORE, node)).unwrap();
            }
            assert!(world.state.loads().closed().is_empty() && world.state.is_plan_paused());
            world.change(remove).unwrap();
        }
        assert!(!world.state.is_plan_paused());
        world.settle();
        assert_eq!(world.state_of(4), if is_cancelled { NodeState::Serving } else { NodeState::Gone });
    }
}

#[test]
fn a_refused_restore_leaves_the_moves_alone() {
    let mut world = World::at(Level::TWO, &["a", "b", "c"], &["a"]);
    world.start(&adding([4]));
    world.step();
    assert!(world.apply(&begun()).unwrap_err().explanation.contains("at cluster level 3"));
    world.apply(&Entry::LevelRaised(Level::NEWEST)).unwrap();
    let Entry::RestoreBegun { begun: mut orphan, .. } = begun() else { unreachable!() };
    orphan.tables[0].keyspace = "none".into();
    world.apply(&Entry::from(orphan)).unwrap_err();
    assert_eq!(world.count(Phase::Learn), 4);
}

/// Begins `entry` on the open table of [`begun`] while vnodes move. The plan must wait for every node, and then end.
fn pauses_the_plan(entry: impl FnOnce(&Table) -> Entry) {
    let mut world = world();
    world.apply(&begun()).unwrap();
    world.apply(&Entry::Restored(RESTORE)).unwrap();
    world.start(&adding([4]));
    world.step();
    assert_eq!(world.count(Phase::Learn), 4);
    let entry = entry(world.state.schema().table_named("all", "t").unwrap());
    if let Entry::UndoBegun(undo) = &entry {
        let notice = UndoNotice { undo: RESTORE, old_through: None, old: Default::default(), until: undo.until };
        let notices = undo.merges.keys().map(|table| (*table, notice.clone())).collect();
        world.apply(&Entry::UndoAnnounced(notices)).unwrap();
    }
    assert_eq!(world.apply(&entry), Ok(Applied::Changed));
    for node in loading(&world) {
        world.step();
        assert!(world.state.is_plan_paused() && world.count(Phase::Learn) == 0);
        assert_eq!(ClusterState::decode(world.state.encode().into()).unwrap(), world.state);
        let finished = world.state.task_finished(RESTORE, node);
        assert_eq!(world.apply(&finished), Ok(Applied::Changed));
    }
    assert!(!world.state.is_plan_paused());
    world.settle();
    assert_eq!(world.state_of(4), NodeState::Serving);
}

#[test]
fn an_undo_pauses_the_plan() {
    pauses_the_plan(|live| {
        let (keyspaces, types, tables) = (Vec::new(), Vec::new(), Vec::new());
        Entry::UndoBegun(Box::new(UndoBegun {
            restore: RestoreBegun { restore: RESTORE, plan: Default::default(), keyspaces, types, tables },
            keyspace_options: Default::default(),
            merges: [(live.id, live.version)].into(),
            until: Stamp(1),
            grants: Vec::new(),
            quotas: Default::default(),
        }))
    });
}

#[test]
fn a_rewind_pauses_the_plan() {
    pauses_the_plan(|live| {
        let tables = vec![RewoundTable {
            keyspace: live.keyspace,
            keyspace_name: "all".into(),
            name: live.name.clone(),
            old: live.id,
            version: live.version,
            new: TableId(Uuid::from_u128(0x5ee)),
            next_column: 2,
        }];
        let rewind = Rewind { id: RESTORE, began_at: Stamp(2), at: Stamp(1), undoes: None, undo_backup: None, tables };
        Entry::RewindBegun { rewind, plan: Default::default() }
    });
}
