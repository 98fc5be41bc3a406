//! Index files in prunes and mirrors.

use trefoil_model::codec::sha256::Sha256;

use super::mirroring::mirror;
use super::*;

/// Adds an index file with this content to the first part of a backup, and returns its key.
fn add_index_file(world: &World, mut manifest: Manifest, content: &'static str) -> String {
    let mut part = world.runtime.block_on(world.repository.parts(&manifest)).unwrap().remove(0);
    let mut file = part.files[0].clone();
    file.meta.id = Uuid::from_u128(u128::MAX);
    file.meta.table = TableId(Uuid::from_u128(0x1d));
    file.meta.hash = Sha256::of(content);
    file.meta.bytes = content.len() as u64;
    part.sections.index_files.insert(file.meta.id, part.files[0].meta.id);
    part.files.push(file.clone());

    let encoded = part.encode();
    let (files, file_bytes) = (part.files.len() as u64, part.bytes());
    manifest.parts[0] = ListedPart { node: part.node, object: Listed::of(&encoded), files, file_bytes };
    for (key, bytes) in [(file.key(), Bytes::from(content)), (part.key(), encoded), (manifest.key(), manifest.encode())]
    {
        world.bucket.put(&format!("{CLUSTER}/{key}"), bytes);
    }
    file.key()
}

#[test]
fn a_prune_removes_only_the_index_files_of_expired_backups() {
    let world = world(8, 60);
    let second = add_second(&world, 40);
    let now_us = second.cut.0 + DAY_US;
    let expired = add_index_file(&world, world.manifest.clone(), "a dropped index");
    let kept = add_index_file(&world, second, "a new index of the same SSTable");

    for (id, now) in [(1, Stamp(now_us)), (2, Stamp(now_us + DELETION_DELAY_US))] {
        let rules = Retention { days: Some(7), ..Retention::default() };
        world.runtime.block_on(world.repository.prune(&prune(id, rules), &move || now)).unwrap();
    }
    assert_eq!([expired, kept].map(|key| world.keys().contains(&key)), [false, true]);
}

#[test]
fn a_lost_index_file_is_recorded_and_keeps_no_backup_out_of_the_mirror() {
    for remains in [None, Some(b"other".to_vec())] {
        let mut world = world(15, 40);
        let key = add_index_file(&world, world.manifest.clone(), "terms");
        world.spoil(&key, |_| remains);

        let copy = Repository::new(Arc::new(Memory::default()), CLUSTER);
        assert_eq!(mirror(&world, &copy).unwrap().backups, 1);
        assert!(world.runtime.block_on(world.repository.damage().known()).unwrap().contains(&key));

        world.repository = copy;
        let cut = world.manifest.cut;
        assert!(!world.keys().contains(&key));
        assert_eq!(world.found(cut, TokenRange::ALL), world.expected(cut, TokenRange::ALL));
    }
}
