//! One cluster in two buckets: node 3 archives to the second.

use prost::Message;
use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_backup::objects::formats::origin::LoadMarker;
use trefoil_proto::v1;

use super::fleet::{CHUNKS, Fleet, day};
use super::locking::{RETENTION_S, extend, until_s};
use super::*;
use crate::repository::origins::plan::OriginPlan;
use crate::{Encryption, Location};

const MOVED: NodeId = NodeId(3);

fn location(bucket: &str) -> Location {
    let endpoint = Some("http://store:9000".to_owned());
    Location {
        endpoint,
        region: "eu".to_owned(),
        bucket: bucket.to_owned(),
        prefix: "a/b".to_owned(),
        path_style: true,
    }
}

/// The list of the first bucket, in which the stays begin with chunk 1, and the ID of the second.
fn two_buckets() -> (BucketList, BucketId) {
    let mut list = BucketList::new(location("first"), Encryption::BucketDefault);
    let second = BucketList::new(location("second"), Encryption::Kms(Some("alias/eu".to_owned())));
    list.merge(&second);
    for node in [1, 2] {
        list.add_stay(NodeId(node), list.own(), 1, Stamp::default(), "eu");
    }
    (list, second.own())
}

/// A world whose node 3 has its objects, and its share of the manifest, in another bucket.
struct Divided {
    world: World,
    second: Repository,
    connect: Connect,
    is_down: Arc<AtomicBool>,
}

impl Divided {
    fn new(seed: u64) -> Divided {
        let world = world(seed, 120);
        let bucket = Arc::new(Memory::default());
        bucket.set_now_s(BASE / 1_000_000);
        let second = Repository::new(bucket.clone(), CLUSTER);

        world.runtime.block_on(async {
            let first = &world.repository;
            let part = first.parts(&world.manifest).await.unwrap().pop().unwrap();
            let mut keys: BTreeSet<String> = part.files.iter().map(StoredFile::key).chain([part.key()]).collect();
            keys.extend(first.store.list_all(&layout::log_of(MOVED)).await.unwrap().into_iter().map(|it| it.key));
            for key in keys {
                second.store.create(&key, first.get(&key).await.unwrap()).await.unwrap();
                first.store.delete(&key).await.unwrap();
            }

            let (mut list, other) = two_buckets();
            list.add_stay(MOVED, other, 1, Stamp(BASE), "eu");
            for (repository, id) in [(first, list.own()), (&second, other)] {
                let mut share = world.manifest.clone();
                share.parts.retain(|part| (part.node == MOVED) == (id == other));
                share.chunks.retain(|chunk| (chunk.node == MOVED) == (id == other));
                repository.store.delete(&share.key()).await.unwrap();
                repository.store.create(&share.key(), share.encode()).await.unwrap();
                repository.change_index(|index| index.add(IndexEntry::of(&share))).await.unwrap();
                repository.stored_list().merge(&list.copy_for(id)).await.unwrap();
            }
        });

        let is_down = Arc::new(AtomicBool::new(false));
        let flag = is_down.clone();
        let faulty: Arc<dyn ObjectStore> =
            Arc::new(Faulty::new(bucket, move |_, _| flag.load(Ordering::Relaxed).then_some(Fault::Unreachable)));
        let connect = Connect::new(move |_| std::future::ready(Ok(faulty.clone())));
        Divided { world, second, connect, is_down }
    }

    fn open(&self) -> Repository {
        let own = Repository::new(self.world.bucket.clone(), CLUSTER);
        self.world.runtime.block_on(own.spanning(&self.connect)).unwrap()
    }
}

#[test]
fn all_buckets_together_read_as_one() {
    for seed in 0..4 {
        let mut divided = Divided::new(seed);
        divided.world.repository = divided.open();
        let Divided { world, .. } = &divided;
        let repository = &world.repository;

        assert_eq!(world.runtime.block_on(repository.manifest(world.manifest.backup)).unwrap(), world.manifest);
        assert_eq!(world.runtime.block_on(repository.index()).unwrap().entries, [IndexEntry::of(&world.manifest)]);
        assert_eq!(world.verify(Thoroughness::Bytes), []);
        for at in [world.manifest.cut, world.records.last().unwrap().stamp()] {
            assert_eq!(world.found(at, TokenRange::ALL), world.expected(at, TokenRange::ALL), "seed {seed}");
        }

        let refusal = world.runtime.block_on(repository.prune(&prune(1, Retention::default()), &|| Stamp(BASE)));
        assert!(refusal.unwrap_err().reason.contains("in each by itself"));
    }
}

#[test]
fn a_plan_is_read_again_from_exactly_its_buckets() {
    let divided = Divided::new(5);
    let Divided { world, is_down, .. } = &divided;
    let at = world.records.last().unwrap().stamp();
    let plan = |repository: &Repository| {
        world.runtime.block_on(repository.moment_of(&Wanted::All, When::At(at), None)).unwrap()
    };
    let again = |repository: &Repository, logs| {
        world.runtime.block_on(repository.moment_again(at, world.manifest.backup, logs)).map(|moment| moment.logs())
    };

    let whole = divided.open();
    let with_both = plan(&whole).logs();
    is_down.store(true, Ordering::Relaxed);
    let lacking = divided.open();
    let moment = plan(&lacking);
    assert!(moment.missing().iter().any(|warning| warning.contains("s3://second/a/b) is unavailable")));

    // Two of the three replicas would do, but other nodes have loaded from all.
    assert_eq!(again(&lacking, &with_both).unwrap_err().class, Class::Retry);
    assert_eq!(again(&world.repository, &with_both).unwrap_err().class, Class::Invalid);
    is_down.store(false, Ordering::Relaxed);
    let with_one = moment.logs();
    assert_eq!(again(&whole, &with_one).unwrap(), with_one);
}

#[test]
fn damage_is_recorded_beside_its_object_and_never_for_an_unavailable_bucket() {
    let divided = Divided::new(6);
    let Divided { world, second, is_down, .. } = &divided;
    let known = |repository: &Repository| world.runtime.block_on(repository.damage().known()).unwrap();
    let update = |key: &str| {
        let repository = divided.open();
        world.runtime.block_on(repository.damage().update(key))
    };
    let key = world.runtime.block_on(second.store.list_all(layout::OBJECTS)).unwrap().remove(0).key;

    is_down.store(true, Ordering::Relaxed);
    assert_eq!(update(&key).unwrap_err().class, Class::Retry);

    is_down.store(false, Ordering::Relaxed);
    world.runtime.block_on(second.store.overwrite(&key, Arc::new(Bytes::from_static(b"other bytes")))).unwrap();
    assert!(update(&key).unwrap());
    assert_eq!((known(&world.repository), known(second)), (BTreeSet::new(), BTreeSet::from([key])));
}

/// The plan of a load from `backup`, which has read each log up to `last_piece`.
fn plan_of(backup: Uuid, last_chunk: u64) -> Bytes {
    let id = |id: Uuid| Bytes::copy_from_slice(id.as_bytes());
    let place = Some(v1::BackupPlace::default());
    let order = v1::RestoreOrder { place, cluster: id(CLUSTER), backup: id(backup), ..Default::default() };
    let logs = (1..=3).map(|node| v1::RestoreLog { node, last_piece: last_chunk }).collect();
    v1::RestoreRecord { order: Some(order), logs, ..Default::default() }.encode_to_vec().into()
}

/// A bucket that node 3 came to with chunk 5. Its backups need a load that has read up to chunk 10, after a backup
/// which only the former bucket has.
async fn bucket_after_a_change_over() -> (Fleet, Repository) {
    let fleet = Fleet::new(3, 3);
    let repository = Repository::new(fleet.bucket.clone(), CLUSTER);
    let (mut list, other) = two_buckets();
    list.add_stay(MOVED, other, 1, Stamp::default(), "eu");
    list.add_stay(MOVED, list.own(), 5, day(0), "eu");
    repository.stored_list().merge(&list).await.unwrap();

    let (restore, epoch) = (Uuid::from_u128(0xe7), Epoch { generation: 0, index: 100 });
    let marker = LoadMarker { cluster: CLUSTER, restore, epoch, plan: plan_of(Uuid::from_u128(0xa0), 10) };
    fleet.put(&marker.key(), marker.encode());
    (fleet, repository)
}

#[tokio::test]
async fn a_prune_keeps_the_chunks_of_an_origin_whose_manifest_is_in_the_former_bucket() {
    let (fleet, repository) = bucket_after_a_change_over().await;
    for today in [40, 42] {
        fleet.bucket.set_now_s(day(today).seconds());
        let rules = prune(today.into(), Retention { days: Some(1), ..Retention::default() });
        repository.prune(&rules, &move || day(today)).await.unwrap();
    }

    let mut kept = repository.chunks(MOVED, 0).await.unwrap();
    kept.retain(|number| *number < CHUNKS);
    assert_eq!(kept, Vec::from_iter(5..=10));
}

#[tokio::test]
async fn the_chunks_of_an_origin_are_locked_although_its_manifest_is_in_the_former_bucket() {
    let (fleet, repository) = bucket_after_a_change_over().await;
    fleet.bucket.set_retention_s(RETENTION_S);
    let entry = IndexEntry::of(&fleet.live(3));
    repository.change_index(|index| index.add(entry.clone())).await.unwrap();
    extend(&repository, day(4)).await;

    let needed_s = until_s(&repository, &layout::backup(entry.backup)).await;
    assert!(needed_s > 0);
    for number in 4..=11 {
        let expected_s = if (5..=10).contains(&number) { needed_s } else { 0 };
        assert_eq!(until_s(&repository, &layout::chunk(MOVED, number)).await, expected_s, "chunk {number}");
    }
}

#[tokio::test]
async fn a_bucket_in_which_no_log_begins_has_no_share_of_the_empty_backup() {
    let plan = OriginPlan::decode(Uuid::nil(), &plan_of(EMPTY_BACKUP, 1)).unwrap();

    let (mut list, other) = two_buckets();
    list.add_stay(MOVED, list.own(), 1, Stamp::default(), "eu");
    list.add_stay(MOVED, other, 3, Stamp(BASE), "eu");
    let [first, second] = [(); 2].map(|()| Repository::new(Arc::new(Memory::default()), CLUSTER));
    for node in 1..=3 {
        first.store.create(&layout::chunk(NodeId(node), 1), Bytes::new()).await.unwrap();
    }

    for (repository, id, expected) in [(first, list.own(), true), (second, other, false)] {
        repository.stored_list().merge(&list.copy_for(id)).await.unwrap();
        assert_eq!(repository.as_share().has_origin(&plan).await.unwrap(), expected);
    }
}

/// The chunks of a log that a prune would keep, `days` after the first backup.
fn kept_chunks(world: &World, node: NodeId, days: i64) -> Vec<u64> {
    let rules = prune(1, Retention { days: Some(30), ..Retention::default() });
    let found = world.runtime.block_on(world.repository.look(&rules, Stamp(BASE + days * DAY_US))).unwrap();
    let mut chunks = world.runtime.block_on(world.repository.chunks(node, 0)).unwrap();
    chunks.retain(|number| !found.marks.unneeded.iter().any(|seen| seen.key == layout::chunk(node, *number)));
    chunks
}

#[test]
fn a_log_that_has_moved_is_kept_as_long_as_the_backups_before_the_move() {
    let world = world(7, 120);
    let store = world.repository.store();
    let last = world.runtime.block_on(world.repository.last_chunk(MOVED, 0)).unwrap().unwrap();
    // The second backup has only node 1, from its chunk 6 on.
    add_second(&world, 10);

    // Node 1 has come here after five days, and node 3 has left after one.
    let (mut list, other) = two_buckets();
    list.add_stay(NodeId(1), other, 2, Stamp(BASE - DAY_US), "eu");
    list.add_stay(NodeId(1), list.own(), 3, Stamp(BASE + 5 * DAY_US), "eu");
    list.add_stay(MOVED, list.own(), 1, Stamp::default(), "eu");
    list.add_stay(MOVED, other, last, Stamp(BASE + DAY_US), "eu");
    world.runtime.block_on(world.repository.stored_list().merge(&list)).unwrap();

    assert_eq!(kept_chunks(&world, MOVED, 20).last(), Some(&last));
    assert_eq!(kept_chunks(&world, MOVED, 33), [0; 0]);
    assert_eq!(kept_chunks(&world, NodeId(1), 33).first(), Some(&3));
    assert_eq!(kept_chunks(&world, NodeId(1), 36).first(), Some(&6));

    // Without the list, both would be wrong.
    world.runtime.block_on(store.delete("maintenance/buckets")).unwrap();
    assert_eq!(kept_chunks(&world, MOVED, 33).last(), Some(&last));
    assert_eq!(kept_chunks(&world, NodeId(1), 33).first(), Some(&6));
}

#[test]
fn a_listing_of_several_buckets_has_every_key_once_and_in_order() {
    let divided = Divided::new(8);
    let Divided { world, second, .. } = &divided;
    let mut expected = BTreeSet::new();
    for number in 0..4_000 {
        let key = format!("many/{number:04}");
        // The first bucket's pages end earlier than the second's, and some keys are in both.
        let holders = [(&world.repository, number % 3 != 0), (second, number % 3 == 0 || number % 50 == 0)];
        for (repository, _) in holders.iter().filter(|(_, has_key)| *has_key) {
            world.runtime.block_on(repository.store.create(&key, Bytes::new())).unwrap();
        }
        expected.insert(key);
    }

    let listed = world.runtime.block_on(divided.open().store.list_all("many/")).unwrap();
    assert_eq!(Vec::from_iter(listed.into_iter().map(|listed| listed.key)), Vec::from_iter(expected));
}

fn sample_list() -> BucketList {
    let (mut list, other) = two_buckets();
    list.add_stay(MOVED, list.own(), 1, Stamp::default(), "us east");
    list.add_stay(MOVED, other, 77, Stamp(BASE), "us east");
    let lost = BucketList::new(Location { endpoint: None, prefix: String::new(), ..location("lost") }, Encryption::S3);
    list.merge(&lost);
    list.forget(lost.own());
    list
}

#[test]
fn the_list_keeps_its_golden_bytes_and_notices_all_damage() {
    let digits: String = std::fs::read_to_string("../../tests/golden/data/v6/maintenance-buckets.hex").unwrap();
    let digits: Vec<u8> = digits.bytes().filter(u8::is_ascii_hexdigit).collect();
    let file: Vec<u8> =
        digits.chunks(2).map(|pair| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap()).collect();
    assert_eq!(sample_list().encode(), str::from_utf8(&file).unwrap());
    assert_eq!(BucketList::decode(&file), Ok(sample_list()));

    for at in 0..file.len() {
        let mut flipped = file.clone();
        flipped[at] ^= 1;
        assert_eq!(BucketList::decode(&flipped), Err(ListFault::Damaged), "flipped at {at}");
        assert_eq!(BucketList::decode(&file[..at]), Err(ListFault::Damaged), "cut at {at}");
    }
}

#[test]
fn copies_of_the_list_converge_in_any_order() {
    for seed in 0..200 {
        let mut random = Random(seed);
        let base = sample_list();
        let ids: Vec<BucketId> = base.buckets().map(|(id, _)| id).collect();
        let mut copies = [base.clone(), base.clone(), base];
        for step in 0..12 {
            let (copy, id) = (&mut copies[random.below(3) as usize], ids[random.below(2) as usize]);
            match random.below(3) {
                0 => copy.forget(id),
                1 => copy.set_bucket(id, location(&format!("moved-{step}")), Encryption::S3),
                _ => copy.add_stay(NodeId(random.below(5) as u32), id, step, Stamp(BASE), "eu"),
            }
        }

        let merged = |order: [usize; 4]| {
            let mut all = copies[order[0]].clone();
            order[1..].iter().for_each(|at| all.merge(&copies[*at]));
            all
        };
        assert_eq!(merged([0, 1, 2, 0]), merged([2, 2, 1, 0]), "seed {seed}");
        assert_eq!(merged([0, 1, 2, 0]), merged([1, 0, 1, 2]), "seed {seed}");
    }
}
