//! Reads of a table whose files are partly in a bucket, against a store that has everything.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use proptest::prelude::{ProptestConfig, prop, proptest};
use trefoil_model::codec::vnode_set::VnodeSet;
use trefoil_model::codec::{CheckedRecord, EncodedRow, RecordKind};
use trefoil_model::{
    Column, ColumnId, ColumnKind, CompactionOptions, Direction, Durability, Error, Fragment, Identity, KeyspaceId,
    Mutation, NodeId, Order, PageEnd, ReadCommand, Result, ScanRange, Slice, Stamp, Table, TableOptions, Target,
    TokenRange, Type, View, Vnode, VnodeBits,
};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::index::{ViewKeys, ViewRange};
use trefoil_storage::memtable::Memtable;
use trefoil_storage::sstable::{Access, BlockCache, Sstable, file_name};
use trefoil_storage::store::digest::{DigestRange, Walk};
use trefoil_storage::store::{Content, Expected, Store, StoreOptions, TableSpec, ViewCommand, tokens_between};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::{Hydration, OpenFiles, Remainder, attach_local};
use crate::naive::{
    CLUSTERING, TABLE, any_direction, any_mutation, any_slices, deletion, partition_key, row_key, rows, value,
};
use crate::objects::StoredFile;
use crate::restore::{BaseBucket, Checkpoint, Extract, Owned, Step};

const KEYSPACE: KeyspaceId = KeyspaceId(3);

fn bits() -> VnodeBits {
    VnodeBits::new(2).unwrap()
}

fn vnode(partition: u8) -> Vnode {
    bits().vnode(partition_key(partition).token())
}

fn spec(content: Content) -> TableSpec {
    TableSpec {
        id: TABLE,
        keyspace: KEYSPACE,
        durability: Durability::Commit,
        lateness_s: 3_600,
        compaction: CompactionOptions::default(),
        space: Default::default(),
        content,
        live: None,
        clustering: CLUSTERING.to_vec(),
        columns: vec![(ColumnId(1), Type::Blob)],
        label: Default::default(),
    }
}

fn open(disk: &MemoryVfs, node: u32) -> Store {
    let options = StoreOptions {
        directory: "/node".into(),
        segment_bytes: 16 << 10,
        log_kept_bytes_max: 0,
        memtable_budget_bytes: 1 << 20,
        cache_bytes: 1 << 20,
        snapshots: Default::default(),
        opening_threads: None,
    };
    let identity = Identity { cluster: Uuid::from_u128(1), node: NodeId(node), vnode_bits: bits() };
    Store::open(Arc::new(disk.clone()), options, identity, &[spec(Content::Loading)]).unwrap()
}

fn record(mutation: &Mutation) -> CheckedRecord {
    let kind = RecordKind::Nameless { composer: NodeId(1), known_through: Stamp(0) };
    CheckedRecord::encode(kind, KEYSPACE, Stamp(1), mutation)
}

fn write(store: &Store, mutation: &Mutation) {
    let (record, mut ends) = (record(mutation), Vec::new());
    store.append(std::slice::from_ref(&record), &mut ends).unwrap();
    store.sync().unwrap();
    store.insert(&record, ends[0]).unwrap();
}

fn put(partition: u8) -> Mutation {
    rows(partition, [(1, value("v", 5))])
}

fn scan() -> ReadCommand {
    ReadCommand {
        table: TABLE,
        target: Target::Scan(TokenRange::ALL),
        slices: Vec::new(),
        direction: Direction::Forward,
        after: None,
        now_s: 100,
        limit_rows: u32::MAX,
        limit_bytes: u32::MAX,
    }
}

fn partition(number: u8) -> ReadCommand {
    ReadCommand { target: Target::Partition(partition_key(number)), ..scan() }
}

/// The files of a backup, on the disk of the store that wrote them.
#[derive(Default)]
struct Bucket {
    disk: MemoryVfs,
    /// The files that were located, in that order.
    located: Mutex<Vec<Uuid>>,
}

fn path(file: &StoredFile) -> PathBuf {
    Path::new("/node/data").join(file_name(file.meta.id))
}

impl BaseBucket for Bucket {
    fn locate(&self, file: &StoredFile) -> (Arc<dyn Vfs>, PathBuf) {
        self.located.lock().push(file.meta.id);
        (Arc::new(self.disk.clone()), path(file))
    }

    fn in_parallel(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        (0..count).for_each(work);
    }
}

/// A node in an instant restore, and a store that has all of its data.
struct Restoring {
    bucket: Arc<Bucket>,
    extracts: Vec<Extract>,
    disk: MemoryVfs,
    store: Store,
    whole: Store,
}

impl Restoring {
    /// Each list of mutations becomes a file of the backup.
    fn new(files: &[Vec<Mutation>]) -> Restoring {
        let (bucket, disk, whole) = (Arc::<Bucket>::default(), MemoryVfs::new(), open(&MemoryVfs::new(), 3));
        let (source, mut extracts) = (open(&bucket.disk, 1), Vec::new());
        let expected = Expected { stamps: (Stamp(1), Stamp(1)), density_bytes: 1.0 };
        for mutations in files {
            let memtable = Arc::new(Memtable::new());
            for mutation in mutations {
                let record = record(mutation);
                memtable.insert(record.token(), &record.mutation().unwrap()).unwrap();
                write(&whole, mutation);
            }
            let mut all = memtable.scan(ScanRange::default(), &[Slice::all()], Direction::Forward);
            for meta in source.loader(TABLE).unwrap().write(&mut all, &expected).unwrap() {
                extracts.push(Extract { file: StoredFile { meta, suffix: None }, tokens: vec![TokenRange::ALL] });
            }
        }
        let store = open(&disk, 2);
        store.follow_bases(|_| true);
        Restoring { bucket, extracts, disk, store, whole }
    }

    fn attach(&self, bounds: BTreeMap<Uuid, Option<TokenRange>>) -> Hydration {
        let table = Remainder {
            id: TABLE,
            bits: bits(),
            owned: (0..4).map(Vnode).collect(),
            local: BTreeSet::new(),
            extracts: self.extracts.clone(),
            steps: self.extracts.iter().cloned().map(Step::Copy).collect(),
            bytes: 400,
        };
        let open = OpenFiles::new(self.bucket.clone(), std::iter::empty());
        let hydration = Hydration::of(vec![table], bounds, open).unwrap();
        hydration.attach(&self.store).unwrap();
        hydration
    }

    /// Carries out the next step, and returns its file.
    fn step(&self, hydration: &mut Hydration) -> Option<Uuid> {
        let next = hydration.next_step()?;
        let Step::Copy(Extract { file, tokens }) = next.step.clone() else { unreachable!() };
        let source = Arc::new(Sstable::open(&self.bucket.disk, &path(&file), Arc::new(BlockCache::new(0))).unwrap());
        let copied = self
            .store
            .loader(TABLE)
            .unwrap()
            .copy(&source, &tokens, |parts| Ok(parts.into_iter().map(|part| source.read_stored(part))));
        self.store.load(TABLE, copied.unwrap().into_iter().collect()).unwrap();
        hydration.finish(next, &self.store).unwrap();
        Some(file.meta.id)
    }

    fn write(&self, mutation: &Mutation) {
        write(&self.store, mutation);
        write(&self.whole, mutation);
    }

    /// Compares all pages of a read.
    fn check(&self, mut command: ReadCommand) {
        loop {
            let page = self.store.read(&command, Access::Disk).unwrap();
            assert_eq!(page, self.whole.read(&command, Access::Disk).unwrap(), "{command:?}");
            let PageEnd::At(position) = page.end else { return };
            command.after = Some(position);
        }
    }

    fn has_row(&self, number: u8) -> Result<bool> {
        self.store.read(&partition(number), Access::Disk).map(|page| !page.entries.is_empty())
    }
}

/// What a catch-up is offered.
fn walked(store: &Store) -> Vec<Fragment<EncodedRow>> {
    let walk = Walk { table: TABLE, tokens: TokenRange::ALL, first: None, continues: true, now_s: 100 };
    let mut all = Vec::new();
    let visit = |fragment| {
        all.push(fragment);
        Ok(true)
    };
    store.reader().walk(&walk, visit).unwrap();
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn every_read_path_equals_the_backup_merged_with_later_writes(
        files in prop::collection::vec(prop::collection::vec(any_mutation(5, 4), 1..5), 1..5),
        later in prop::collection::vec(any_mutation(5, 4), 0..4),
        slices in any_slices(4),
        direction in any_direction(),
    ) {
        let node = Restoring::new(&files);
        let (mut hydration, mut later) = (node.attach(BTreeMap::new()), later.iter());
        loop {
            later.next().into_iter().for_each(|mutation| node.write(mutation));
            for whole in (0..5).map(partition).chain([scan()]) {
                node.check(ReadCommand { slices: vec![Slice::one(&row_key(1))], ..whole.clone() });
                node.check(ReadCommand { slices: slices.clone(), direction, limit_rows: 2, ..whole.clone() });
                node.check(whole);
            }
            assert_eq!(walked(&node.store), walked(&node.whole));
            if node.step(&mut hydration).is_none() {
                break;
            }
        }
        assert!(!node.store.needs_base(&scan()));
    }
}

#[test]
fn a_read_opens_one_file_at_ten_times_the_files_and_the_most_read_is_loaded_first() {
    for count in [10, 100] {
        let node = Restoring::new(&(0..count).map(|number| vec![put(number)]).collect::<Vec<_>>());
        let id = |number: u8| node.extracts[usize::from(number)].file.meta.id;
        let token = |number: u8| partition_key(number).token();
        let bounds = (0..count).map(|number| (id(number), Some(tokens_between(token(number), token(number)))));
        let mut hydration = node.attach(bounds.collect());
        assert!(node.bucket.located.lock().is_empty(), "attaching opens no file");
        assert!(matches!(node.store.read(&partition(7), Access::CachedOnly), Err(Error::NotCached)));
        [7, 3, 7].into_iter().for_each(|number| node.check(partition(number)));
        assert_eq!(*node.bucket.located.lock(), [id(7), id(3)]);
        assert_eq!([node.step(&mut hydration), node.step(&mut hydration)], [Some(id(7)), Some(id(3))]);
        node.store.read(&ReadCommand { limit_rows: 1, ..scan() }, Access::Disk).unwrap();
        assert!(node.bucket.located.lock().len() <= 5, "a page opens only the files that it reaches");
    }
}

#[test]
fn a_deleted_cold_row_stays_deleted_and_local_vnodes_are_served_after_a_restart() {
    let other = (1..50).find(|other| vnode(*other) != vnode(0)).unwrap();
    let node = Restoring::new(&[vec![put(0)], vec![put(other)]]);
    let mut hydration = node.attach(BTreeMap::new());
    node.write(&Mutation { deletion: Some(deletion(9)), ..rows(0, []) });
    node.store.flush(None).unwrap();
    node.store.merger().compact_table(TABLE, i64::from(i32::MAX), &Unpaced).unwrap();
    node.check(partition(other));
    node.step(&mut hydration);
    let mut checkpoint = Checkpoint::default();
    hydration.record(&mut checkpoint);
    assert_eq!(hydration.bytes(), (300, 400));

    let Restoring { bucket, extracts, disk, store, whole } = node;
    drop(store);
    let node = Restoring { store: open(&disk, 2), bucket, extracts, disk, whole };
    node.store.follow_bases(|_| true);
    assert!(matches!(node.has_row(other), Err(Error::NotLoaded { .. })));
    let owned = Owned { bits: bits(), vnodes: vec![(0..4).map(Vnode).collect()] };
    attach_local(&node.store, &[(TABLE, TABLE)], &owned, &checkpoint).unwrap();
    assert!(node.has_row(other).unwrap());
    assert!(matches!(node.has_row(0), Err(Error::NotLoaded { .. })));

    let mut hydration = node.attach(BTreeMap::new());
    node.check(scan());
    while node.step(&mut hydration).is_some() {}
    node.store.table_lifecycle().set_tables(&[spec(Content::Whole)]).unwrap();
    node.store.follow_bases(|_| false);
    node.check(scan());
    assert!(hydration.attach(&node.store).is_err(), "a table that may purge takes no base");
}

#[test]
fn leftovers_and_withdrawn_vnodes_are_never_read_and_other_paths_refuse() {
    let other = (1..50).find(|other| vnode(*other) != vnode(0)).unwrap();
    let mut node = Restoring::new(&[vec![put(0), put(other)], vec![rows(other, [(2, value("w", 5))])]]);
    // The first file is a leftover in the vnode of `other`.
    node.extracts[0].tokens = vec![bits().range(vnode(0))];
    node.whole = open(&MemoryVfs::new(), 3);
    [put(0), rows(other, [(2, value("w", 5))])].iter().for_each(|mutation| write(&node.whole, mutation));
    node.attach(BTreeMap::new());
    [scan(), partition(0), partition(other)].into_iter().for_each(|command| node.check(command));

    let range = DigestRange { table: TABLE, tokens: TokenRange::ALL, after: None, now_s: 0, purged_before: None };
    assert!(matches!(node.store.reader().partition_digests(&range, 10), Err(Error::NotLoaded { .. })));
    assert!(matches!(node.store.reader().pin_rows(TABLE, vec![TokenRange::ALL]), Err(Error::NotLoaded { .. })));
    assert!(node.store.stream_sender().pin(KEYSPACE, &BTreeSet::from([vnode(0)]), 1 << 20).is_err());
    node.store.ownership().withdraw(&BTreeMap::from([((KEYSPACE, vnode(0)), 4)])).unwrap();
    assert!(matches!(node.has_row(0), Err(Error::Withdrawn { .. })));
}

#[test]
fn a_damaged_object_fails_its_range_by_name_and_quarantines_nothing() {
    let node = Restoring::new(&[vec![put(0)], vec![put(1)]]);
    node.attach(BTreeMap::new());
    let damaged = path(&node.extracts[0].file);
    let (file, mut byte) = (node.bucket.disk.open(&damaged).unwrap(), [0]);
    file.read_at(&mut byte, 40).unwrap();
    file.write_at(&[!byte[0]], 40).unwrap();
    assert!(matches!(node.has_row(0), Err(Error::Corrupt(corrupt)) if corrupt.file.as_ref() == Some(&damaged)));
    assert!(node.store.read(&scan(), Access::Disk).is_err());
    assert!(node.has_row(1).unwrap() && node.store.quarantines().quarantined().is_empty());
}

#[test]
fn a_view_has_the_terms_of_the_base_or_fails() {
    let node = Restoring::new(&[vec![put(0), put(1)], vec![put(2)]]);
    let column = |id, name: &str, ty, kind| Column { id: ColumnId(id), name: name.to_owned(), ty, kind };
    let columns = vec![
        column(2, "k", Type::Blob, ColumnKind::PartitionKey),
        column(3, "c", Type::Int, ColumnKind::Clustering(Order::Ascending)),
        column(1, "v", Type::Blob, ColumnKind::Regular),
    ];
    let clustering = ["k", "c"].map(|name| (name.to_owned(), Order::Ascending)).to_vec();
    let view = View { partition_key: vec!["v".to_owned()], clustering, ..View::default() };
    let options = TableOptions { views: vec![view.clone()], ..TableOptions::default() };
    let schema = Arc::new(Table { id: TABLE, keyspace: KEYSPACE, name: "t".to_owned(), version: 1, columns, options });
    node.store.indexer().set_indexes([&schema]);
    node.write(&put(3));
    let (hash, vnodes): (u64, VnodeSet) = (ViewKeys::of(&schema, &view).hash, (0..4).map(Vnode).collect());
    let range = &ViewRange::of(&Target::Scan(TokenRange::ALL), &[], Direction::Forward);
    let command =
        ViewCommand { table: TABLE, hash, range, token: None, vnodes: &vnodes, limit_terms: 9, limit_bytes: 1_000 };
    let terms =
        |access| node.store.nominator().nominate_view(&command, access).map(|(answer, _)| answer.unwrap().terms.len());
    assert!(matches!(terms(Access::Disk), Err(Error::NotLoaded { .. })));
    let mut hydration = node.attach(BTreeMap::new());
    assert!(matches!(terms(Access::CachedOnly), Err(Error::NotCached)));
    assert_eq!(terms(Access::Disk).unwrap(), 4);
    while node.step(&mut hydration).is_some() {
        assert_eq!(terms(Access::Disk).unwrap(), 4);
    }
}
