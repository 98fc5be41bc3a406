//! The recovery point agrees with restores, at a bounded cost in requests.

use trefoil_backup::objects::{Absent, FollowedBackup, IndexEntry, RequiredRegions, Scope, restorable};

use super::{
    Arc, CLUSTER, Call, Faulty, LogChunk, NodeId, Position, Repository, Stamp, Wanted, When, World, again, layout,
    state, world,
};

/// Follows the logs to their ends, and returns the restorable time.
fn follow(world: &World, repository: &Repository, followed: &mut Vec<FollowedBackup>) -> Stamp {
    world.runtime.block_on(async {
        let mut is_at_end = false;
        while !is_at_end {
            let entries = repository.index().await.unwrap().entries;
            is_at_end = repository.follow(followed, &state(), &entries, &Default::default()).await.unwrap();
        }
    });
    restorable(followed, &Default::default(), &state())[0].through().unwrap()
}

#[test]
fn following_reads_each_chunk_once_and_then_costs_one_request_per_log() {
    let world = world(3, 400);
    let store = Arc::new(Faulty::new(world.bucket.clone(), |_, _| None));
    let (repository, mut followed) = (Repository::new(store.clone(), CLUSTER), Vec::new());
    let latest = world.runtime.block_on(world.repository.moment_of(&Wanted::All, When::Latest, None)).unwrap().at;
    assert_eq!(follow(&world, &repository, &mut followed), latest);
    let mut calls = store.take_calls();
    assert!(calls.len() > 50 && calls.iter().all(|(call, _)| *call == Call::Get), "{calls:?}");
    calls.sort_by_key(|(_, key)| key.clone());
    assert!(calls.windows(2).all(|pair| pair[0].1 != pair[1].1), "{calls:?}");

    assert_eq!(follow(&world, &repository, &mut followed), latest);
    assert_eq!(store.take_calls().len(), 1 + 3, "the index, and the next chunk of each log");

    let newer = again(&world, 0xb2, Stamp(world.manifest.cut.0 + 1), Scope::All);
    world.runtime.block_on(world.repository.change_index(|index| index.add(IndexEntry::of(&newer)))).unwrap();
    assert_eq!(follow(&world, &repository, &mut followed), latest);
    assert_eq!((followed.len(), followed[0].backup), (1, newer.backup));
    assert_eq!(store.take_calls().len(), 2 + 3, "a new backup adds only its manifest");
}

#[test]
fn gaps_in_a_quorum_freeze_the_recovery_point_and_make_latest_ask_for_a_choice() {
    let world = world(3, 400);
    for node in [1, 2].map(NodeId) {
        let listed = world.manifest.chunks.iter().filter(|chunk| chunk.node == node);
        let key = layout::chunk(node, listed.map(|chunk| chunk.number).max().unwrap() + 3);
        world.spoil(&key, |bytes| {
            let mut chunk = LogChunk::decode(&key, &bytes.into()).unwrap();
            chunk.head.from = Position { offset: chunk.head.from.offset + 1, ..chunk.head.from };
            Some(chunk.encode().to_vec())
        });
    }
    let frozen = follow(&world, &world.repository, &mut Vec::new());
    assert!(world.manifest.cut < frozen && frozen < world.records.last().unwrap().stamp());
    let moment = |regions: &[&str], when| {
        let required = RequiredRegions::only(regions.iter().map(ToString::to_string));
        let repository = world.repository.clone().with_required_regions(required);
        world.runtime.block_on(repository.moment_of(&Wanted::All, when, None))
    };
    let refusal = moment(&[], When::Latest).map(drop).unwrap_err().reason;
    assert!(refusal.contains(&format!("--at {} accepts", frozen.0)), "{refusal}");
    assert!(moment(&[], When::At(frozen)).is_ok() && moment(&[], When::At(Stamp(frozen.0 + 1))).is_err());
    let chosen = moment(&["eu"], When::Latest).unwrap();
    assert!(chosen.at == frozen && chosen.left_out(frozen).unwrap().is_some());
    let unknown = moment(&["asia"], When::Latest).map(drop).unwrap_err().reason;
    assert_eq!(unknown, "the cluster had no region \"asia\"; its regions were eu");
}

#[test]
fn latest_notices_the_log_of_a_node_that_was_absent_from_the_backup() {
    let world = world(3, 400);
    let mut manifest = world.manifest.clone();
    manifest.parts.pop();
    manifest.chunks.retain(|chunk| chunk.node != NodeId(3));
    manifest.absent.push(Absent { node: NodeId(3), reason: String::new() });
    world.spoil(&manifest.key(), |_| Some(manifest.encode().to_vec()));
    // The other two archived nothing after the backup.
    let listed: Vec<String> = manifest.chunks.iter().map(|chunk| layout::chunk(chunk.node, chunk.number)).collect();
    for key in world.keys().iter().filter(|key| !listed.contains(key)) {
        if layout::parse_chunk(key).is_some_and(|(node, _)| node != NodeId(3)) {
            world.spoil(key, |_| None);
        }
    }
    let refused = world.runtime.block_on(world.repository.moment_of(&Wanted::All, When::Latest, None)).map(drop);
    assert!(refused.unwrap_err().reason.starts_with("--latest would lose data"));
}
