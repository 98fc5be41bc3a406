//! What is damaged, missing or of another cluster is found and named.

use super::*;

/// Each object missing, cut short or with a flipped byte in turn; multipart objects have no hash but ours (B085).
#[test]
fn b085_every_damaged_object_is_found_by_its_own_hash_and_named() {
    let whole = world(5, 60);
    assert_eq!(whole.verify(Thoroughness::Bytes), []);
    let needed: BTreeSet<String> = listed_keys(&whole);
    for key in &needed {
        for damage in 0..3 {
            let world = world(5, 60);
            world.spoil(key, |mut bytes| match damage {
                0 => None,
                1 => Some(bytes[..bytes.len() - 1].to_vec()),
                _ => {
                    let middle = bytes.len() / 2;
                    bytes[middle] ^= 1;
                    Some(bytes)
                }
            });
            let faults = world.verify(Thoroughness::Bytes);
            assert!(faults.iter().any(|(found, _)| found == key), "{key}, damage {damage}: {faults:?}");
            let quick = world.verify(Thoroughness::Lengths);
            assert!(damage == 2 || quick.iter().any(|(found, _)| found == key), "{key}, damage {damage}, quick");
        }
    }
}

/// An upload failed for good and the backup was reported complete. The manifest is the only definition of a backup: without it there
/// is none, whatever else is there; and one that lists what is not there is refused by name.
#[test]
fn b035_without_a_manifest_there_is_no_backup() {
    let world = world(6, 60);
    world.spoil(&world.manifest.key(), |_| None);
    let moment = world.runtime.block_on(world.repository.moment_of(&Wanted::All, When::Cut, None));
    assert!(moment.map(drop).unwrap_err().is_not_found());
    assert_eq!(world.verify(Thoroughness::Bytes), [(world.manifest.key(), "the object is missing".to_owned())]);
}

#[test]
fn an_object_of_another_cluster_is_refused() {
    let world = world(7, 40);
    let other = Repository::new(world.bucket.clone(), Uuid::from_u128(0xbad));
    let bytes = world.manifest.encode();
    world.runtime.block_on(other.store().create(&world.manifest.key(), bytes)).unwrap();
    let error = world.runtime.block_on(other.manifest(world.manifest.backup)).unwrap_err();
    assert!(error.reason.contains("belongs to cluster"), "{error}");
}
