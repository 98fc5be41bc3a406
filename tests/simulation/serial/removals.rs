//! Conditional writes and logged batches that meet the removal of their table, or of its columns.

use trefoil_cluster::ddl::RemovalFence;
use trefoil_cluster::requests::open_batches;
use trefoil_meta::metadata::Entry;
use trefoil_model::{
    AlterTable, Direction, DropKeyspace, DropTable, ReadCommand, Slice, Stamp, TableId, Target, TruncateTable,
};
use trefoil_storage::store::Access;
use uuid::Uuid;

use super::calls::Request;
use super::script::{SECOND_US, Script};
use super::tables::{self, BATCHES, TABLES};
use crate::linearizability::{Change, Condition, Write};
use crate::metadata::applied;
use crate::shape::node_id;

fn truncation(table: usize) -> Entry {
    let table = TruncateTable { keyspace: TABLES[table].0.to_owned(), name: TABLES[table].1.to_owned() };
    Entry::TruncateTable { id: TableId(Uuid::from_u128(200)), table }
}

pub fn table_drop(table: usize) -> Entry {
    let (keyspace, name, ..) = TABLES[table];
    Entry::DropTable(DropTable { keyspace: keyspace.to_owned(), name: name.to_owned(), if_exists: false })
}

/// Leaves nothing of a [`Script::write`], and two cells of a batch's part.
fn column_drop(table: usize) -> Entry {
    let (keyspace, name) = (TABLES[table].0.to_owned(), TABLES[table].1.to_owned());
    Entry::from(AlterTable { keyspace, name, drop: vec!["v0".into(), "vs".into()], ..AlterTable::default() })
}

/// Every node that is not deaf applies the entry at once.
pub fn commit(script: &mut Script, entry: &Entry) {
    let cluster = &mut script.cluster;
    cluster.sim.propose(entry);
    cluster.nodes.iter_mut().for_each(|node| node.learn(&mut cluster.sim));
}

#[test]
fn an_applied_write_was_in_a_quorum_of_the_removed_table() {
    for (seed, removal) in (1..=16).zip([truncation(0), table_drop(0)].iter().cycle()) {
        let mut script = Script::start_with(seed, false, |_| {});
        let number = script.propose();
        script.run_briefly();
        let has_it = |node: &usize| tables::values(&script.stored(*node).unwrap(), 0).list.contains(&(number as u64));
        let copies = (0..3).filter(has_it).count();
        commit(&mut script, removal);

        // The condition fails on the emptied table, but "not applied" would be wrong after an undo.
        let call = script.finish(number);
        let is_applied = call.result().is_some_and(|result| result.written.is_some());
        assert!(call.is_unknown() || (is_applied && copies >= 2), "{copies} copies: {call:?}");
    }
}

#[test]
fn a_stale_coordinator_acknowledges_nothing_once_the_fence_holds() {
    for (seed, removal) in (1..).zip([truncation, table_drop, column_drop]) {
        for table in [0, BATCHES] {
            let mut script = Script::start_with(seed, false, |_| {});
            let (stale, mut fence) = (script.leader, RemovalFence::default());
            let view = tables::view(&script.cluster.nodes[stale], table);
            fence.cover(&view.state, view.keyspace.id);
            assert!(fence.gap(|node| node != node_id(stale)).is_empty());
            assert_eq!(fence.gap(|node| node == node_id(stale)), script.others.map(node_id).into());

            script.cluster.nodes[stale].deaf_until_us = script.cluster.sim.now_us + 60 * SECOND_US;
            commit(&mut script, &removal(table));
            let number = match table {
                BATCHES => script.send(stale, Request::Batch(vec![(BATCHES, 0), (BATCHES, 1)])),
                _ => script.write(stale, Condition::Exists),
            };
            let call = script.finish(number);
            assert!(call.result().is_none(), "after {:?}: {call:?}", removal(table));
        }
    }
}

#[test]
fn a_stale_coordinator_reads_no_dropped_column() {
    for (deaf_us, is_answered) in [(SECOND_US / 10, true), (60 * SECOND_US, false)] {
        let mut script = Script::start_with(1, false, |_| {});
        let (stale, write) = (script.leader, script.propose());
        script.finish(write);

        let table = tables::view(&script.cluster.nodes[stale], 0).table;
        let dropped = table.columns.iter().find(|column| column.name == "v0").unwrap().id;
        let finds_it = |script: &mut Script| {
            let read = script.send(stale, Request::Read(0));
            let rows = script.finish(read).result()?.page.rows.clone();
            Some(rows.iter().any(|found| found.row.cell(dropped).is_some()))
        };
        assert_eq!(finds_it(&mut script), Some(true));

        script.cluster.nodes[stale].deaf_until_us = script.cluster.sim.now_us + deaf_us;
        commit(&mut script, &column_drop(0));
        assert_eq!(finds_it(&mut script), is_answered.then_some(false));
    }
}

#[test]
fn a_stale_coordinator_misses_no_row_that_has_only_a_new_column() {
    let mut script = Script::start_with(1, false, |_| {});
    let (stale, mut table) = (script.leader, tables::definition(0));
    let (keyspace, name, add) = (table.keyspace.clone(), table.name.clone(), Vec::from_iter(table.columns.pop()));
    commit(&mut script, &table_drop(0));
    commit(&mut script, &Entry::CreateTable { id: TableId(Uuid::from_u128(200)), table });
    let without_list = script.cluster.nodes[stale].state.clone();
    commit(&mut script, &Entry::from(AlterTable { keyspace, name, add, ..AlterTable::default() }));

    let claim = |set, append| {
        Request::Write(0, Write { condition: Condition::NotExists, change: Change::Update { set, append } })
    };
    script.retry(|script| script.send(stale, claim([None; 3], Some(1))));
    script.run_for(SECOND_US);

    script.cluster.nodes[stale].state = without_list;
    script.cluster.nodes[stale].deaf_until_us = script.cluster.sim.now_us + 60 * SECOND_US;
    for request in [Request::Read(0), claim([Some(2), None, None], None)] {
        let call = script.send(stale, request);
        let call = script.finish(call);
        assert!(format!("{call:?}").contains("schema was out of date") && !call.is_unknown(), "{call:?}");
    }
}

#[test]
fn conditions_are_not_evaluated_without_a_column_that_was_dropped_meanwhile() {
    let mut script = Script::start_with(1, false, |_| {});
    let stale = script.leader;
    script.cluster.nodes[stale].deaf_until_us = script.cluster.sim.now_us + SECOND_US / 10;
    commit(&mut script, &column_drop(0));

    let write = script.write(stale, Condition::Exists);
    let call = script.finish(write);
    assert!(call.result().is_none() && !call.is_unknown(), "{call:?}");
}

#[test]
fn open_proposals_and_batches_are_completed_without_their_dropped_columns() {
    let mut script = Script::start_with(1, false, |_| {});
    let write = script.propose();
    let batch = script.send(script.leader, Request::Batch(vec![(BATCHES, 0), (BATCHES, 1)]));
    commit(&mut script, &column_drop(0));
    commit(&mut script, &column_drop(BATCHES));
    assert!(script.finish(write).is_unknown() && script.finish(batch).is_unknown());

    let read = script.send(script.leader, Request::Read(0));
    assert!(script.finish(read).result().is_some(), "the proposal blocks its partition");
    script.run_for(40 * SECOND_US);
    assert_eq!(script.cluster.rows(BATCHES).unwrap().len(), 2);
    let replays = script.cluster.sim.tally["batches replayed"];
    script.run_for(40 * SECOND_US);
    assert_eq!(script.cluster.sim.tally["batches replayed"], replays, "the batch stays open");
}

#[test]
fn an_open_batch_is_found_for_replay_although_the_keyspace_of_its_first_part_is_dropped() {
    for seed in 1..=4 {
        let mut script = Script::start_with(seed, false, |_| {});
        let (coordinator, other) = (script.leader, BATCHES + 1);
        let parts = [(BATCHES, 0)].into_iter().chain((0..6).map(|partition| (other, partition)));
        let batch = script.send(coordinator, Request::Batch(parts.collect()));

        // The coordinator dies as soon as one replica has a part in the other keyspace.
        let read = ReadCommand {
            table: tables::id(script.cluster.sim.metadata.latest(), other),
            target: Target::Partition(tables::key(0)),
            slices: vec![Slice::all()],
            direction: Direction::Forward,
            after: None,
            now_s: 0,
            limit_rows: u32::MAX,
            limit_bytes: u32::MAX,
        };
        script.run_until(|cluster| {
            let mut stores = cluster.nodes.iter().flat_map(|node| &node.process).map(|process| &process.store);
            stores.any(|store| store.read(&read, Access::Disk).is_ok_and(|page| !page.entries.is_empty()))
        });
        assert!(script.cluster.sim.serial.calls.all[batch].end.is_none());
        script.stop(coordinator);

        let drop = Entry::DropKeyspace(DropKeyspace { name: TABLES[BATCHES].0.to_owned(), if_exists: false });
        let state = applied(script.cluster.sim.metadata.latest(), &drop).0;
        let is_found = script.others.into_iter().any(|node| {
            let store = &script.cluster.nodes[node].running().store;
            !open_batches(store, &state, node_id(node), Stamp(i64::MAX)).is_empty()
        });
        assert!(is_found, "seed {seed}");
    }
}
