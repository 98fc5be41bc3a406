//! The final contents of a table that a rewind replaced, and whether a backup could undo a rewind.

use trefoil_meta::metadata::{Level, Plan, PlanStart, Rewind, RewoundTable, Target, TopologyChange, UndoBegun};
use trefoil_meta::ring::Phase;
use trefoil_model::Vnode;

use super::*;

const RECORDS: usize = 100;
const SECOND: i64 = 1_000_000;
/// When the first nodes apply the swap: after all records of the world.
const SWAP: i64 = BASE + RECORDS as i64 * STEP + 2 * SECOND;
/// What the logs are closed at until then.
const OPEN: i64 = SWAP - 2 * SECOND;
const MOVE: [Phase; 3] = [Phase::Learn, Phase::Joint, Phase::Done];
const CLOSED_FOR_GOOD: i64 = BASE + 100 * DAY_US;

fn after(state: &ClusterState, entry: Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, &entry);
    verdict.unwrap();
    next
}

/// The world's state at level 3.
fn raised() -> ClusterState {
    after(&state(), Entry::LevelRaised(Level::THREE))
}

/// A rewind of the world's table that begins in `state`, and the states in which it loads and is complete.
fn rewind(state: &ClusterState) -> (Rewind, ClusterState, ClusterState) {
    let table = state.schema().table(TABLE).unwrap();
    let rewound = RewoundTable {
        keyspace: table.keyspace,
        keyspace_name: "ks".to_owned(),
        name: "kv".to_owned(),
        old: TABLE,
        version: table.version,
        new: TableId(Uuid::from_u128(0x7b)),
        next_column: 3,
    };
    let (id, tables) = (Uuid::from_u128(0xe1), vec![rewound]);
    let rewind = Rewind { id, began_at: Stamp(SWAP), at: Stamp(BASE), undoes: None, undo_backup: None, tables };
    let loading = after(state, Entry::RewindBegun { rewind: rewind.clone(), plan: Bytes::new() });
    let complete = after(&loading, Entry::Restored(id));
    (rewind, loading, complete)
}

/// The header of the last chunk of a node.
fn last_head(world: &World, node: u32) -> LogChunkHead {
    let last = world.runtime.block_on(world.repository.last_chunk(NodeId(node), 0)).unwrap().unwrap();
    world.runtime.block_on(world.repository.head(NodeId(node), last)).unwrap()
}

/// Appends a chunk that is made at the time `made_at` and closed up to `closed`.
fn append(
    world: &World,
    node: u32,
    (made_at, closed): (i64, i64),
    state: Option<&ClusterState>,
    records: &[CheckedRecord],
) {
    let last = last_head(world, node);
    let to = Position { offset: last.to.offset + records.len() as u64, ..last.to };
    let states = Vec::from_iter(state.map(|it| StateAt { applied_at: Stamp(made_at), state: it.encode().into() }));
    let head = LogChunkHead {
        number: last.number + 1,
        from: last.to,
        to,
        reported: Stamp(closed),
        made_at: Stamp(made_at),
        records: 0,
        stamps: None,
        names: ReceivedSets::new(),
        states,
        ..last
    };
    let logged: Vec<Logged> = records.iter().map(|record| Logged { end: to, record: record.clone() }).collect();
    let chunk = LogChunk::new(head, &logged, VnodeBits::new(3).unwrap());
    world.runtime.block_on(world.repository.store().create(&chunk.head.key(), chunk.encode())).unwrap();
}

/// Makes every log record a state, and leaves it open.
fn reopen_logs(world: &World, state: &ClusterState) {
    for node in 1..=3 {
        // The world's last chunk is empty, and closes its log for good.
        world.spoil(&last_head(world, node).key(), |_| None);
        append(world, node, (SWAP - SECOND, OPEN), Some(state), &[]);
    }
}

/// The moment of an undo, after a check of the replaced table against all records of the world.
fn undone(world: &World) -> Result<Arc<Moment>> {
    let moment = world.repository.moment_before_swap(&Wanted::All, TABLE, world.manifest.backup);
    let moment = Arc::new(world.runtime.block_on(moment)?);
    assert_eq!(moment.state.schema().table_named("ks", "kv"), Some(&world.table));
    moment.check_whole(TABLE)?;
    let (place, runtime) = ((world.table.keyspace, TABLE), world.runtime.handle().clone());
    let table = Arc::new(TableAt::new(&world.repository, &moment, place, runtime));
    assert_eq!(all(table.rows(TokenRange::ALL)), world.expected(Stamp(i64::MAX), TokenRange::ALL));
    Ok(moment)
}

#[test]
fn an_undo_has_the_writes_that_a_lagging_replica_accepted_after_the_swap() {
    let mut world = world(5, RECORDS);
    let (_, loading, complete) = rewind(&raised());
    reopen_logs(&world, &loading);
    let waits_for = |world: &World, nodes: &str| {
        let error = undone(world).map(drop).unwrap_err();
        assert!(error.class == Class::Retry && error.reason.contains(&format!("(waiting for {nodes})")), "{error}");
    };
    for node in 1..=2 {
        append(&world, node, (SWAP, OPEN), Some(&complete), &[]);
        waits_for(&world, "n1, n2, n3");
    }
    append(&world, 1, (SWAP + 60 * SECOND, CLOSED_FOR_GOOD), None, &[]);
    waits_for(&world, "n2, n3");
    append(&world, 2, (SWAP + 60 * SECOND, CLOSED_FOR_GOOD), None, &[]);
    assert_eq!(undone(&world).unwrap().lagging(), [NodeId(3)]);

    // Node 3 goes on alone. Its log first ends without the swap, and then passes it.
    for (sequence, has_swapped) in [(1, false), (2, true)] {
        let stamp = SWAP + 20 * SECOND * sequence;
        let name = MutationId { origin: NodeId(3), incarnation: 7, sequence: sequence as u64 };
        let late = mutation(&mut Random(1), &world.table, stamp);
        let record = CheckedRecord::encode(RecordKind::Named(name), world.table.keyspace, Stamp(stamp), &late);
        let (closed, state) = if has_swapped { (CLOSED_FOR_GOOD, Some(&complete)) } else { (OPEN, None) };
        append(&world, 3, (stamp + SECOND, closed), state, std::slice::from_ref(&record));
        world.records.push(record);
        assert_eq!(undone(&world).unwrap().lagging().is_empty(), has_swapped);
    }
}

/// The moment of an undo, if all nodes have archived these states before the swap and with it.
fn undone_with(loading: &ClusterState, swapped: &ClusterState) -> Arc<Moment> {
    let world = world(5, RECORDS);
    reopen_logs(&world, loading);
    (1..=3).for_each(|node| append(&world, node, (SWAP, CLOSED_FOR_GOOD), Some(swapped), &[]));
    undone(&world).unwrap()
}

#[test]
fn an_undo_merges_all_replicas_if_purging_was_suspended_at_the_swap() {
    let fewest_copies = |state: &ClusterState| {
        let (rewind, loading, complete) = rewind(state);
        assert!(complete.suspensions().suspended(TABLE).is_none());
        let moment = undone_with(&loading, &complete);
        (0..8).map(|vnode| moment.copies((rewind.tables[0].keyspace, Vnode(vnode))).len()).min()
    };
    let (restore, keyspaces, types, tables) = (Uuid::from_u128(0xdd), Vec::new(), Vec::new(), Vec::new());
    let undo = UndoBegun {
        restore: RestoreBegun { restore, plan: Bytes::new(), keyspaces, types, tables },
        keyspace_options: BTreeMap::new(),
        merges: BTreeMap::from([(TABLE, raised().schema().table(TABLE).unwrap().version)]),
        until: Stamp(SWAP),
        grants: Vec::new(),
        quotas: BTreeMap::new(),
    };
    // Only its suspension is left.
    let suspended = after(&after(&raised(), Entry::UndoBegun(Box::new(undo))), Entry::Restored(restore));
    assert_eq!((fewest_copies(&raised()), fewest_copies(&suspended)), (Some(1), Some(3)));
}

/// Starts to move all vnodes of all zones to new nodes.
fn with_plan() -> ClusterState {
    let mut state = raised();
    let mut target = Target::default();
    for name in ["a", "b", "c"] {
        let zone = Zone { region: "eu".to_owned(), name: name.to_owned() };
        let node = state.add_node(zone.clone(), format!("new-{name}:1"), format!("new-{name}:2"));
        target.owners.insert(zone, vec![node; 8]);
    }
    let plan = Plan { id: Uuid::from_u128(1), ..Plan::default() };
    let start = PlanStart { plan, target, ring_version: state.ring().version() };
    after(&state, Entry::Topology(TopologyChange::Start(Box::new(start))))
}

/// Takes the first vnode through these phases.
fn moved(state: &ClusterState, phases: &[Phase]) -> ClusterState {
    phases.iter().fold(state.clone(), |state, &phase| {
        let vnodes = BTreeMap::from([(Vnode(0), state.ring().placement(Vnode(0)))]);
        let next = after(&state, Entry::Topology(TopologyChange::Advance { phase, vnodes }));
        assert_eq!(next.ring().phase(Vnode(0)), phase);
        next
    })
}

#[test]
fn a_backup_is_judged_by_moves_and_loads_that_are_not_archived_yet() {
    let world = world(5, RECORDS);
    reopen_logs(&world, &raised());
    let base = world.runtime.block_on(world.repository.newest_base(&Wanted::All)).unwrap();
    assert!(base.has_required_quorums());
    let (rewind, begun, _) = rewind(&raised());
    assert_eq!(base.check_undo_quorums(&rewind, &begun), Ok(()));
    let outdated = base.check_undo_quorums(&rewind, &moved(&with_plan(), &MOVE));
    assert!(outdated.unwrap_err().to_string().contains("lacks a quorum"));

    // The logs would show an undo that ended before the time that they reach.
    let with_undo_at = |at: i64| base.check_undo_tables(&rewind, &begun, &[(TABLE, Stamp(at))]);
    assert_eq!(with_undo_at(BASE), Ok(()));
    assert!(with_undo_at(SWAP).unwrap_err().to_string().contains("tagged `restored`"));
}

#[test]
fn logs_with_a_gap_do_not_count_towards_the_undo_of_a_rewind() {
    let world = world(3, 120);
    let (rewind, begun, _) = rewind(&raised());
    let check_after_gap = |node: u32| {
        world.spoil(&layout::chunk(NodeId(node), last_head(&world, node).number - 1), |_| None);
        let base = world.runtime.block_on(world.repository.newest_base(&Wanted::All)).unwrap();
        base.check_undo_quorums(&rewind, &begun)
    };

    assert_eq!(check_after_gap(1), Ok(()));
    assert!(check_after_gap(2).unwrap_err().to_string().contains("lacks a quorum"));
}

#[test]
fn a_rewind_during_a_move_is_undone_although_the_move_ends_right_after_the_swap() {
    let (rewind, loading, complete) = rewind(&moved(&with_plan(), &MOVE[..1]));
    assert_eq!(loading.ring().phase(Vnode(0)), Phase::Pending);
    let world = world(5, RECORDS);
    let base = world.runtime.block_on(world.repository.newest_base(&Wanted::All)).unwrap();
    assert_eq!(base.check_undo_quorums(&rewind, &loading), Ok(()));
    let resumed = moved(&complete, &MOVE);
    assert!(base.check_undo_quorums(&rewind, &resumed).is_err(), "the move outdates the backup");
    assert_eq!(undone_with(&loading, &resumed).manifest.backup, world.manifest.backup);
}
