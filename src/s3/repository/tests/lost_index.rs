//! The index that is derived from the manifests.

use trefoil_backup::objects::formats::maintenance::PRUNED;

use super::*;

fn listed(world: &World) -> Vec<Uuid> {
    let repository = Repository::new(world.repository.bucket.clone(), CLUSTER);
    world.runtime.block_on(repository.index()).unwrap().entries.iter().map(|entry| entry.backup).collect()
}

fn stored(world: &World, key: &str) -> Vec<u8> {
    world.runtime.block_on(world.repository.get(key)).unwrap().to_vec()
}

#[test]
fn no_flipped_bit_hides_a_backup_and_a_newer_format_is_refused() {
    let world = world(8, 60);
    let second = add_second(&world, 40);
    let intact = stored(&world, layout::INDEX);

    for at in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[at] ^= 2;
        world.spoil(layout::INDEX, |_| Some(damaged.clone()));
        assert_eq!(listed(&world), [world.manifest.backup, second.backup], "byte {at}");
    }

    let mut newer = intact[..intact.len() - 32].to_vec();
    newer[8] = 2;
    newer.extend(Listed::of(&newer).hash);
    world.spoil(layout::INDEX, |_| Some(newer.clone()));
    assert!(world.runtime.block_on(world.repository.change_index(|_| ())).is_err());
    assert_eq!(stored(&world, layout::INDEX), newer);
}

#[test]
fn a_backup_that_a_prune_has_given_up_does_not_return() {
    for lost in [PRUNED, layout::DELETION_LISTS] {
        let world = world(8, 60);
        let second = add_second(&world, 40);
        let now = Stamp(second.cut.0 + DAY_US);
        let rules = Retention { days: Some(7), ..Retention::default() };
        let run = |id, now| world.runtime.block_on(world.repository.prune(&prune(id, rules.clone()), &move || now));
        run(1, now).unwrap();
        assert!(world.keys().contains(&world.manifest.key()));

        for key in world.keys().iter().filter(|key| key.starts_with(lost) || *key == layout::INDEX) {
            world.spoil(key, |_| None);
        }
        assert_eq!(listed(&world), [second.backup], "without {lost}");

        run(2, Stamp(now.0 + DELETION_DELAY_US)).unwrap();
        run(3, Stamp(now.0 + 2 * DELETION_DELAY_US)).unwrap();
        assert!(!world.keys().contains(&world.manifest.key()));
        assert_eq!(Index::decode(&stored(&world, layout::INDEX).into()).unwrap().entries, [IndexEntry::of(&second)]);

        let parts = world.runtime.block_on(world.repository.parts(&second)).unwrap();
        let left = world.keys();
        assert!(!parts[0].files.is_empty() && parts[0].files.iter().all(|file| left.contains(&file.key())));
    }
}

#[test]
fn a_damaged_manifest_is_named_and_hides_no_other() {
    let world = world(8, 60);
    let second = add_second(&world, 40);
    world.spoil(layout::INDEX, |_| None);
    world.spoil(&second.key(), |_| Some(b"damaged".to_vec()));

    assert_eq!(listed(&world), [world.manifest.backup]);
    let warning = world.runtime.block_on(world.repository.find_index()).unwrap().warning().unwrap();
    assert!(warning.contains(&second.key()), "{warning}");

    world.spoil(&world.manifest.key(), |_| None);
    let error = world.runtime.block_on(world.repository.index()).unwrap_err();
    assert!(error.to_string().contains(&second.key()), "{error}");
}

#[test]
fn an_older_version_of_the_index_hides_no_backup_from_a_restore() {
    let world = world(8, 60);
    let older = stored(&world, layout::INDEX);
    let second = again(&world, 0xb2, Stamp(world.manifest.cut.0 + 1), Scope::All);
    world.runtime.block_on(world.repository.change_index(|index| index.add(IndexEntry::of(&second)))).unwrap();
    let checked = || world.runtime.block_on(world.repository.find_checked_index()).unwrap();
    assert_eq!(checked().warning(), None);

    world.spoil(layout::INDEX, |_| Some(older));
    assert_eq!(listed(&world), [world.manifest.backup]);
    assert!(checked().warning().unwrap().contains("outdated"));
    let newest = world.runtime.block_on(world.repository.moment_of(&Wanted::All, When::Cut, None)).unwrap();
    assert_eq!(newest.manifest.backup, second.backup);
}
