//! The moment just before a TRUNCATE that the nodes applied at different times.

use trefoil_meta::metadata::{Level, Removed, TopologyChange};
use trefoil_model::TruncateTable;

use super::*;

/// Makes the log of `node` record that it applied a TRUNCATE at `applied_at`.
fn truncate(world: &World, node: u32, applied_at: Stamp) {
    let table = TruncateTable { keyspace: "ks".to_owned(), name: "kv".to_owned() };
    let entry = Entry::TruncateTable { id: TableId(Uuid::from_u128(0x7b)), table };
    let (truncated, verdict) = apply(&state(), Epoch { generation: 0, index: 4 }, &entry);
    verdict.unwrap();
    for key in world.keys().into_iter().filter(|key| layout::parse_chunk(key).is_some_and(|(of, _)| of.0 == node)) {
        world.spoil(&key, |bytes| {
            let mut chunk = LogChunk::decode(&key, &bytes.into()).unwrap();
            if chunk.head.reported >= applied_at {
                chunk.head.states = vec![StateAt { applied_at, state: truncated.encode().into() }];
            }
            Some(chunk.encode().to_vec())
        });
    }
}

#[test]
fn the_final_contents_have_the_writes_that_lagging_nodes_took_after_the_truncate() {
    let world = world(3, 200);
    let (first, last) = (Stamp(BASE + 130 * STEP + 1), Stamp(BASE + 200 * STEP));
    let table = Wanted::Table("ks".to_owned(), "kv".to_owned());
    let before =
        |wanted: &Wanted| world.runtime.block_on(world.repository.moment_before(wanted, Removed::Table(TABLE), None));

    truncate(&world, 1, first);
    let early = before(&table).map(drop).unwrap_err();
    assert!(early.class == Class::Retry && early.reason.contains("waiting for n2, n3"), "{early}");

    truncate(&world, 2, last);
    let on_quorum = before(&table).unwrap();
    assert_eq!(on_quorum.lagging(), [NodeId(3)]);
    assert!(matches!(&on_quorum.missing()[..], [only] if only.contains("log of n3 ends before")));

    truncate(&world, 3, last);
    let moment = before(&table).unwrap();
    assert!(moment.missing().is_empty() && moment.state.schema().table(TABLE).is_some());
    moment.check_whole(TABLE).unwrap();
    // As a loading node finds it again.
    let (again, logs) = (world.repository.before(moment.removed()), moment.logs());
    let nodes = |_: &ClusterState| logs.keys().copied().collect();
    let again = again.moment_again_of((moment.at, world.manifest.backup), &logs, None, nodes);
    let again = Arc::new(world.runtime.block_on(again).unwrap());
    let place = (world.table.keyspace, TABLE);
    let rows = Arc::new(TableAt::new(&world.repository, &again, place, world.runtime.handle().clone()));
    assert_eq!(all(rows.rows(TokenRange::ALL)), world.expected(last, TokenRange::ALL));

    let cut = before(&Wanted::All).unwrap();
    assert_eq!((cut.at, cut.removed()), (Stamp(first.0 - 1), None), "other tables need a consistent cut");
}

/// Lists a later backup whose metadata shows that node 3 was replaced.
fn replace_node_3(world: &World) {
    let mut state = state();
    state.add_node(Zone { region: "eu".to_owned(), name: "c".to_owned() }, "d:9441".to_owned(), "d:9440".to_owned());
    let replace = TopologyChange::Remove { node: NodeId(3), spare: Some(NodeId(4)) };
    for (index, entry) in (5..).zip([Entry::LevelRaised(Level::TWO), Entry::Topology(replace)]) {
        let (next, verdict) = apply(&state, Epoch { generation: 0, index }, &entry);
        verdict.unwrap();
        state = next;
    }

    let later = Manifest {
        backup: Uuid::max(),
        cut: Stamp(BASE + DAY_US),
        state: state.encode().into(),
        ..world.manifest.clone()
    };
    world.runtime.block_on(world.repository.store().create(&later.key(), later.encode())).unwrap();
    let index = Index { cluster: CLUSTER, entries: vec![IndexEntry::of(&world.manifest), IndexEntry::of(&later)] };
    world.spoil(layout::INDEX, |_| Some(index.encode().to_vec()));
}

#[test]
fn nothing_waits_for_the_log_of_a_replaced_node() {
    for (is_replaced, has_node_2) in [(false, false), (true, true), (true, false)] {
        let world = world(3, 200);
        truncate(&world, 1, Stamp(BASE + 130 * STEP + 1));
        let mut manifest = world.manifest.clone();
        manifest.parts.retain(|part| has_node_2 || part.node != NodeId(2));
        manifest.chunks.retain(|chunk| has_node_2 || chunk.node != NodeId(2));
        world.spoil(&manifest.key(), |_| Some(manifest.encode().to_vec()));
        if is_replaced {
            replace_node_3(&world);
        }

        let (repository, backup) = (&world.repository, manifest.backup);
        let undo = world.runtime.block_on(repository.moment_before_swap(&Wanted::All, TABLE, backup));
        let at = When::At(Stamp(BASE + 100 * DAY_US + STEP));
        let restore = world.runtime.block_on(repository.moment_of(&Wanted::All, at, Some(backup)));

        let is_futile = is_replaced && !has_node_2;
        let [undo, restore] = [undo, restore].map(|moment| moment.map(drop).unwrap_err());
        assert_eq!(undo.class == Class::Retry, !is_futile, "{undo}");
        for error in [undo, restore] {
            assert!(error.reason.contains(if is_futile { "removed nodes (n3)" } else { "try again" }), "{error}");
        }
    }
}
