//! Faults during a copy lose nothing and leak nothing.

use std::path::Path;

use trefoil_cluster::repair::stream::SESSION_IDLE_US;
use trefoil_meta::metadata::Entry;
use trefoil_meta::ring::Phase;
use trefoil_model::{
    ColumnDefinition, ColumnKind, CreateTable, DropKeyspace, DropTable, TableId, TableOptions, Type, Vnode,
};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::faulty::{Fault, Operation};
use uuid::Uuid;

use crate::data::Kind;
use crate::world::{OPEN, PAGE, PIECE, SPARE, SUM, World, all_vnodes, some_vnodes};

/// The founders have the same data, and the spare is a learner of [`some_vnodes`].
fn learning(seed: u64) -> World {
    let mut world = World::new(seed);
    world.write_randomly(120, 60, &[1, 2, 3]);
    world.learn(&some_vnodes());
    world
}

/// Runs `fault` once, before the first call of this kind arrives. It gets the call's target.
fn before_first(kind: u8, fault: impl FnOnce(&mut World, u32)) -> impl FnMut(&mut World, u32, u8) {
    let mut fault = Some(fault);
    move |world, to, found| {
        if let Some(fault) = fault.take_if(|_| found == kind) {
            fault(world, to);
        }
    }
}

/// The vnodes that are in service are filled, and the next attempt fills the others.
#[track_caller]
fn assert_recovers(world: &mut World, id: u32) {
    world.assert_filled(id, &(&some_vnodes() - &world.node(id).withdrawn()));
    assert_eq!(world.attempt(id), [].into());
    world.assert_filled(id, &some_vnodes());
}

#[test]
fn a_power_loss_at_any_call_leaves_each_batch_complete_or_absent() {
    for (id, is_rebuild, seed) in [(SPARE, false, 8), (3, true, 7)] {
        let mut partly_filled = 0;
        for operation in 1.. {
            let mut world = World::new(seed);
            world.write_randomly(60, 40, &[1, 2, 3]);
            if is_rebuild {
                world.lose(3, &some_vnodes())
            } else {
                world.learn(&some_vnodes())
            }
            world.limits.batch_vnodes = 4;
            let (disk, before) = (world.node(id).disk.clone(), world.node(id).disk.operations());
            disk.power_off_at(before + operation);
            world.attempt(id);
            let is_last = disk.operations() < before + operation;
            world.random = crate::random::Random::new(operation);
            world.crash(id);
            let left = world.node(id).withdrawn().len();
            assert!([0, 4, 8].contains(&left), "{left} vnodes are left after call {operation}");
            partly_filled += u32::from(left == 4);
            assert_recovers(&mut world, id);
            if is_last {
                break;
            }
        }
        assert!(partly_filled > 5, "{partly_filled}");
    }
}

#[test]
fn an_error_of_any_write_or_sync_leaves_no_file() {
    for operation in [Operation::Create, Operation::Write, Operation::Sync, Operation::SyncDir, Operation::Open] {
        for nth in 1.. {
            let mut world = learning(7);
            let before = world.node(SPARE).faults.calls(operation);
            world.node(SPARE).faults.fail(operation, nth, Fault::ShortWrite);
            world.attempt(SPARE);
            if world.node(SPARE).faults.calls(operation) < before + nth {
                assert!(nth > 1, "{operation:?} is never called");
                break;
            }
            // After a failed sync the log takes no writes, and an edit is in doubt, until the next start.
            if operation == Operation::Sync || operation == Operation::Write {
                world.crash(SPARE);
            }
            assert_recovers(&mut world, SPARE);
        }
    }
}

#[test]
fn a_full_disk_stops_the_copy_until_there_is_room() {
    let mut world = learning(1);
    world.node_mut(SPARE).free_bytes = 10;
    let failed = world.attempt(SPARE);
    assert!(failed.values().any(|reason| reason.contains("the disk is too full")), "{failed:?}");
    world.node_mut(SPARE).free_bytes = u64::MAX;
    let (files, left) = (world.node(SPARE).files(), world.node(SPARE).withdrawn());
    let failed = world.attempt_with(SPARE, before_first(PIECE, |world, _| world.node(SPARE).faults.fill()));
    assert!(failed.len() == left.len() && failed.values().all(|reason| reason.contains("cannot write")), "{failed:?}");
    assert_eq!((world.node(SPARE).files(), world.node(1).sessions.count()), (files, 0));
    world.node(SPARE).faults.make_room();
    assert_recovers(&mut world, SPARE);
}

#[test]
fn another_source_takes_over_from_one_that_restarts_or_cannot_flush() {
    let restarts = before_first(PIECE, World::crash);
    let is_full = before_first(OPEN, |world, source| world.node(source).faults.fill());
    for fault in [Box::new(restarts) as Box<dyn FnMut(&mut World, u32, u8)>, Box::new(is_full)] {
        let mut world = learning(1);
        assert_eq!(world.attempt_with(SPARE, fault), [].into());
        world.assert_filled(SPARE, &some_vnodes());
        assert!(world.answered_bytes(PIECE).keys().all(|node| *node != 1));
    }
}

/// Its disk may have been rolled back to before it was given the rows of the other source.
#[test]
fn a_source_that_restarts_after_the_comparison_is_not_copied() {
    let mut world = World::new(1);
    world.write_randomly(120, 60, &[1, 2, 3]);
    world.lose(3, &some_vnodes());
    let failed = world.attempt_with(3, before_first(OPEN, |world, _| (1..=2).for_each(|id| world.crash(id))));
    assert!(failed.len() == 8 && failed[&Vnode(0)].contains("it has restarted"), "{failed:?}");
    assert_recovers(&mut world, 3);
}

#[test]
fn a_damaged_block_is_quarantined_at_its_source_and_not_copied() {
    let mut world = learning(1);
    let source = world.node(1);
    source.store.flush(None).unwrap();
    for name in source.files() {
        source.disk.open(&Path::new("/node/data").join(name)).unwrap().write_at(b"damage", 40).unwrap();
    }
    assert_eq!(world.attempt(SPARE), [].into());
    world.assert_filled(SPARE, &some_vnodes());
    assert!(!world.node(1).store.quarantines().quarantined().is_empty());
}

#[test]
fn a_piece_that_is_damaged_on_its_way_is_refused() {
    let mut world = learning(1);
    let damage = before_first(PIECE, |world, _| world.damaged_answer = Some(world.calls.len()));
    assert_eq!(world.attempt_with(SPARE, damage), [].into());
    world.assert_filled(SPARE, &some_vnodes());
    assert_eq!(world.answered_bytes(OPEN).len(), 2);
}

/// The vnode is not this node's for a while, so tombstones may be purged and IDs settled without it.
#[test]
fn a_vnode_that_leaves_and_enters_learn_again_is_copied_anew() {
    let (mut world, one) = (learning(1), [Vnode(3)].into());
    let again =
        |world: &mut World, _| [Phase::Pending, Phase::Learn].into_iter().for_each(|to| world.advance(to, &one));
    let failed = world.attempt_with(SPARE, before_first(PIECE, again));
    assert_eq!((failed.into_keys().collect::<Vec<_>>(), world.node(SPARE).withdrawn()), (vec![Vnode(3)], one));
    assert_recovers(&mut world, SPARE);
    assert_eq!(world.node(1).sessions.count(), 0);
}

#[test]
fn new_and_dropped_tables_do_not_restart_a_rebuild() {
    for kind in [SUM, PAGE, OPEN, PIECE] {
        let mut world = World::new(1);
        world.write_randomly(300, 60, &[1, 2, 3]);
        // Only sources that differ compare pages.
        world.write_randomly(20, 60, &[1]);
        world.lose(3, &some_vnodes());
        let change = |world: &mut World, _| {
            let columns = vec![ColumnDefinition { name: "k".into(), ty: Type::Blob, kind: ColumnKind::PartitionKey }];
            let (keyspace, options) = ("ks".to_owned(), TableOptions::default());
            let table = CreateTable { keyspace, name: "new".into(), columns, options, if_not_exists: false };
            world.commit(&Entry::CreateTable { id: TableId(Uuid::from_u128(9)), table });
            let dropped = DropTable { keyspace: "ks".into(), name: "counters".into(), if_exists: false };
            world.commit(&Entry::DropTable(dropped));
        };
        assert_eq!(world.attempt_with(3, before_first(kind, change)), [].into());
        world.assert_filled(3, &some_vnodes());
        assert!(world.calls.iter().any(|call| call.kind == kind));
        assert_eq!(world.calls.iter().filter(|call| call.kind == OPEN).count(), 1);
    }
}

#[test]
fn a_dropped_keyspace_ends_the_attempt() {
    let mut world = learning(1);
    let dropped = Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false });
    assert_eq!(world.attempt_with(SPARE, before_first(PIECE, |world, _| world.commit(&dropped))), [].into());
    assert_eq!((world.node(SPARE).files().len(), world.node(1).sessions.count()), (0, 0));
}

#[test]
fn an_abandoned_session_expires_or_is_replaced() {
    let mut world = World::new(1);
    let mutation = world.mutation(Kind::Put, 1, 1);
    world.write(&mutation, &[1, 2, 3], true);
    world.learn(&all_vnodes());
    let cut_off = |world: &mut World, _| (1..=3).for_each(|id| world.node_mut(id).is_down = true);
    for _ in 0..2 {
        (1..=3).for_each(|id| world.node_mut(id).is_down = false);
        assert!(!world.attempt_with(SPARE, before_first(PIECE, cut_off)).is_empty());
    }
    let sessions = &world.node(1).sessions;
    sessions.expire(world.now.plus_us(SESSION_IDLE_US - 1));
    assert_eq!(sessions.count(), 1);
    sessions.expire(world.now.plus_us(SESSION_IDLE_US));
    assert_eq!(sessions.count(), 0);
}
