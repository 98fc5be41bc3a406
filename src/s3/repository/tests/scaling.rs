//! The costs of plans, loads and prunes, counted at one and ten times the nodes and days.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use trefoil_backup::objects::mark::Retention;
use trefoil_backup::objects::{DeletionList, LogChunkHead, StateAt, layout};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, Stamp, Vnode};
use trefoil_storage::commitlog::Position;
use uuid::Uuid;

use super::fleet::{CHUNKS, Fleet, LIVE_FILES, NEW_FILES, backup_of, chunk, day, with_keyspace};
use super::slow::Slow;
use super::{CLUSTER, TABLE, failing, prune};
use crate::repository::prune::Bounds;
use crate::repository::prune::lease::LEASE_US;
use crate::repository::{BadFile, DELETION_DELAY_US, FileCounts, Prune, Repository, Wanted, When};
use crate::{Call, Faulty};

pub(super) const LATENCY: Duration = Duration::from_millis(25);

/// Nodes and days.
const SIZES: [(u32, u64); 2] = [(3, 3), (30, 30)];

pub(super) fn behind(fleet: &Fleet, latency: Duration) -> (Arc<Slow>, Repository) {
    let store = Arc::new(Slow::new(fleet.bucket.clone(), latency));
    (store.clone(), Repository::new(store, CLUSTER))
}

pub(super) fn direct(fleet: &Fleet) -> Repository {
    Repository::new(fleet.bucket.clone(), CLUSTER)
}

pub(super) async fn keys(fleet: &Fleet, prefix: &str) -> Vec<String> {
    let repository = direct(fleet);
    let listed = repository.store().list_all(prefix).await.unwrap();
    listed.into_iter().map(|listed| listed.key).collect()
}

async fn lists(fleet: &Fleet) -> Vec<DeletionList> {
    let (repository, mut lists) = (direct(fleet), Vec::new());
    for key in keys(fleet, layout::DELETION_LISTS).await {
        lists.push(DeletionList::decode(&key, &repository.get(&key).await.unwrap()).unwrap());
    }
    lists
}

fn keeping(id: u128, days: u64) -> Prune {
    prune(id, Retention { days: Some(days as u32), ..Retention::default() })
}

/// The objects that only the backups of the first `days` need.
fn expired_objects(nodes: u32, days: u64) -> u64 {
    days * (1 + u64::from(nodes) * (1 + CHUNKS + NEW_FILES))
}

fn when_due(marked_at: Stamp) -> Stamp {
    Stamp(marked_at.0 + DELETION_DELAY_US)
}

#[tokio::test(start_paused = true)]
async fn a_plan_reads_one_day_of_headers_and_a_load_only_those_of_its_replicas() {
    for (nodes, days) in SIZES {
        let fleet = Fleet::new(nodes, days);
        // Only one chunk of one log records the newest metadata.
        let (newer, head) = (with_keyspace(&fleet.state, "later"), chunk(nodes, CHUNKS + 7));
        let states = vec![StateAt { applied_at: head.reported, state: newer.encode().into() }];
        fleet.put_chunk(LogChunkHead { states, ..head });
        let (store, repository) = behind(&fleet, LATENCY);
        let plan = repository.summarizing().moment_of(&Wanted::All, When::At(day(2)), None).await.unwrap();
        let cost = store.take_cost();
        assert!(cost.requests <= 2 + u64::from(nodes) * (CHUNKS + 16) && cost.listings == 0, "{cost:?}");
        assert!(cost.chain <= 10 + cost.requests / 64, "{cost:?}");
        assert!(plan.sources.values().all(|source| source.chunks.len() <= 10 && source.part.files.is_empty()));
        let (logs, state_chunk) = (plan.logs(), plan.findings.state_chunk);
        assert_eq!((logs.len(), state_chunk), (nodes as usize, Some((NodeId(nodes), CHUNKS + 7))));
        assert!(logs.values().all(|last| *last == 2 * CHUNKS) && plan.state.epoch() == newer.epoch());

        let slice = (fleet.keyspace(), Vnode(0));
        let replicas = |state: &ClusterState| -> BTreeSet<NodeId> {
            let replicas = state.ring().replicas_of(state.schema().keyspace(slice.0).unwrap(), slice.1);
            replicas.nodes.iter().map(|replica| replica.node).collect()
        };
        let load = repository.moment_again_of((day(2), backup_of(1)), &logs, state_chunk, replicas).await.unwrap();
        assert_eq!(store.take_cost().requests, 2 + 3 * (1 + CHUNKS), "at {nodes} nodes");
        assert_eq!((load.state.epoch(), load.copies(slice)), (newer.epoch(), plan.copies(slice)));
        for source in load.sources.values() {
            assert_eq!((source.chunks.len() as u64, source.part.files.len() as u64), (CHUNKS, LIVE_FILES));
        }
    }
}

#[tokio::test]
async fn a_plan_finds_a_gap_or_damage_in_any_chunk() {
    for number in [CHUNKS + 2, CHUNKS + 21, 2 * CHUNKS] {
        let fleet = Fleet::new(3, 3);
        let repository = direct(&fleet).summarizing();
        let plan = async || repository.moment_of(&Wanted::All, When::At(day(2)), None).await.map(drop);
        repository.store().delete(&layout::chunk(NodeId(1), number)).await.unwrap();
        plan().await.unwrap();
        fleet.put_chunk(LogChunkHead { from: Position { segment: 1, offset: number }, ..chunk(2, number) });
        let reason = plan().await.unwrap_err().reason;
        for node in [1, 2] {
            assert!(reason.contains(&format!("node n{node} has a gap before chunk {number}")), "{reason}");
        }
        let key = layout::chunk(NodeId(2), number);
        fleet.put(&key, Bytes::from_static(b"damaged"));
        assert_eq!(plan().await.unwrap_err().place, key);
    }
}

/// Logs that are read later would otherwise reach further, and look like writes that an outage has stranded.
#[tokio::test]
async fn the_latest_time_ignores_chunks_that_arrive_while_it_is_found() {
    let fleet = Fleet::new(3, 3);
    let writer = fleet.clone();
    let growing = Faulty::new(fleet.bucket.clone(), move |call, key| {
        if call == Call::Get && key.contains("/log/") {
            (1..=3).for_each(|node| writer.put_chunk(chunk(node, 3 * CHUNKS + 1)));
        }
        None
    });
    let repository = Repository::new(Arc::new(growing), CLUSTER);
    assert_eq!(repository.moment_of(&Wanted::All, When::Latest, None).await.unwrap().at, day(3));
}

#[tokio::test(start_paused = true)]
async fn the_files_of_a_backup_are_checked_concurrently_and_those_of_the_previous_one_are_skipped() {
    for nodes in [3, 30] {
        let fleet = Fleet::new(nodes, 2);
        let (store, repository) = behind(&fleet, LATENCY);
        let previous = repository.manifest(backup_of(0)).await.unwrap();
        let manifest = repository.manifest(backup_of(1)).await.unwrap();
        let (nodes, files) = (u64::from(nodes), u64::from(nodes) * LIVE_FILES);
        for (previous, requests) in [(None, nodes + files), (Some(&previous), nodes * (2 + NEW_FILES))] {
            store.take_cost();
            let checked = repository.check_files(&manifest, None, previous).await.unwrap();
            assert_eq!(checked, Ok(FileCounts::from([(TABLE, (files, files))])));
            let cost = store.take_cost();
            assert!(cost.requests == requests && cost.chain <= 5 + requests / 20, "{cost:?}");
        }
        let key = repository.parts(&manifest).await.unwrap()[0].files.last().unwrap().key();
        repository.store().delete(&key).await.unwrap();
        let checked = repository.check_files(&manifest, None, Some(&previous)).await.unwrap();
        assert_eq!(checked, Err(BadFile { key, expected: 1, found: None }));
    }
}

#[tokio::test(start_paused = true)]
async fn a_plan_counts_all_files_and_checks_a_bounded_sample() {
    for (nodes, sampled) in [(5, 100), (50, 250)] {
        let fleet = Fleet::new(nodes, 1);
        let (store, repository) = behind(&fleet, LATENCY);
        let (manifest, tables) = (repository.manifest(backup_of(0)).await.unwrap(), BTreeSet::from([TABLE]));
        let (nodes, files) = (u64::from(nodes), u64::from(nodes) * LIVE_FILES);
        store.take_cost();
        let counted = repository.sample_files(&manifest, &tables).await.unwrap();
        assert_eq!(counted, Ok(FileCounts::from([(TABLE, (files, files))])));
        assert_eq!(store.take_cost().requests, nodes + sampled, "each part once, and the sample");
        let key = repository.parts(&manifest).await.unwrap()[0].files[0].key();
        repository.store().delete(&key).await.unwrap();
        let checked = repository.sample_files(&manifest, &tables).await.unwrap();
        assert_eq!(checked, Err(BadFile { key, expected: 1, found: None }));
    }
}

#[tokio::test(start_paused = true)]
async fn a_prune_holds_a_bounded_number_of_keys_and_deletes_in_batches() {
    let bounds = Bounds { lists_objects: false, files_max: 1_000, list_keys_max: 100 };
    for (nodes, days) in SIZES {
        let fleet = Fleet::new(nodes, days);
        let (store, repository) = behind(&fleet, LATENCY);
        let (objects, expired) = (keys(&fleet, "").await.len() as u64, expired_objects(nodes, days - days / 3));
        for (id, now) in [(1, day(days)), (2, when_due(day(days)))] {
            let report = repository.pruner(&keeping(id, days / 3), bounds).run(&move || now).await.unwrap();
            let (counts, cost) = (&report.counts, store.take_cost());
            if id == 1 {
                assert_eq!((counts.unneeded.0, counts.waiting.0, counts.removed.0), (expired, expired, 0));
                assert_eq!(counts.needed.0 + counts.young.0 + expired, objects + 1, "each once, and the lease");
                let is_small = |list: &DeletionList| list.keys.len() <= 100 || list.prune == Uuid::from_u128(1);
                assert!(lists(&fleet).await.iter().all(is_small));
            } else {
                assert_eq!((counts.due.0, counts.removed.0), (expired, expired));
            }
            assert!(cost.requests <= 150 + objects / 10 && cost.chain <= 60 + objects / 200, "{cost:?} of {objects}");
            assert!(cost.deletes <= u64::from(nodes) + 19, "one for each partition, and three: {cost:?}");
            // A page, a batch of deletions, a list that is read and one that is written.
            assert!(report.keys_held_max <= 2_200 && report.files_held_max <= 1_000);
        }
        let left = keys(&fleet, "").await;
        let left = left.iter().filter(|key| !key.starts_with(layout::DELETION_LISTS)).count() as u64;
        assert_eq!(left, objects + 2 - expired, "with the lease and the record of what was pruned");
        // Even the backups that the second run has only marked are intact.
        let repository = direct(&fleet);
        for today in days - days / 3..days {
            let moment = repository.moment(day(today + 1), backup_of(today)).await.unwrap();
            assert!(moment.logs().values().all(|last| *last == (today + 1) * CHUNKS));
            repository.check_files(&moment.manifest, None, None).await.unwrap().unwrap();
        }
    }
}

#[tokio::test]
async fn the_single_list_of_an_earlier_release_is_honoured() {
    let fleet = Fleet::new(3, 3);
    let (repository, now) = (direct(&fleet), day(3));
    let unneeded = repository.look(&keeping(1, 1), now).await.unwrap().marks.unneeded;
    let marked = unneeded.into_iter().map(|object| object.key).collect();
    let list = DeletionList { cluster: CLUSTER, prune: Uuid::from_u128(1), published_at: now, keys: marked };
    fleet.put(&list.key(), list.encode());
    let early = repository.prune_counting(&keeping(2, 1), &move || Stamp(when_due(now).0 - 1)).await.unwrap();
    assert_eq!((early.waiting.0, early.removed.0), (expired_objects(3, 2), 0));
    assert_eq!(lists(&fleet).await, [list]);
    let due = repository.prune_counting(&keeping(3, 1), &move || when_due(now)).await.unwrap();
    assert_eq!((due.removed.0, lists(&fleet).await.len()), (expired_objects(3, 2), 0));
}

#[tokio::test]
async fn marking_that_stops_anywhere_has_marked_manifests_first_and_continues_under_the_same_id() {
    let bounds = Bounds { lists_objects: false, files_max: 1_000, list_keys_max: 40 };
    for fails_at in [0, 1, 2, 5, 12] {
        let (fleet, now) = (Fleet::new(3, 3), day(3));
        let broken = Repository::new(failing(fleet.bucket.clone(), Call::Create, fails_at), CLUSTER);
        assert!(broken.pruner(&keeping(1, 1), bounds).run(&move || now).await.is_err());
        let written = lists(&fleet).await;
        assert!(written.first().is_none_or(|list| list.keys.contains(&layout::backup(backup_of(0)))));
        let repository = direct(&fleet);
        repository.pruner(&keeping(1, 1), bounds).run(&move || now).await.unwrap();
        let marks: usize = lists(&fleet).await.iter().map(|list| list.keys.len()).sum();
        assert_eq!(marks as u64, expired_objects(3, 2), "each once");
        let due = repository.prune_counting(&keeping(2, 1), &move || when_due(now)).await.unwrap();
        assert_eq!((due.removed.0, lists(&fleet).await.len()), (expired_objects(3, 2), 0));
    }
}

#[tokio::test]
async fn a_manifest_keeps_its_mark_as_long_as_the_objects_that_it_lists() {
    let (fleet, now) = (Fleet::new(3, 3), day(3));
    let repository = direct(&fleet);
    repository.prune_counting(&keeping(1, 1), &move || now).await.unwrap();
    // The run has reached the logs and SSTables ten minutes after the manifests.
    let late = Stamp(now.0 + 600_000_000);
    fleet.bucket.set_now_s(late.0 / 1_000_000);
    for list in lists(&fleet).await.iter().filter(|list| list.prune != Uuid::from_u128(1)) {
        fleet.put(&list.key(), list.encode());
    }
    let all_kept = repository.prune_counting(&keeping(2, 30), &move || when_due(now)).await.unwrap();
    assert_eq!(all_kept.removed.0, 0);
    let expired = repository.prune_counting(&keeping(3, 1), &move || when_due(late)).await.unwrap();
    assert_eq!((expired.removed.0, lists(&fleet).await.len()), (expired_objects(3, 2), 0));
}

#[tokio::test(start_paused = true)]
async fn a_prune_that_outlasts_its_lease_renews_it() {
    let fleet = Fleet::new(3, 3);
    direct(&fleet).prune_counting(&keeping(1, 1), &|| day(3)).await.unwrap();
    let ((_, repository), began) = (behind(&fleet, Duration::from_secs(90)), Instant::now());
    let clock = move || Stamp(when_due(day(3)).0 + began.elapsed().as_micros() as i64);
    let counts = repository.prune_counting(&keeping(2, 1), &clock).await.unwrap();
    assert!(began.elapsed().as_micros() as i64 > 2 * LEASE_US);
    assert_eq!(counts.removed.0, expired_objects(3, 2));
}
