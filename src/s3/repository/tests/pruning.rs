//! What a prune removes and when, also where it is stopped or held up.

use super::*;

#[test]
fn what_goes_is_condemned_waits_and_goes_then() {
    let world = world(8, 60);
    let second = add_second(&world, 40);
    let stranger = "obj/README";
    world.runtime.block_on(world.repository.store().create(stranger, Bytes::from_static(b"x"))).unwrap();
    let now = Stamp(second.cut.0 + DAY_US);
    let rules = Retention { days: Some(7), ..Retention::default() };
    let before = world.keys();
    let look = world.runtime.block_on(world.repository.look(&prune(1, rules.clone()), now)).unwrap();
    assert_eq!(look.backups, [world.manifest.backup]);
    assert!(look.due.is_empty() && !look.marks.unneeded.is_empty());
    assert_eq!((look.marks.strangers, world.keys()), (vec![stranger.to_owned()], before.clone()), "nothing was done");

    let run = |id, now| world.runtime.block_on(world.repository.prune(&prune(id, rules.clone()), &move || now));
    let first = run(1, now).unwrap();
    assert_eq!(first.removed, (0, 0));
    assert!(before.iter().all(|key| world.keys().contains(key)), "nothing goes at once");
    let index = world.runtime.block_on(world.repository.index()).unwrap();
    assert_eq!(index.entries.iter().map(|entry| entry.backup).collect::<Vec<_>>(), [second.backup]);

    let early = run(2, Stamp(now.0 + DELETION_DELAY_US - 1)).unwrap();
    assert_eq!(early.removed, (0, 0));
    let last = run(3, Stamp(now.0 + DELETION_DELAY_US)).unwrap();
    assert_eq!(last.removed.0 as usize, look.marks.unneeded.len());
    let left = world.keys();
    assert!(look.marks.unneeded.iter().all(|seen| !left.contains(&seen.key)));
    assert!(left.contains(&second.key()) && left.contains(&stranger.to_owned()));
    assert!(!left.iter().any(|key| key.starts_with(layout::DELETION_LISTS)), "{left:?}");
}

/// A backup that was under way used an object of one that was pruned; it completed, and the object was missing.
#[test]
fn b080_what_is_needed_again_when_its_time_has_come_stays() {
    let world = world(9, 60);
    let second = add_second(&world, 40);
    let now = Stamp(second.cut.0 + DAY_US);
    let rules = Retention { days: Some(7), ..Retention::default() };
    let run = |id, now| world.runtime.block_on(world.repository.prune(&prune(id, rules.clone()), &move || now));
    run(1, now).unwrap();
    // It began before the publication, and completes after it: with all the objects that are condemned by now.
    let third = again(&world, 0xb3, Stamp(now.0 + 1), Scope::All);
    let later = Stamp(now.0 + DELETION_DELAY_US);
    let pruned = run(2, later).unwrap();
    assert!(pruned.removed.0 > 0, "the manifest and the parts of the first one");
    let quick = world.runtime.block_on(world.repository.verify(third.backup, Thoroughness::Bytes, &|_, _| {})).unwrap();
    assert_eq!(quick.faults, []);
    let index = world.runtime.block_on(world.repository.index()).unwrap();
    assert!(index.entries.iter().any(|entry| entry.backup == third.backup), "it is in the index again");
}

/// The backup that a restore reads was let go, and the restore was held up for longer than a prune waits.
#[test]
fn b080_a_backup_that_is_restored_from_stays_until_that_is_over() {
    let world = world(20, 60);
    let second = add_second(&world, 40);
    let now = Stamp(second.cut.0 + DAY_US);
    let rules = Retention { days: Some(7), ..Retention::default() };
    let run =
        |id, now| world.runtime.block_on(world.repository.prune(&prune(id, rules.clone()), &move || now)).unwrap();
    run(1, now);
    let hold = |until| {
        let held = world.repository.hold(Uuid::from_u128(0xe5), world.manifest.backup, until);
        world.runtime.block_on(held).unwrap();
    };
    let later = Stamp(now.0 + 2 * DELETION_DELAY_US);
    hold(now);
    hold(Stamp(later.0 + 1));
    assert_eq!(run(2, later).removed.0, 0);
    assert_eq!(world.verify(Thoroughness::Bytes), []);
    run(3, Stamp(later.0 + 1));
    assert!(run(4, Stamp(later.0 + 1 + DELETION_DELAY_US)).removed.0 > 0);
    assert!(!world.keys().contains(&world.manifest.key()));
}

#[test]
fn a_run_that_stops_anywhere_is_gone_on_with_by_the_next() {
    for fails_at in 0..40 {
        let world = world(10, 40);
        let second = add_second(&world, 40);
        let now = Stamp(second.cut.0 + DAY_US);
        let later = Stamp(now.0 + DELETION_DELAY_US);
        let rules = Retention { days: Some(7), ..Retention::default() };
        world.runtime.block_on(world.repository.prune(&prune(1, rules.clone()), &move || now)).unwrap();
        let repository = Repository::new(failing(world.bucket.clone(), Call::Delete, fails_at), CLUSTER);
        let outcome = world.runtime.block_on(repository.prune(&prune(2, rules.clone()), &move || later));
        assert!(!world.keys().contains(&world.manifest.key()) || outcome.is_err(), "manifests go first");
        world
            .runtime
            .block_on(world.repository.prune(&prune(3, rules.clone()), &move || later))
            .map(drop)
            .unwrap_or_else(|_| {
                // The run before did not give the lease back: its time has to pass.
                let then = Stamp(later.0 + DAY_US);
                world.runtime.block_on(world.repository.prune(&prune(3, rules.clone()), &move || then)).unwrap();
            });
        let left = world.runtime.block_on(world.repository.look(&prune(4, rules), later)).unwrap();
        assert_eq!(left.marks.unneeded, [], "stopped at delete {fails_at}");
        if outcome.is_ok() {
            return;
        }
    }
}

/// A run was stopped in the middle for hours and went on where it had been. Meanwhile another one had let go of the
/// list of what is condemned, and backups had taken up again what this one removed.
#[test]
fn a_prune_that_was_held_up_for_long_removes_nothing_more() {
    let world = world(21, 60);
    let second = add_second(&world, 40);
    let now = Stamp(second.cut.0 + DAY_US);
    let later = Stamp(now.0 + DELETION_DELAY_US);
    let rules = Retention { days: Some(7), ..Retention::default() };
    world.runtime.block_on(world.repository.prune(&prune(1, rules.clone()), &move || now)).unwrap();
    let deletions = Arc::new(AtomicU64::new(0));
    let count = deletions.clone();
    let counting = Faulty::new(world.bucket.clone(), move |call, _| {
        count.fetch_add(u64::from(call == Call::Delete), Ordering::Relaxed);
        None
    });
    let repository = Repository::new(Arc::new(counting), CLUSTER);
    let held_up = || Stamp(later.0 + if deletions.load(Ordering::Relaxed) < 2 { 0 } else { LEASE_US });
    let error = world.runtime.block_on(repository.prune(&prune(2, rules.clone()), &held_up)).unwrap_err();
    assert!(error.is_conflict() && error.reason.contains("was suspended"), "{error}");
    assert_eq!(deletions.load(Ordering::Relaxed), 2);
    let again = world.runtime.block_on(repository.prune(&prune(3, rules), &held_up)).unwrap();
    assert!(again.removed.0 > 0, "who begins again goes on with it");
}

#[test]
fn a_prune_gives_back_no_lease_that_another_run_has_by_now() {
    let world = world(22, 40);
    let (now, other) = (Stamp(BASE), Uuid::from_u128(0x99));
    let lease = Lease { cluster: CLUSTER, holder: other, until: Stamp(BASE + DAY_US) };
    let (bucket, key) = (world.bucket.clone(), format!("{}/{}", layout::cluster_prefix(CLUSTER), layout::LEASE));
    let taking = Faulty::new(world.bucket.clone(), move |call, _| {
        if call == Call::List {
            bucket.put(&key, lease.encode());
        }
        None
    });
    let repository = Repository::new(Arc::new(taking), CLUSTER);
    world.runtime.block_on(repository.prune(&prune(1, Retention::default()), &move || now)).unwrap();
    let found = world.runtime.block_on(repository.get(layout::LEASE)).unwrap();
    assert_eq!(Lease::decode(&found).unwrap(), lease);
}
