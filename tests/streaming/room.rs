//! A rebuild on a disk that cannot keep the previous data discards only data that verified sources have.

use std::path::Path;

use trefoil_cluster::repair::Demand;
use trefoil_storage::vfs::Vfs;

use crate::data::Kind;
use crate::world::{SUM, World, all_vnodes};

/// The founders have the same data, and node 1 always has room for half of it.
fn crowded() -> World {
    let mut world = World::new(3);
    world.write_randomly(1_000, 200, &[1, 2, 3]);
    (1..=3).for_each(|id| world.node(id).store.flush(None).unwrap());
    world.node_mut(1).free_bytes = world.node(1).store.status().sstable_bytes / 2;
    world
}

#[test]
fn only_files_with_writes_that_the_sources_lack_are_kept() {
    let mut world = crowded();
    world.lose(1, &all_vnodes());
    assert_eq!(world.attempt(1), [].into());
    world.assert_filled(1, &all_vnodes());
    assert_eq!(world.node(1).store.status().snapshot_only_bytes, 0);

    let (shared, mutation) = (world.node(1).files(), world.mutation(Kind::Put, 1, 1));
    world.write(&mutation, &[1], true);
    world.node(1).store.flush(None).unwrap();
    let only_here = world.node(1).files().into_iter().find(|file| !shared.contains(file)).unwrap();
    world.lose(1, &all_vnodes());
    assert_eq!(world.attempt(1), [].into());
    let snapshots = world.node(1).store.snapshots();
    let kept: Vec<_> = snapshots.whole.values().flat_map(|snapshot| &snapshot.files).collect();
    assert!(kept.iter().any(|file| only_here.starts_with(&file.id.to_string())) && kept.len() < shared.len());
    world.crash(1);
    assert_eq!(world.node(1).store.snapshots().whole, snapshots.whole);
}

#[test]
fn the_sources_are_compared_only_once() {
    let [tight, roomy] = [0, u64::MAX].map(|free_bytes| {
        let mut world = crowded();
        world.node_mut(1).free_bytes |= free_bytes;
        world.lose(1, &all_vnodes());
        assert_eq!(world.attempt(1), [].into());
        world.answered_bytes(SUM)
    });
    assert!(tight.len() == 2 && tight == roomy, "{tight:?} and {roomy:?}");
}

/// Runs an attempt that must fail for `reason`, and leave all files as they are.
#[track_caller]
fn assert_untouched(mut world: World, reason: &str, hook: impl FnMut(&mut World, u32, u8)) {
    let files = world.node(1).files();
    let failed = world.attempt_with(1, hook);
    assert!(failed.len() == all_vnodes().len() && failed.values().all(|why| why.contains(reason)), "{failed:?}");
    assert_eq!(world.node(1).files(), files);
}

fn lost() -> World {
    let mut world = crowded();
    world.lose(1, &all_vnodes());
    world
}

#[test]
fn nothing_is_discarded_if_a_source_is_damaged_or_has_gone() {
    let world = lost();
    for name in world.node(2).files() {
        world.node(2).disk.open(&Path::new("/node/data").join(name)).unwrap().write_at(b"damage", 60).unwrap();
    }
    assert_untouched(world, "cannot read its tables", |_, _, _| ());
    assert_untouched(lost(), "it is down", |world, _, kind| {
        let is_verified = kind != SUM && world.calls.iter().any(|call| call.kind == SUM);
        world.node_mut(2).is_down = is_verified;
    });
}

#[test]
fn unreconciled_data_stays_after_an_accepted_loss_or_a_restart() {
    let mut world = lost();
    (world.node_mut(2).is_down, world.demand) = (true, Demand::WhatIsLeft);
    assert_untouched(world, "writes that no other replica has", |_, _, _| ());

    let mut world = lost();
    let free_bytes = world.node(1).free_bytes;
    world.crash(1);
    world.node_mut(1).free_bytes = free_bytes;
    assert_untouched(world, "writes that no other replica has", |_, _, _| ());
}
