//! Thinned history, pruned mirrors, and the alarms for jobs that have stopped.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use trefoil_backup::objects::formats::maintenance::{HORIZON, LastRun, PRUNED, PruneRecord};
use trefoil_backup::objects::formats::origin::LoadMarker;
use trefoil_backup::objects::mark::Retention;
use trefoil_backup::objects::{IndexEntry, PARTIAL_TAG, layout};
use trefoil_meta::metadata::Epoch;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;
use uuid::Uuid;

use super::fleet::{CHUNKS, Fleet, backup_of, day};
use super::{CLUSTER, DAY_US, prune};
use crate::Memory;
use crate::repository::origins::plan::OriginPlan;
use crate::repository::prune::pruned::prune_record;
use crate::repository::{Mirror, Overdue, Repository, Wanted, When};

fn month() -> Retention {
    Retention { days: Some(30), ..Retention::default() }
}

fn noon(today: u64) -> When {
    When::At(Stamp(day(today).0 + DAY_US / 2))
}

async fn prune_on(bucket: &Arc<Memory>, today: u64, retention: Retention, log_days: u32) {
    bucket.set_now_s(day(today).0 / 1_000_000);
    let repository = Repository::new(bucket.clone(), CLUSTER).with_keep_log_days(log_days);
    let counts = repository.prune_counting(&prune(today.into(), retention), &move || day(today)).await.unwrap();
    assert!(counts.strangers.is_empty(), "{counts:?}");
}

/// The days of the listed backups, after checking that each has its logs up to the cut and all its files.
async fn restorable_days(repository: &Repository) -> Vec<i64> {
    let mut days = Vec::new();
    for entry in repository.index().await.unwrap().entries {
        let moment = repository.moment_of(&Wanted::All, When::At(entry.cut), None).await.unwrap();
        assert_eq!(moment.manifest.backup, entry.backup);
        repository.check_files(&moment.manifest, None, None).await.unwrap().unwrap();
        days.push((entry.cut.0 - day(0).0) / DAY_US);
    }
    days
}

async fn live(fleet: &Fleet, today: u64) {
    let entry = IndexEntry::of(&fleet.live(today));
    Repository::new(fleet.bucket.clone(), CLUSTER).change_index(|index| index.add(entry.clone())).await.unwrap();
}

#[tokio::test]
async fn after_sixty_days_every_offered_time_is_restorable_and_every_other_is_refused() {
    let fleet = Fleet::new(3, 0);
    let repository = Repository::new(fleet.bucket.clone(), CLUSTER);
    for today in 0..60 {
        live(&fleet, today).await;
        prune_on(&fleet.bucket, today + 1, month(), 3).await;
    }

    // Day 0 begins a week.
    assert_eq!(restorable_days(&repository).await, [34, 41, 48, 55, 56, 57, 58, 59]);
    assert_eq!(repository.thinned_before().await.unwrap(), Some(Stamp(day(56).0 + 1)));
    for today in 34..60 {
        match repository.moment_of(&Wanted::All, noon(today), None).await {
            Ok(_) => assert!(today >= 56, "day {today}"),
            Err(error) => assert!(today < 56 && error.reason.contains("has thinned"), "day {today}: {error}"),
        }
    }

    let named = Some(backup_of(41));
    let refusal = repository.moment_of(&Wanted::All, noon(41), named).await.map(drop).unwrap_err();
    assert!(refusal.reason.contains("has thinned"), "{refusal}");
    let refusal = repository.salvage(&Wanted::All, named).await.map(drop).unwrap_err();
    assert!(refusal.reason.contains("has thinned"), "{refusal}");

    // Three cuts, four days, and two more that are marked for deletion.
    assert_eq!(repository.chunks(NodeId(1), 1).await.unwrap().len() as u64, 3 + 6 * CHUNKS);

    prune_on(&fleet.bucket, 61, month(), 15).await;
    assert_eq!(repository.thinned_before().await.unwrap(), Some(Stamp(day(56).0 + 1)), "deleted logs do not return");
}

#[tokio::test]
async fn thinning_spares_held_tagged_and_counted_backups_and_a_partial_one_displaces_none() {
    let fleet = Fleet::new(3, 14);
    let repository = Repository::new(fleet.bucket.clone(), CLUSTER);
    for (today, tag) in [(1, "yearly"), (6, PARTIAL_TAG)] {
        let mut manifest = repository.manifest(backup_of(today)).await.unwrap();
        manifest.tag = tag.to_owned();
        fleet.bucket.set_now_s(day(today).0 / 1_000_000);
        fleet.put(&manifest.key(), manifest.encode());
    }
    repository.hold(Uuid::from_u128(0xe5), backup_of(3), day(20)).await.unwrap();

    let retention = Retention { count: Some(4), ..month() };
    for today in [14, 16] {
        prune_on(&fleet.bucket, today, retention.clone(), 1).await;
    }

    assert_eq!(restorable_days(&repository).await, [1, 3, 5, 6, 10, 11, 12, 13]);
    repository.moment_of(&Wanted::All, noon(3), Some(backup_of(3))).await.unwrap();
    assert!(!repository.chunks(NodeId(1), 1).await.unwrap().contains(&(2 * CHUNKS)), "a tag keeps no logs");
}

/// The fleet's SSTables do not match their hashes, so a mirror run must find them in its target.
async fn copy_files(source: &Repository, target: &Memory, today: u64) {
    let manifest = source.manifest(backup_of(today)).await.unwrap();
    for file in source.parts(&manifest).await.unwrap().into_iter().flat_map(|part| part.files) {
        target.put(&format!("{CLUSTER}/{}", file.key()), source.get(&file.key()).await.unwrap());
    }
}

#[tokio::test]
async fn a_mirror_does_not_copy_back_what_its_prune_has_removed() {
    let fleet = Fleet::new(3, 10);
    let source = Repository::new(fleet.bucket.clone(), CLUSTER);
    let bucket = Arc::new(Memory::default());
    let copy = Repository::new(bucket.clone(), CLUSTER);
    let run = Mirror { id: Uuid::from_u128(0x111), clock: &|| day(10), progress: &|_, _| {} };
    bucket.set_now_s(day(10).0 / 1_000_000);
    for today in 0..10 {
        copy_files(&source, &bucket, today).await;
    }
    source.mirror(&copy, &run).await.unwrap();

    // The first prune marks, the second deletes, and the third no longer sees the manifests.
    for today in [12, 14, 16] {
        prune_on(&bucket, today, month(), 1).await;
        assert_eq!(source.mirror(&copy, &run).await.unwrap().copied, (0, 0), "day {today}");
        assert_eq!(restorable_days(&copy).await, [6, 8, 9]);
    }
    assert_eq!(copy.chunks(NodeId(1), 1).await.unwrap().len() as u64, 1 + 2 * CHUNKS);

    live(&fleet, 10).await;
    copy_files(&source, &bucket, 10).await;
    source.mirror(&copy, &run).await.unwrap();
    assert_eq!(restorable_days(&copy).await, [6, 8, 9, 10]);
    copy.moment_of(&Wanted::All, noon(10), None).await.unwrap();
}

#[tokio::test]
async fn alarms_report_an_unpruned_bucket_and_stopped_jobs_until_they_are_retired() {
    let fleet = Fleet::new(3, 3);
    let repository = Repository::new(fleet.bucket.clone(), CLUSTER);
    let records = repository.maintenance();
    let on = |today: u64| records.overdue(30, 2, day(today));

    assert_eq!(on(33).await.unwrap(), Overdue::default());
    assert!(on(34).await.unwrap().prune.unwrap().contains("keeps growing"));
    assert_eq!(records.overdue(30, 3, day(34)).await.unwrap(), Overdue::default(), "the count keeps them all");

    prune_on(&fleet.bucket, 34, Retention::default(), 0).await;
    assert_eq!(on(35).await.unwrap(), Overdue::default(), "a prune that records no run counts too");

    for (job, hours) in [("prune", 72), ("mirror-1", 24), ("mirror-2", 0)] {
        records.record_run(job, &LastRun::new(day(40), hours, "s3://b".to_owned())).await.unwrap();
    }
    assert_eq!(on(40).await.unwrap(), Overdue::default());
    let late = on(42).await.unwrap();
    assert!(late.prune.is_none() && late.mirror.unwrap().contains("retire mirror-1"));
    assert!(on(43).await.unwrap().prune.unwrap().contains("last succeeded"));

    assert!(records.retire("mirror-3").await.unwrap_err().reason.contains("no such job"));
    for job in ["prune", "mirror-1"] {
        records.retire(job).await.unwrap();
    }
    assert_eq!(on(400).await.unwrap(), Overdue::default());
}

#[tokio::test]
async fn a_damaged_record_is_ignored_until_the_next_prune_replaces_it() {
    let fleet = Fleet::new(3, 4);
    let repository = Repository::new(fleet.bucket.clone(), CLUSTER);
    prune_on(&fleet.bucket, 4, month(), 1).await;

    for key in [HORIZON, PRUNED] {
        let mut bytes = repository.get(key).await.unwrap().to_vec();
        let last_digit = bytes.len() - 2;
        bytes[last_digit] ^= 1;
        fleet.put(key, bytes.into());
    }
    assert_eq!(repository.thinned_before().await.unwrap(), None);
    assert_eq!(prune_record(&repository).await.unwrap(), PruneRecord::default());

    prune_on(&fleet.bucket, 5, month(), 1).await;
    assert_eq!(repository.thinned_before().await.unwrap(), Some(Stamp(day(2).0 + 1)));
    assert_eq!(prune_record(&repository).await.unwrap().expired, [backup_of(0), backup_of(1)]);
}

#[tokio::test]
async fn a_damaged_backup_is_neither_the_only_one_of_its_week_nor_the_horizon() {
    let fleet = Fleet::new(3, 12);
    let repository = Repository::new(fleet.bucket.clone(), CLUSTER);
    for today in [6, 10] {
        repository.damage().record(&layout::chunk(NodeId(1), today * CHUNKS + 1), "a test").await.unwrap();
    }

    for today in [12, 14] {
        prune_on(&fleet.bucket, today, month(), 1).await;
    }
    assert_eq!(restorable_days(&repository).await, [5, 6, 9, 10, 11]);
    repository.moment_of(&Wanted::All, noon(9), None).await.unwrap();
}

/// A load, later than all backups, that has read the backup of a day and the logs up to the next day's cut.
fn load_of(today: u64) -> (LoadMarker, OriginPlan) {
    let id = |id: Uuid| Bytes::copy_from_slice(id.as_bytes());
    let order = v1::RestoreOrder {
        place: Some(v1::BackupPlace::default()),
        cluster: id(CLUSTER),
        backup: id(backup_of(today)),
        through_us: day(today + 1).0 + 1,
        ..v1::RestoreOrder::default()
    };
    let logs = (1..=3).map(|node| v1::RestoreLog { node, last_piece: (today + 1) * CHUNKS + 1 }).collect();
    let record = v1::RestoreRecord { order: Some(order), logs, ..v1::RestoreRecord::default() };

    let restore = Uuid::from_u128(0xe7);
    let epoch = Epoch { generation: 0, index: 100 };
    let marker = LoadMarker { cluster: CLUSTER, restore, epoch, plan: record.encode_to_vec().into() };
    let plan = OriginPlan::decode(restore, &marker.plan).unwrap();
    (marker, plan)
}

#[tokio::test]
async fn an_origin_survives_thinning_and_returns_to_a_mirror_that_has_pruned_it() {
    let fleet = Fleet::new(3, 9);
    let source = Repository::new(fleet.bucket.clone(), CLUSTER);
    let bucket = Arc::new(Memory::default());
    let copy = Repository::new(bucket.clone(), CLUSTER);
    let run = Mirror { id: Uuid::from_u128(0x111), clock: &|| day(9), progress: &|_, _| {} };
    bucket.set_now_s(day(9).0 / 1_000_000);
    for today in 0..9 {
        copy_files(&source, &bucket, today).await;
    }
    source.mirror(&copy, &run).await.unwrap();
    for today in [11, 13] {
        prune_on(&bucket, today, month(), 1).await;
    }
    assert_eq!(restorable_days(&copy).await, [6, 7, 8]);
    assert!(!copy.has_origin(&load_of(6).1).await.unwrap(), "only its manifest and its last chunks are left");

    let (marker, plan) = load_of(2);
    fleet.put(&marker.key(), marker.encode());
    for today in [11, 13] {
        prune_on(&fleet.bucket, today, month(), 1).await;
    }

    // The latest upload would be kept even without the marker.
    bucket.set_now_s(day(9).0 / 1_000_000);
    copy_files(&source, &bucket, 2).await;
    source.mirror(&copy, &run).await.unwrap();
    for today in [15, 17] {
        prune_on(&bucket, today, month(), 1).await;
    }

    for repository in [&source, &copy] {
        assert_eq!(restorable_days(repository).await, [2, 6, 7, 8]);
        assert!(repository.has_origin(&plan).await.unwrap());
        repository.moment_again(plan.at, plan.backup, &plan.logs).await.unwrap();
    }
    assert_eq!(source.mirror(&copy, &run).await.unwrap().copied, (0, 0));
}
