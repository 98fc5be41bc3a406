//! Rebuilds and fills between replicas that hold different values under one timestamp.

use trefoil_cluster::repair::stream::Fill;
use trefoil_model::Mutation;

use crate::data::{Kind, damaged};
use crate::world::{World, all_vnodes};

const KINDS: [Kind; 4] = [Kind::Put, Kind::Static, Kind::Element, Kind::Increment];

/// A world whose founders have one write, and that write with a greater value.
fn with_write(kind: Kind) -> (World, Mutation) {
    let mut world = World::new(1);
    let written = world.mutation(kind, 1, 1);
    world.write(&written, &[1, 2, 3], true);
    (world, damaged(written, 1))
}

#[test]
fn a_rebuild_overwrites_no_source_with_a_corrupted_value() {
    for kind in KINDS {
        let (mut world, greater) = with_write(kind);
        world.corrupt(2, &greater);
        let beside = world.mutation(Kind::Update, 1, 1);
        world.write(&beside, &[2], false);

        world.lose(1, &all_vnodes());
        assert_eq!(world.attempt(1), [].into());
        world.assert_data(3, &all_vnodes());
    }
}

#[test]
fn a_rebuild_copies_the_winner_of_a_real_tie_although_the_best_source_has_missed_it() {
    let (mut world, greater) = with_write(Kind::Put);
    world.write(&greater, &[1, 2], true);

    // Node 3 is preferred because it has more writes, in other vnodes.
    let bits = world.state.ring().vnode_bits();
    for key in 2..10 {
        let other = world.mutation(Kind::Put, key, 1);
        if bits.vnode(other.key.token()) != bits.vnode(greater.key.token()) {
            world.write(&other, &[1, 3], true);
        }
    }

    world.lose(1, &all_vnodes());
    assert_eq!(world.attempt(1), [].into());
    world.assert_filled(1, &all_vnodes());
}

#[test]
fn a_fill_refuses_a_corrupted_value_and_succeeds_from_another_source() {
    for kind in KINDS {
        let (mut world, greater) = with_write(kind);
        world.corrupt(2, &greater);
        let missed = world.mutation(Kind::Update, 1, 1);
        world.write(&missed, &[2, 3], true);

        let vnode = world.state.ring().vnode_bits().vnode(missed.key.token());
        assert_eq!(world.fill(1, 2, vnode, Fill::CHUNK_BYTES, |_, _| ()), Err(Fill::TIED.to_owned()), "{kind:?}");
        assert_eq!(world.fill(1, 3, vnode, Fill::CHUNK_BYTES, |_, _| ()), Ok(()));
        world.assert_filled(1, &all_vnodes());
    }
}
