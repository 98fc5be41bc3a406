//! What keeps a restore's work small: checkpoints as its base, and the token bounds in parts.

use trefoil_backup::objects::checkpoints::{CHECKPOINT_TAG, checkpoint_id};
use trefoil_model::{Token, Vnode};

use super::*;

/// Rewrites the parts with the true bounds of their files, and returns those by key.
fn add_bounds(world: &World) -> BTreeMap<String, (Token, Token)> {
    let mut manifest = world.manifest.clone();
    let moment = Arc::new(world.runtime.block_on(world.repository.moment(manifest.cut, manifest.backup)).unwrap());
    let table = TableAt::new(&world.repository, &moment, (world.table.keyspace, TABLE), world.runtime.handle().clone());
    let mut by_key = BTreeMap::new();
    for listed in &mut manifest.parts {
        let mut part = moment.sources[&listed.node].part.clone();
        for file in &part.files {
            let (first, last) = table.sstable(file).unwrap().stats().keys.clone().unwrap();
            part.sections.token_bounds.insert(file.meta.id, (first.token(), last.token()));
            by_key.insert(format!("{CLUSTER}/{}", file.key()), (first.token(), last.token()));
        }
        let body = part.encode();
        listed.object = Listed::of(&body);
        world.spoil(&part.key(), |_| Some(body.to_vec()));
    }
    world.spoil(&manifest.key(), |_| Some(manifest.encode().to_vec()));
    by_key
}

#[test]
fn a_read_opens_only_the_files_whose_bounds_overlap_it() {
    for seed in 0..3 {
        let world = world(seed, 40);
        let (bounds, at) = (add_bounds(&world), world.manifest.cut);
        let store = Arc::new(Faulty::new(world.bucket.clone(), |_, _| None));
        let repository = Repository::new(store.clone(), CLUSTER);
        let moment = Arc::new(world.runtime.block_on(repository.moment(at, world.manifest.backup)).unwrap());
        let touching = |range: TokenRange| {
            let overlaps = |(first, last): (Token, Token)| {
                range.after < Some(last) && range.up_to.is_none_or(|up_to| first <= up_to)
            };
            bounds.iter().filter(|(_, it)| overlaps(**it)).map(|(key, _)| key.clone()).collect::<Vec<String>>()
        };
        let (fine, coarse) = (VnodeBits::new(5).unwrap(), moment.vnode_bits());
        for range in (0..fine.count()).map(|vnode| fine.range(Vnode(vnode))) {
            let place = (world.table.keyspace, TABLE);
            let table = Arc::new(TableAt::new(&repository, &moment, place, world.runtime.handle().clone()));
            assert_eq!(all(table.rows(range)), world.expected(at, range), "seed {seed}, {range:?}");
            let (calls, allowed) = (store.take_calls(), touching(range));
            assert!(calls.iter().all(|(_, key)| !key.contains("/obj/") || allowed.contains(key)), "{calls:?}");
        }
        let most = (0..coarse.count()).map(|vnode| touching(coarse.range(Vnode(vnode))).len()).max();
        assert_eq!(Some(moment.point().files_per_vnode_max(TABLE)), most);
    }
}

#[test]
fn a_restore_to_a_time_starts_from_a_checkpoint_and_one_without_a_time_does_not() {
    let world = world(16, 120);
    let (id, cut) = (checkpoint_id(CLUSTER, 1), Stamp(world.manifest.cut.0 + 1));
    let checkpoint = Manifest { tag: CHECKPOINT_TAG.to_owned(), ..again(&world, id.as_u128(), cut, Scope::All) };
    world.spoil(&checkpoint.key(), |_| Some(checkpoint.encode().to_vec()));
    world.runtime.block_on(world.repository.change_index(|index| index.add(IndexEntry::of(&checkpoint)))).unwrap();
    let base = |when: When, backup: Option<Uuid>| {
        world.runtime.block_on(world.repository.moment_of(&Wanted::All, when, backup)).unwrap().manifest.backup
    };
    assert_eq!([base(When::At(cut), None), base(When::Latest, None), base(When::Cut, Some(id))], [id; 3]);
    assert_eq!([base(When::Cut, None), base(When::At(world.manifest.cut), None)], [world.manifest.backup; 2]);
}
