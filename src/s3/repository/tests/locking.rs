//! Under Object Lock, a backup's objects are locked at least as long as its manifest.

use super::fleet::{self, Fleet, backup_of, day};
use super::mirroring::mirror;
use super::*;

const DAY_S: i64 = DAY_US / 1_000_000;
pub(super) const RETENTION_S: i64 = 30 * DAY_S;

pub(super) async fn until_s(repository: &Repository, key: &str) -> i64 {
    repository.store().lock_of(key).await.unwrap().map_or(0, |lock| lock.until_s)
}

pub(super) async fn extend(repository: &Repository, now: Stamp) -> u64 {
    match repository.extend_locks(now).await.unwrap() {
        Locks::Extended(count) => count,
        other => panic!("{other:?}"),
    }
}

/// The objects that a manifest lists, and whose locks end before its own.
pub(super) async fn exposed(repository: &Repository, backup: Uuid) -> Vec<String> {
    let manifest = repository.manifest(backup).await.unwrap();
    let mut keys = Vec::from_iter(manifest.chunks.iter().map(|chunk| layout::chunk(chunk.node, chunk.number)));
    for part in repository.parts(&manifest).await.unwrap() {
        keys.extend(part.files.iter().map(StoredFile::key).chain([part.key()]));
    }

    let needed_s = until_s(repository, &manifest.key()).await;
    assert!(needed_s > 0, "the manifest is not locked");
    let mut exposed = Vec::new();
    for key in keys {
        if until_s(repository, &key).await < needed_s {
            exposed.push(key);
        }
    }
    exposed
}

/// Adds the backup of a day. It lists the SSTables of the first backup, which are not uploaded again.
async fn reuse_first(fleet: &Fleet, today: u64) {
    let repository = Repository::new(fleet.bucket.clone(), CLUSTER);
    let mut manifest = repository.manifest(backup_of(0)).await.unwrap();
    let parts = repository.parts(&manifest).await.unwrap();
    fleet.bucket.set_now_s(day(today).seconds());

    (manifest.backup, manifest.cut, manifest.chunks) = (backup_of(today), day(today), Vec::new());
    for (listed, mut part) in manifest.parts.iter_mut().zip(parts) {
        (part.backup, part.first_chunk) = (manifest.backup, today * fleet::CHUNKS + 1);
        fleet.put_chunk(fleet::chunk(part.node.0, part.first_chunk));
        fleet.put(&part.key(), part.encode());
        listed.object = Listed::of(&part.encode());
        manifest.chunks.push(ListedChunk { node: part.node, number: part.first_chunk, object: listed.object });
    }

    fleet.bucket.set_now_s(day(today).seconds() + 60);
    fleet.put(&manifest.key(), manifest.encode());
    repository.change_index(|index| index.add(IndexEntry::of(&manifest))).await.unwrap();
}

/// A fleet whose first backup is from before its bucket got a default retention.
fn locking_fleet(nodes: u32) -> Fleet {
    let fleet = Fleet::new(nodes, 1);
    fleet.bucket.set_retention_s(RETENTION_S);
    fleet
}

fn counted(fleet: &Fleet) -> (Arc<Faulty>, Repository) {
    let store = Arc::new(Faulty::new(fleet.bucket.clone(), |_, _| None));
    (store.clone(), Repository::new(store, CLUSTER))
}

#[tokio::test]
async fn reused_sstables_cost_requests_once_a_week() {
    for nodes in [3, 24] {
        let fleet = locking_fleet(nodes);
        let (store, repository) = counted(&fleet);
        let files = u64::from(nodes) * fleet::LIVE_FILES;

        let mut days_with_requests = Vec::new();
        for today in 1..=14 {
            reuse_first(&fleet, today).await;
            assert!(!exposed(&repository, backup_of(today)).await.is_empty());
            store.take_calls();

            let extended = extend(&repository, day(today)).await;
            let calls = store.take_calls();
            let on_files = calls.iter().filter(|(_, key)| key.contains("/obj/")).count() as u64;
            assert!(on_files == 0 || on_files == 2 * files, "a HEAD and a PUT for each: {on_files}");
            assert!(calls.len() as u64 - on_files <= 7 * u64::from(nodes) + today + 10, "{}", calls.len());
            assert_eq!(extended, on_files / 2 + 2 * u64::from(nodes) + 1);
            days_with_requests.extend((on_files > 0).then_some(today));

            assert_eq!(extend(&repository, day(today)).await, 0);
            assert_eq!(
                store.take_calls().len() as u64,
                today + 5,
                "the manifests, the index, its lock and the markers"
            );
            assert_eq!(exposed(&repository, backup_of(today)).await, [""; 0]);
            let slack_s =
                until_s(&repository, &layout::backup(backup_of(today))).await - day(today).seconds() - RETENTION_S;
            assert!((60..60 + 7 * DAY_S).contains(&slack_s));
        }
        assert_eq!(days_with_requests, [1, 6, 13]);
    }
}

#[tokio::test]
async fn a_longer_lock_that_an_operator_has_set_is_not_passed_on() {
    let fleet = locking_fleet(3);
    reuse_first(&fleet, 1).await;
    let (_, repository) = counted(&fleet);
    let years = crate::ObjectLock { until_s: day(3_650).seconds(), is_compliance: true };
    repository.store().extend_lock(&layout::backup(backup_of(1)), years).await.unwrap();

    assert_eq!(extend(&repository, day(1)).await, 0);
}

#[tokio::test]
async fn a_bucket_without_locks_costs_three_requests() {
    for nodes in [3, 24] {
        let (store, repository) = counted(&Fleet::new(nodes, 5));
        assert!(matches!(repository.extend_locks(day(5)).await, Ok(Locks::Absent)));
        assert_eq!(store.take_calls().len(), 3);
    }
}

#[tokio::test]
async fn a_run_that_is_denied_anywhere_reports_it_and_is_continued() {
    for allowed in [0, 1, 59, 60, 63, 66] {
        let fleet = locking_fleet(3);
        reuse_first(&fleet, 1).await;
        let mut left = allowed;
        let denying = Faulty::new(fleet.bucket.clone(), move |call, _| {
            left -= i32::from(call == Call::Replace);
            (call == Call::Replace && left < 0).then_some(Fault::Denied)
        });
        let outcome = Repository::new(Arc::new(denying), CLUSTER).extend_locks(day(1)).await;
        assert!(matches!(&outcome, Ok(Locks::Lapsing(error)) if error.class == Class::Denied), "{outcome:?}");

        // In several passes.
        let repository = Repository { files_max: 7, ..counted(&fleet).1 };
        assert_eq!(extend(&repository, day(1)).await, 67 - allowed as u64);
        assert_eq!(exposed(&repository, backup_of(1)).await, [""; 0]);
    }
}

#[tokio::test]
async fn only_log_chunks_from_before_the_manifest_are_extended() {
    let fleet = locking_fleet(3);
    reuse_first(&fleet, 1).await;
    let (first, repository) = (fleet::CHUNKS + 1, counted(&fleet).1);
    for (number, after_s) in [(first + 1, 30), (first + 2, 90)] {
        fleet.bucket.set_now_s(day(1).seconds() + after_s);
        fleet.put_chunk(fleet::chunk(1, number));
    }

    extend(&repository, day(1)).await;
    let chunk_s = async |number| until_s(&repository, &layout::chunk(NodeId(1), number)).await;
    assert_eq!(chunk_s(first - 1).await, 0, "no locked backup needs it");
    assert_eq!(chunk_s(first + 1).await, until_s(&repository, &layout::backup(backup_of(1))).await);
    assert_eq!(chunk_s(first + 2).await, day(1).seconds() + 90 + RETENTION_S);
}

#[tokio::test]
async fn an_sstable_that_is_repaired_or_uploaded_again_is_locked_as_long_as_the_others() {
    let fleet = locking_fleet(3);
    reuse_first(&fleet, 1).await;
    let repository = counted(&fleet).1;
    let key = repository.store().list_all(layout::OBJECTS).await.unwrap().remove(0).key;
    let body = Bytes::from_static(b"x");

    repository.store().delete(&key).await.unwrap();
    extend(&repository, day(1)).await;
    fleet.put(&key, body.clone());
    reuse_first(&fleet, 2).await;
    extend(&repository, day(2)).await;
    assert_eq!(exposed(&repository, backup_of(2)).await, [""; 0]);

    // The fleet's SSTables do not match their hashes.
    repository.damage().repair(&key, Arc::new(body)).await.unwrap_err();
    assert_eq!(exposed(&repository, backup_of(2)).await, [""; 0]);
}

#[test]
fn a_mirror_locks_the_objects_that_it_had_copied_earlier() {
    let world = world(41, 40);
    let bucket = Arc::new(Memory::default());
    bucket.set_retention_s(RETENTION_S);
    bucket.set_now_s(day(0).seconds());
    let copy = Repository::new(bucket.clone(), CLUSTER);
    mirror(&world, &copy).unwrap();

    let second = add_second(&world, 20);
    bucket.set_now_s(day(20).seconds());
    mirror(&world, &copy).unwrap();
    assert_eq!(world.runtime.block_on(exposed(&copy, second.backup)), [""; 0]);
}
