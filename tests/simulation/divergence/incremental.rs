//! Audits that compare only the data above a floor.

use trefoil::repair::audit::Limits;

use super::TIGHT;
use super::cases::summary;
use super::data::{Kind, ROWS, facts};
use super::world::World;
use crate::soak;

/// From now on, audits leave out what has been written to the table `rows` so far.
fn set_floor(world: &mut World) {
    world.now_us += 2;
    world.floors = [(ROWS, world.wall().timestamp())].into();
}

#[test]
fn the_bytes_read_follow_the_changes_and_only_a_full_audit_finds_old_damage() {
    let read_bytes = [300, 3_000].map(|rows| {
        let mut world = World::with_regions(2);
        (0..rows).for_each(|row| world.plant(0..6, Kind::Put, row % 10, row));
        world.plant(0..5, Kind::Update, 1, 1);
        world.replicas.iter().for_each(|replica| replica.store.flush(None).unwrap());

        set_floor(&mut world);
        (0..30).for_each(|row| world.plant(0..6, Kind::Element, 2, row));
        world.plant(4..5, Kind::Update, 2, 12);
        assert_eq!(summary(&world.heal()), (1, 1, vec![]));
        let incremental = world.cost.read_bytes;

        world.floors.clear();
        assert_eq!(summary(&world.heal()), (1, 1, vec![]), "the old difference");
        assert!(world.cost.read_bytes > incremental * u64::from(rows) / 200, "{incremental}, {:?}", world.cost);
        incremental
    });
    assert_eq!(read_bytes[0], read_bytes[1]);
}

/// Writes of every kind, which replicas flush and compact at different times. `is_lossy` leaves some replicas out.
fn write_randomly(world: &mut World, count: u64, is_lossy: bool) {
    let nodes = world.replicas.len();
    for _ in 0..count {
        let (kind, node) = (Kind::draw(&mut world.random), world.random.below(nodes as u64) as usize);
        let (key, row) = (world.random.below(4) as u16, world.random.below(20) as u16);
        let receivers = if is_lossy && world.random.one_in(10) { node..nodes } else { 0..nodes };
        world.plant(receivers, kind, key, row);

        if world.random.one_in(30) {
            let compacts = world.random.one_in(2);
            world.purge(node, world.reconciled, compacts);
        }
    }
}

#[test]
fn it_heals_all_new_differences_and_sees_none_in_how_replicas_have_compacted() {
    let mut healed = 0;
    for seed in soak::seeds(20) {
        let mut world = World::new(seed, 1 + (seed % 2) as u16, if seed % 3 == 0 { Limits::default() } else { TIGHT });
        write_randomly(&mut world, 200, false);
        world.age(0..1);
        set_floor(&mut world);
        write_randomly(&mut world, 100, false);
        assert_eq!(summary(&world.heal()), (0, 0, vec![]), "seed {seed}");

        write_randomly(&mut world, 100, true);
        let (differing, made_equal, unproven) = summary(&world.heal());
        assert_eq!((made_equal, unproven), (differing, vec![]), "seed {seed}");
        healed += made_equal;

        let all: Vec<_> = world.replicas.iter().map(|replica| facts(&replica.store, world.wall().seconds())).collect();
        assert!(all.iter().all(|facts| *facts == all[0]), "seed {seed}");
        world.floors.clear();
        assert_eq!(summary(&world.heal()), (0, 0, vec![]), "seed {seed}");
    }
    assert!(healed > 0);
}

#[test]
fn golden_messages_of_an_incremental_audit() {
    let mut world = World::with_regions(2);
    world.plant(0..6, Kind::Put, 1, 1);
    set_floor(&mut world);
    world.plant(0..6, Kind::Update, 1, 1);

    world.transcript = Some(Default::default());
    assert_eq!(summary(&world.audit(3, &World::task(true)).unwrap()), (0, 0, vec![]));
    let [calls, replies] = world.transcript.unwrap();
    super::kept::golden("v5/audit-calls", &calls);
    super::kept::golden("v5/audit-replies", &replies);
}
