//! Copies of a repository in another bucket.

use super::fleet::{CHUNKS, Fleet, chunk, day};
use super::*;

pub(super) fn mirror(world: &World, to: &Repository) -> Result<Mirrored> {
    mirror_telling(world, to, &|_, _| {})
}

fn mirror_telling(world: &World, to: &Repository, progress: &(dyn Fn(u64, u64) + Sync)) -> Result<Mirrored> {
    let run = Mirror { id: Uuid::from_u128(0x111), clock: &|| Stamp(BASE), progress };
    world.runtime.block_on(world.repository.mirror(to, &run))
}

/// The first bucket was lost, the nodes began another one, and pieces 1, 2 and 3 of that had the keys of older ones in the copy: a run
/// took them for copied, and the copy had the manifest of the new backup over the log of the old one.
#[test]
fn a_mirror_does_not_take_another_object_for_a_copy() {
    let (old, new) = (world(17, 60), world(18, 60));
    let copy = Repository::new(Arc::new(Memory::default()), CLUSTER);
    mirror(&old, &copy).unwrap();
    let error = mirror(&new, &copy).unwrap_err();
    assert!(error.is_conflict() && error.place.starts_with(layout::LOGS), "{error}");
    assert!(old.runtime.block_on(copy.manifest(new.manifest.backup)).unwrap_err().is_not_found());
    mirror(&old, &copy).unwrap();

    // Of the same length.
    for prefix in [layout::LOGS, layout::PARTS, layout::BACKUPS] {
        let key = old.keys().into_iter().rfind(|key| key.starts_with(prefix)).unwrap();
        let replace = |change: &dyn Fn(&mut Vec<u8>)| {
            let mut bytes = old.runtime.block_on(copy.get(&key)).unwrap().to_vec();
            change(&mut bytes);
            old.runtime.block_on(copy.store().delete(&key)).unwrap();
            old.runtime.block_on(copy.store().create(&key, bytes.into())).unwrap();
        };
        let flip = |bytes: &mut Vec<u8>| *bytes.last_mut().unwrap() ^= 1;
        replace(&flip);
        let error = mirror(&old, &copy).unwrap_err();
        assert!(error.is_conflict() && error.place == key, "{error}");
        replace(&flip);
        mirror(&old, &copy).unwrap();
    }
}

#[tokio::test]
async fn a_clone_is_not_mirrored_into_a_pruned_mirror_of_its_original() {
    let original = Fleet::new(3, 0);
    let clone = Fleet::new(3, 0);
    for node in 1..=3 {
        original.put_chunk(chunk(node, 5 * CHUNKS));
        clone.put_chunk(LogChunkHead { made_at: day(6), ..chunk(node, 1) });
    }
    let copy = Repository::new(original.bucket.clone(), CLUSTER);
    let run = Mirror { id: Uuid::from_u128(0x111), clock: &|| day(6), progress: &|_, _| {} };

    let error = Repository::new(clone.bucket.clone(), CLUSTER).mirror(&copy, &run).await.unwrap_err();
    assert!(error.is_conflict() && error.reason.contains("a clone of this cluster"), "{error}");
    assert_eq!(copy.chunks(NodeId(1), 1).await.unwrap(), [5 * CHUNKS]);
}

/// A prune of the copy removed what a run of mirror had seen there, and that listed it afterwards.
#[test]
fn nobody_prunes_a_copy_that_is_being_extended() {
    let world = world(19, 40);
    let copy = Repository::new(Arc::new(Memory::default()), CLUSTER);
    let try_it = || {
        let prune = prune(7, Retention::default());
        // The run of mirror holds this thread.
        std::thread::scope(|scope| {
            let tried = scope.spawn(|| world.runtime.block_on(copy.prune(&prune, &|| Stamp(BASE + 1))).map(drop));
            tried.join().unwrap()
        })
    };
    let tried = parking_lot::Mutex::new(Vec::new());
    mirror_telling(&world, &copy, &|done, _| {
        if done == 3 {
            tried.lock().push(try_it());
        }
    })
    .unwrap();
    assert!(matches!(&tried.into_inner()[..], [Err(error)] if error.is_conflict()));
    try_it().unwrap();
}

#[test]
fn a_mirror_goes_on_where_it_stopped_and_is_restored_from_alone() {
    let mut world = world(12, 80);
    let bucket = Arc::new(Memory::default());
    let copy = Repository::new(bucket.clone(), CLUSTER);
    let broken = Repository::new(failing(bucket.clone(), Call::Create, 5), CLUSTER);
    mirror(&world, &broken).unwrap_err();
    assert!(world.runtime.block_on(copy.index()).unwrap().entries.is_empty(), "no backup before all of it is there");
    let done = mirror(&world, &copy).unwrap();
    assert!(done.there.0 > 0 && done.copied.0 > 0 && done.backups == 1, "{done:?}");
    let again = mirror(&world, &copy).unwrap();
    assert_eq!((again.copied, again.there.0), ((0, 0), done.copied.0 + done.there.0));
    let at = world.records.last().unwrap().stamp();
    let expected = world.expected(at, TokenRange::ALL);
    world.repository = copy;
    world.bucket = bucket;
    assert_eq!(world.verify(Thoroughness::Bytes), []);
    assert_eq!(world.found(at, TokenRange::ALL), expected);
}

#[test]
fn a_mirror_has_the_log_of_a_node_without_a_part() {
    let world = world(12, 40);
    let chunks = chunks_of(NodeId(4), &state(), &world.records, Position::default());
    for chunk in &chunks {
        let created = world.runtime.block_on(world.repository.store().create(&chunk.head.key(), chunk.encode()));
        assert_eq!(created.unwrap(), Creation::New);
    }

    let copy = Repository::new(Arc::new(Memory::default()), CLUSTER);
    mirror(&world, &copy).unwrap();
    assert_eq!(world.runtime.block_on(copy.chunks(NodeId(4), 1)).unwrap().len(), chunks.len());
}

#[test]
fn a_mirror_copies_no_damage() {
    let world = world(13, 40);
    let file = listed_keys(&world).into_iter().find(|key| key.starts_with(layout::OBJECTS)).unwrap();
    world.spoil(&file, |mut bytes| {
        bytes[40] ^= 1;
        Some(bytes)
    });
    let copy = Repository::new(Arc::new(Memory::default()), CLUSTER);
    let error = mirror(&world, &copy).unwrap_err();
    assert_eq!(error.place, file, "{error}");
}

#[test]
fn a_mirror_onto_its_own_source_is_refused() {
    let world = world(14, 40);
    let error = mirror(&world, &Repository::new(world.bucket.clone(), CLUSTER)).unwrap_err();
    assert!(error.reason.contains("the target is the source itself"), "{error}");
}

fn flip_middle(mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    Some(bytes)
}

#[test]
fn a_mirror_leaves_out_and_records_any_damaged_object() {
    for key in listed_keys(&world(15, 40)) {
        let world = world(15, 40);
        world.spoil(&key, flip_middle);
        let copy = Repository::new(Arc::new(Memory::default()), CLUSTER);
        assert_eq!(mirror(&world, &copy).unwrap_err().place, key);
        world.runtime.block_on(async {
            assert!(copy.store().head(&key).await.unwrap().is_none() && copy.index().await.unwrap().entries.is_empty());
            let known = world.repository.damage().known().await.unwrap();
            let affected = world.repository.damage().affected_in_index(&known).await.unwrap();
            assert_eq!(affected, BTreeMap::from([(world.manifest.backup, BTreeSet::from([key]))]));
        });
    }
}

#[test]
fn a_mirror_and_its_source_repair_each_other() {
    let mut world = world(16, 40);
    let (source, copy) = (world.repository.clone(), Repository::new(Arc::new(Memory::default()), CLUSTER));
    mirror(&world, &copy).unwrap();
    for key in listed_keys(&world) {
        for broken in [&source, &copy] {
            world.repository = broken.clone();
            world.spoil(&key, flip_middle);
            world.repository = source.clone();
            assert!(world.runtime.block_on(broken.damage().update(&key)).unwrap());

            mirror(&world, &copy).unwrap();
            world.runtime.block_on(async {
                assert_eq!(broken.damage().check(&key).await.unwrap(), None, "{key}");
                broken.damage().remove_obsolete().await.unwrap();
                assert_eq!(broken.store().list_all("damage/").await.unwrap(), []);
            });
        }
    }
}
