//! Tables that were restored from another backup, and whose own backup began before the load had ended.

use std::time::Duration;

use prost::Message;
use trefoil_backup::objects::Hold;
use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_backup::objects::formats::origin::LoadMarker;
use trefoil_meta::metadata::Level;
use trefoil_model::Vnode;
use trefoil_proto::v1;

use super::following_mirror::Rig;
use super::locking::{RETENTION_S, exposed, extend, until_s};
use super::*;
use crate::Location;

const THREE: &[&str] = &["a", "b", "c"];
const SIX: &[&str] = &["a", "b", "c", "a", "b", "c"];

/// A backed-up table at a time.
struct History {
    bucket: Arc<Memory>,
    repository: Repository,
    backup: Uuid,
    table: TableId,
    at: Stamp,
    /// All that was written up to the time, also to its origins.
    records: Vec<CheckedRecord>,
}

type Visible = BTreeMap<PartitionKey, Cell>;

fn visible(fragments: Vec<Fragment<EncodedRow>>) -> Visible {
    let (mut cells, mut partition) = (Visible::new(), None);
    for fragment in fragments {
        match fragment {
            Fragment::Partition(header) => partition = Some(header),
            Fragment::Row(_, row) => {
                let header = partition.as_ref().unwrap();
                for (_, cell) in row.decode().unwrap().cells {
                    if header.deletion.is_none_or(|deletion| cell.timestamp > deletion.timestamp) {
                        cells.insert(header.key.clone(), cell);
                    }
                }
            }
            Fragment::Change(..) => {}
        }
    }
    cells
}

fn model(records: &[CheckedRecord]) -> Visible {
    visible(all(memtable(records).scan(ScanRange::default(), &[Slice::all()], Direction::Forward)))
}

fn after(state: &ClusterState, entry: Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, &entry);
    verdict.unwrap();
    next
}

/// A cluster at level 3 with an empty keyspace. Its vnodes are half as large as the world's.
fn born(cluster: Uuid, zones: &[&str]) -> ClusterState {
    let member = |(number, zone): (usize, &&str)| Member {
        zone: Zone { region: "eu".to_owned(), name: (*zone).to_owned() },
        peer_address: format!("n{number}:9441"),
        client_address: format!("n{number}:9440"),
    };
    let (members, vnode_bits) = (zones.iter().enumerate().map(member).collect(), VnodeBits::new(4).unwrap());
    let state =
        initial_state(&BootstrapRecord { cluster, name: "later".to_owned(), vnode_bits, members }, Level::ONE).unwrap();
    let replication = BTreeMap::from([("eu".to_owned(), 3)]);
    let keyspace = CreateKeyspace { name: "ks".to_owned(), replication, if_not_exists: false };
    after(&after(&state, Entry::from(keyspace)), Entry::LevelRaised(Level::THREE))
}

impl History {
    /// The world, some records before its end.
    fn first(world: &World) -> History {
        let at = Stamp(BASE + 90 * STEP);
        let records = world.records.iter().filter(|record| record.stamp() <= at).cloned().collect();
        let (bucket, repository) = (world.bucket.clone(), world.repository.clone());
        History { bucket, repository, backup: world.manifest.backup, table: TABLE, at, records }
    }

    /// The plan of a restore of this into `table`.
    fn plan(&self, world: &World, table: TableId) -> Bytes {
        let moment = world.runtime.block_on(self.repository.moment(self.at, self.backup)).unwrap();
        let id = |id: Uuid| Bytes::copy_from_slice(id.as_bytes());
        let order = v1::RestoreOrder {
            place: Some(v1::BackupPlace { bucket: "first".to_owned(), ..v1::BackupPlace::default() }),
            cluster: id(self.repository.cluster()),
            backup: id(self.backup),
            through_us: self.at.0,
            tables: vec![v1::RestoreTable { source: id(self.table.0), table: id(table.0) }],
            ..v1::RestoreOrder::default()
        };
        let logs =
            moment.logs().into_iter().map(|(node, last_chunk)| v1::RestoreLog { node: node.0, last_piece: last_chunk });
        let record = v1::RestoreRecord { order: Some(order), logs: logs.collect(), ..v1::RestoreRecord::default() };
        record.encode_to_vec().into()
    }

    /// A new cluster that restores this, is written to, and backs up to `bucket`. The nodes that are `loaded` take
    /// their snapshots last, and have purged all that is deleted. The others take theirs when the load begins.
    fn restored(
        &self,
        world: &World,
        (bucket, zones): (&Arc<Memory>, &[&str]),
        loaded: impl Fn(&ClusterState, NodeId) -> bool,
    ) -> History {
        let cluster = Uuid::from_u128(self.repository.cluster().as_u128() + 1);
        let table = Arc::new(Table { id: TableId(cluster), ..Table::clone(&world.table) });
        let tables = vec![RestoredTable { keyspace: "ks".to_owned(), table: Table::clone(&table), next_column: 3 }];
        let (restore, plan) = (Uuid::from_u128(0xe7), self.plan(world, table.id));
        let begun = RestoreBegun { restore, plan, keyspaces: Vec::new(), types: Vec::new(), tables };
        let during = after(&born(cluster, zones), Entry::from(begun));
        let done = after(&during, Entry::Restored(restore));
        let own = writes(&table, self.at);
        let (at, records) = (own[own.len() - 1].stamp(), [self.records.clone(), own.clone()].concat());
        let live: BTreeSet<_> = model(&records).keys().map(PartitionKey::token).collect();
        let purged: Vec<CheckedRecord> = records.iter().filter(|it| live.contains(&it.token())).cloned().collect();

        let (repository, backup) = (Repository::new(bucket.clone(), cluster), Uuid::from_u128(0xb7));
        let put = |key: &str, bytes: Bytes| bucket.put(&format!("{cluster}/{key}"), bytes);
        let state = done.encode().into();
        let parts = Vec::new();
        let chunks = Vec::new();
        let mut manifest = Manifest { cluster, backup, cut: at, state, parts, chunks, ..world.manifest.clone() };
        for node in done.ring().data_nodes().map(|node| node.id) {
            let (state, flushed, logged) =
                if loaded(&done, node) { (&done, &purged[..], &own[..0]) } else { (&during, &own[..0], &own[..]) };
            let (part, files) = part_of(node, backup, state, &table, flushed);
            // Loaded data has no mutation IDs.
            let received = part_of(node, backup, state, &table, &own[logged.len()..]).0.received;
            let part = Part { cluster, received, ..part };
            files.into_iter().for_each(|(key, bytes)| put(&key, bytes));
            put(&part.key(), part.encode());
            let (object, files, file_bytes) = (Listed::of(&part.encode()), part.files.len() as u64, part.bytes());
            manifest.parts.push(ListedPart { node, object, files, file_bytes });
            for mut chunk in chunks_of(node, &done, logged, part.position) {
                chunk.head.cluster = cluster;
                put(&chunk.head.key(), chunk.encode());
                let object = Listed::of(&chunk.encode());
                manifest.chunks.push(ListedChunk { node, number: chunk.head.number, object });
            }
        }
        put(&manifest.key(), manifest.encode());
        put(layout::INDEX, Index { cluster, entries: vec![IndexEntry::of(&manifest)] }.encode());
        LoadMarker::all_of(&during).iter().for_each(|marker| put(&marker.key(), marker.encode()));
        History { bucket: bucket.clone(), repository, backup, table: table.id, at, records }
    }

    /// The table in `repository`, which a scan and a reader of partitions must agree on.
    fn read(&self, world: &World, repository: &Repository) -> Result<Visible> {
        let runtime = world.runtime.handle();
        let moment = Arc::new(runtime.block_on(repository.moment_of(&Wanted::All, When::At(self.at), None))?);
        moment.check_restorable(self.table)?;
        let origins = runtime.block_on(repository.origins_at(&moment, self.table, runtime.clone()))?;
        assert_eq!(moment.check_whole(self.table).is_ok(), origins.is_empty(), "for a reader that ignores origins");
        let table = TableAt::new(repository, &moment, (world.table.keyspace, self.table), runtime.clone());
        let table = Arc::new(table.with_origins(origins));
        let key = |number| PartitionKey::from_bytes(format!("key {number}").into_bytes().into());
        let keys: BTreeSet<PartitionKey> = (0..40).map(key).collect();
        let (mut reader, mut fragments) = (PartitionReader::new(table.clone(), Vec::from_iter(keys)), Vec::new());
        while let Some(group) = Some(reader.next_group(&|| Ok(())).unwrap()).filter(|group| !group.is_empty()) {
            fragments.extend(group.iter().flat_map(|partition| all(partition.read().unwrap())));
        }
        let rows = visible(all(table.rows(TokenRange::ALL)));
        assert_eq!(visible(fragments), rows);

        let lean = repository.clone().lean();
        let moment = Arc::new(runtime.block_on(lean.moment_of(&Wanted::All, When::At(self.at), None))?);
        let origins = runtime.block_on(lean.origins_at(&moment, self.table, runtime.clone()))?;
        let table = TableAt::new(&lean, &moment, (world.table.keyspace, self.table), runtime.clone());
        assert_eq!(visible(all(Arc::new(table.with_origins(origins)).rows(TokenRange::ALL))), rows, "as an export");
        Ok(rows)
    }

    fn faults(&self, world: &World, repository: &Repository) -> Vec<(String, String)> {
        world.runtime.block_on(repository.verify(self.backup, Thoroughness::Bytes, &|_, _| {})).unwrap().faults
    }

    /// Opens its bucket under the name that plans give it.
    fn connect(&self) -> Connect {
        let bucket: Arc<dyn ObjectStore> = self.bucket.clone();
        Connect::new(move |location: Location| {
            assert_eq!(location.bucket, "first");
            std::future::ready(Ok(bucket.clone()))
        })
    }
}

/// Random writes after `since`, then a deletion of every fourth key.
fn writes(table: &Table, since: Stamp) -> Vec<CheckedRecord> {
    let mut random = Random(since.0 as u64);
    let record = |number: i64| {
        let at = since.0 + (20 + number) * STEP;
        let mut mutation = mutation(&mut random, table, at);
        if number >= 15 {
            let key = PartitionKey::from_bytes(format!("key {}", (number - 15) * 4).into_bytes().into());
            mutation = Mutation::new(table.id, key);
            mutation.deletion = Some(Deletion { timestamp: Timestamp(at), ldt_s: at / 1_000_000 });
        }
        let name = MutationId { origin: NodeId(1), incarnation: 2, sequence: number as u64 + 1 };
        CheckedRecord::encode(RecordKind::Named(name), table.keyspace, Stamp(at), &mutation)
    };
    (0..25).map(record).collect()
}

fn replicates_vnode_0(state: &ClusterState, node: NodeId) -> bool {
    state.ring().is_replica(state.schema().keyspace_named("ks").unwrap(), Vnode(0), node)
}

#[test]
fn an_origin_is_added_where_no_copy_is_loaded_and_nothing_purged_returns() {
    type Loaded = fn(&ClusterState, NodeId) -> bool;
    let cases: [(&[&str], Loaded); 5] = [
        (THREE, |_, _| false),
        (THREE, |_, _| true),
        (THREE, |_, node| node == NodeId(1)),
        (THREE, |_, node| node == NodeId(3)),
        (SIX, replicates_vnode_0),
    ];
    for (case, (zones, loaded)) in cases.into_iter().enumerate() {
        let world = world(30 + case as u64, 100);
        let second = History::first(&world).restored(&world, (&world.bucket, zones), loaded);
        assert_eq!(second.read(&world, &second.repository).unwrap(), model(&second.records), "case {case}");
        let third = second.restored(&world, (&world.bucket, THREE), |_, _| false);
        assert_eq!(third.read(&world, &third.repository).unwrap(), model(&third.records), "twice, case {case}");
        assert_eq!(third.faults(&world, &third.repository), []);
    }
}

#[test]
fn an_origin_in_another_bucket_needs_access_and_is_verified_and_mirrored() {
    let world = world(36, 100);
    let first = History::first(&world);
    let second = first.restored(&world, (&Arc::new(Memory::default()), THREE), |_, _| false);
    let error = second.read(&world, &second.repository).unwrap_err();
    assert!(error.is_not_found() && error.reason.contains(&first.backup.to_string()), "{error}");
    let guarded = second.repository.clone().with_connect(Some(first.connect().guarded(|_| Err("no".to_owned()))));
    assert_eq!(second.read(&world, &guarded).unwrap_err().class, Class::Denied);
    let repository = second.repository.clone().with_connect(Some(first.connect()));
    assert_eq!(second.read(&world, &repository).unwrap(), model(&second.records));

    let copy = Repository::new(Arc::new(Memory::default()), repository.cluster());
    let run = Mirror { id: Uuid::from_u128(0x111), clock: &|| Stamp(BASE), progress: &|_, _| {} };
    assert_eq!(world.runtime.block_on(repository.mirror(&copy, &run)).unwrap().backups, 1);
    assert_eq!(world.runtime.block_on(repository.mirror(&copy, &run)).unwrap().copied, (0, 0));

    let file = listed_keys(&world).into_iter().find(|key| key.starts_with(layout::OBJECTS)).unwrap();
    world.spoil(&file, |_| None);
    assert_eq!(second.faults(&world, &repository), [(format!("{CLUSTER}/{file}"), "the object is missing".to_owned())]);
    assert_eq!(second.faults(&world, &copy), []);
    assert_eq!(second.read(&world, &copy).unwrap(), model(&second.records), "the mirror suffices");
}

#[test]
fn a_following_mirror_is_restorable_only_once_it_has_the_origin() {
    let world = world(36, 100);
    let first = History::first(&world);
    let second = first.restored(&world, (&Arc::new(Memory::default()), THREE), |_, _| false);
    let mut rig = Rig::new(&second.bucket, second.repository.cluster());
    rig.connect = Some(first.connect().guarded(|_| Err("no".to_owned())));
    rig.start();
    rig.pass(Duration::from_secs(3_600));
    assert_eq!((world.runtime.block_on(rig.copy.index()).unwrap().entries.len(), rig.reported()), (1, None));

    rig.connect = Some(first.connect());
    rig.start();
    rig.reaches(Some(Stamp(BASE + 100 * DAY_US)), Duration::from_secs(60));
    assert_eq!(second.read(&world, &rig.copy).unwrap(), model(&second.records));
}

/// Expires the world's backup, and prunes until it could be gone. `before` gets the time of the first run.
fn prune_first(world: &World, before: impl FnOnce(Stamp)) {
    let now = Stamp(add_second(world, 40).cut.0 + DAY_US);
    before(now);
    for (id, now) in [(1, now), (2, Stamp(now.0 + DELETION_DELAY_US))] {
        let run = prune(id, Retention { days: Some(7), ..Retention::default() });
        world.runtime.block_on(world.repository.prune(&run, &move || now)).unwrap();
    }
}

#[test]
fn another_clusters_objects_are_held_only_while_a_backup_needs_them() {
    for is_loaded in [false, true] {
        let world = world(37, 100);
        let second = History::first(&world).restored(&world, (&world.bucket, THREE), |_, _| is_loaded);
        prune_first(&world, |now| {
            assert!(world.runtime.block_on(second.repository.hold_origins(now)).unwrap().is_empty())
        });
        assert_eq!(world.keys().contains(&world.manifest.key()), !is_loaded);
        assert_eq!(second.read(&world, &second.repository).unwrap(), model(&second.records));
    }
}

#[test]
fn an_origin_is_locked_only_while_a_locked_backup_needs_it() {
    for is_loaded in [false, true] {
        let world = world(37, 100);
        let first = History::first(&world);
        world.bucket.set_retention_s(RETENTION_S);
        let second = first.restored(&world, (&world.bucket, THREE), |_, _| is_loaded);

        world.runtime.block_on(async {
            extend(&second.repository, Stamp(BASE)).await;
            assert_eq!(extend(&second.repository, Stamp(BASE)).await, 0);
            let own_s = until_s(&second.repository, &layout::backup(second.backup)).await;
            let expected_s = if is_loaded { 0 } else { own_s };

            assert_eq!(until_s(&first.repository, &world.manifest.key()).await, expected_s);
            for (node, last) in first.repository.moment(first.at, first.backup).await.unwrap().logs() {
                assert_eq!(until_s(&first.repository, &layout::chunk(node, last)).await, expected_s);
            }
            assert!(is_loaded || exposed(&first.repository, first.backup).await.is_empty());
        });
    }
}

#[test]
fn a_prune_keeps_its_own_origin_until_every_retained_backup_is_from_after_the_load() {
    // The parts of the retained backup have the metadata with index 3.
    for (index, is_needed) in [(4, true), (2, false)] {
        let world = world(38, 100);
        let first = History::first(&world);
        let (restore, epoch) = (Uuid::from_u128(0xe7), Epoch { generation: 0, index });
        let marker = LoadMarker { cluster: CLUSTER, restore, epoch, plan: first.plan(&world, TableId(restore)) };
        assert!(Hold::decode(&marker.key(), &marker.encode()).is_err(), "an earlier release must not prune");
        world.runtime.block_on(world.repository.store().create(&marker.key(), marker.encode())).unwrap();
        prune_first(&world, |_| ());
        let keys = world.keys();
        assert_eq!((keys.contains(&marker.key()), keys.contains(&world.manifest.key())), (is_needed, is_needed));
        if is_needed {
            assert_eq!(first.read(&world, &world.repository).unwrap(), model(&first.records));
        }
    }
}

#[test]
fn a_hold_on_the_empty_backup_keeps_an_origin_that_no_listed_backup_needs() {
    let world = world(39, 100);
    let second = History::first(&world).restored(&world, (&world.bucket, THREE), |_, _| true);
    prune_first(&world, |now| {
        let hold = second.repository.hold(Uuid::from_u128(5), EMPTY_BACKUP, Stamp(now.0 + DAY_US));
        world.runtime.block_on(hold).unwrap();
        assert!(world.runtime.block_on(second.repository.hold_origins(now)).unwrap().is_empty());
    });
    assert!(world.keys().contains(&world.manifest.key()));
}

#[test]
fn a_salvage_names_the_table_whose_later_loads_do_not_fit_into_its_entry() {
    let world = world(3, 100);
    let mut record = v1::RestoreRecord::decode(History::first(&world).plan(&world, TABLE)).unwrap();
    record.order.as_mut().unwrap().place.as_mut().unwrap().prefix = "x".repeat(512 << 10);

    for number in [1, 2] {
        let (restore, epoch) = (Uuid::from_u128(number), Epoch { generation: 0, index: 100 });
        let marker = LoadMarker { cluster: CLUSTER, restore, epoch, plan: record.encode_to_vec().into() };
        world.bucket.put(&format!("{CLUSTER}/{}", marker.key()), marker.encode());

        let moment = world.runtime.block_on(world.repository.salvage(&Wanted::All, None)).unwrap();
        let loads = &moment.salvage().unwrap().loads;
        assert_eq!(loads.followed.len(), 1, "{:?}", loads.unreadable);
        assert_eq!(loads.unreadable.get(&TABLE).is_some_and(|reason| reason.contains("do not fit")), number == 2);
    }
}

#[test]
fn a_damaged_log_chunk_of_an_origin_is_refused_until_it_is_skipped() {
    let world = world(3, 100);
    let history = History { at: Stamp(world.manifest.cut.0 + STEP), ..History::first(&world) };
    let has_records =
        |number| world.runtime.block_on(world.repository.head(NodeId(1), number)).unwrap().stamps.is_some();
    let numbers = world.runtime.block_on(world.repository.chunks(NodeId(1), 1)).unwrap();
    let last = numbers.into_iter().rfind(|number| has_records(*number)).unwrap();
    let mut record = v1::RestoreRecord::decode(history.plan(&world, TABLE)).unwrap();
    let runs = vec![v1::SalvagedRun { node: 1, first: last, last }];
    record.salvage = Some(v1::SalvagedLogs { runs, loads: Vec::new() });
    let (restore, epoch) = (Uuid::from_u128(1), Epoch { generation: 0, index: 100 });
    let marker = LoadMarker { cluster: CLUSTER, restore, epoch, plan: record.encode_to_vec().into() };
    world.bucket.put(&format!("{CLUSTER}/{}", marker.key()), marker.encode());

    let key = layout::chunk(NodeId(1), last);
    flip_last_byte(&world, &key);
    world.runtime.block_on(async {
        assert!(world.repository.damage().update(&key).await.unwrap());
        let repository = world.repository.clone().avoiding_known_damage().await.unwrap();
        let moment = repository.salvage(&Wanted::All, None).await.unwrap();
        let tables = BTreeSet::from([TABLE]);
        let origins = repository.origins(&moment.findings, &tables).await.unwrap();
        let error = origins[0].check_logs().await.unwrap_err();
        assert!(error.place == key && error.reason.contains("--skip-damaged"), "{error}");

        let repository = repository.skipping([format!("{CLUSTER}/{key}")]);
        let origins = repository.origins(&moment.findings, &tables).await.unwrap();
        origins[0].check_logs().await.unwrap();
        assert_eq!(origins[0].readers(world.runtime.handle().clone()).await.unwrap().len(), 1);
    });
}

#[test]
fn a_damaged_log_chunk_that_straddles_the_time_of_an_origin_can_be_skipped() {
    let world = world(3, 100);
    let mut first = History::first(&world);
    let moment = world.runtime.block_on(world.repository.moment(first.at, first.backup)).unwrap();
    let heads = &moment.sources[&NodeId(1)].chunks;
    let head = heads.iter().rfind(|head| head.stamps.is_some_and(|(lowest, highest)| lowest < highest)).unwrap();
    first.at = Stamp(head.stamps.unwrap().1.0 - 1);
    let second = first.restored(&world, (&world.bucket, THREE), |_, _| false);
    flip_last_byte(&world, &head.key());

    world.runtime.block_on(async {
        let moment = second.repository.moment(second.at, second.backup).await.unwrap();
        let tables = BTreeSet::from([second.table]);
        let key = second.repository.blocking_origin_chunk(&moment, &tables).await.unwrap();
        assert_eq!(key, format!("{CLUSTER}/{}", head.key()));

        let repository = second.repository.clone().skipping([key]);
        assert_eq!(repository.origins(&moment.findings, &tables).await.unwrap().len(), 1);
    });
}

fn flip_last_byte(world: &World, key: &str) {
    world.spoil(key, |mut bytes| {
        *bytes.last_mut().unwrap() ^= 1;
        Some(bytes)
    });
}
