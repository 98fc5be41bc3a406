//! Pulls from one replica, whose store is in memory.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_meta::metadata::Epoch;
use trefoil_model::change_log::{self, MARGIN_S, PART_BYTES, PartKey};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnId, Identity, Instant, KeyspaceId, Mutation, MutationId, NodeId, Row, Stamp,
    Table, TableId, TableOptions, Timestamp, Vnode, VnodeBits,
};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::received::reported_state::{IncarnationWatermarks, Reconciled, ReportedState};
use trefoil_storage::received::{ReceivedSet, Slice};
use trefoil_storage::snapshot::TableLabel;
use trefoil_storage::store::{Content, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::Source;
use crate::feed::pull::{Change, Mark, Pull, Pulled, Rest, VnodeChanges, VnodePull};

const KEYSPACE: KeyspaceId = KeyspaceId(3);
const TABLE: TableId = TableId(Uuid::from_u128(7));
const OTHER: TableId = TableId(Uuid::from_u128(8));
const SLICE: Slice = (KEYSPACE, Vnode(0));
const OWN: NodeId = NodeId(1);

fn bits() -> VnodeBits {
    VnodeBits::new(1).unwrap()
}

fn log() -> TableId {
    TableId::change_log(KEYSPACE, 1)
}

/// The two tables, and then the change log of the first.
fn specs() -> [TableSpec; 3] {
    let table = |id: TableId| {
        let options = TableOptions::default();
        Table { id, keyspace: KEYSPACE, name: "t".to_owned(), version: 1, columns: Vec::new(), options }
    };
    [table(TABLE), table(OTHER), change_log::table(log(), &table(TABLE))].map(|table| TableSpec {
        id: table.id,
        keyspace: KEYSPACE,
        durability: table.options.durability,
        lateness_s: table.options.lateness_s,
        compaction: table.options.compaction.clone(),
        space: Default::default(),
        content: Content::Whole,
        clustering: table.clustering_types(),
        columns: table.columns.iter().map(|column| (column.id, column.ty.clone())).collect(),
        live: None,
        label: TableLabel { table: table.name, ..TableLabel::default() },
    })
}

fn id(origin: u32, incarnation: u64, sequence: u64) -> MutationId {
    MutationId { origin: NodeId(origin), incarnation, sequence }
}

fn record(table: TableId, vnode: usize, kind: RecordKind, stamp: i64, bytes: usize) -> CheckedRecord {
    let value: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
    let cell = Cell { timestamp: Timestamp(stamp), kind: CellKind::Live(value.into()) };
    let row = Row { cells: vec![(ColumnId(1), cell)], ..Row::default() };

    let mut mutation = Mutation::new(table, change_log::partitions(bits()).remove(vnode));
    mutation.rows.push((ClusteringKey::encode(&[], &[]).unwrap(), row));
    CheckedRecord::encode(kind, KEYSPACE, Stamp(stamp), &mutation)
}

fn request(vnodes: &[u32], reported: &ReportedState, bytes_max: u64) -> Pull {
    let vnode =
        |vnode: &u32| VnodePull { vnode: Vnode(*vnode), placement: 1, reported: reported.clone(), settled: Stamp(0) };
    let vnodes = vnodes.iter().map(vnode).collect();
    Pull {
        epoch: Epoch::default(),
        log: log(),
        sets_only: false,
        bytes_max,
        since: None,
        vnodes,
        notes: BTreeMap::new(),
    }
}

fn stamps(found: &VnodeChanges) -> Vec<i64> {
    found.changes.iter().map(|change| change.stamp.0).collect()
}

struct Replica {
    store: Store,
    exchange: Mutex<Exchange>,
}

impl Replica {
    fn new() -> Replica {
        Replica::open(Arc::new(MemoryVfs::new()))
    }

    fn open(vfs: Arc<MemoryVfs>) -> Replica {
        let options = StoreOptions {
            directory: "/node".into(),
            segment_bytes: 512 << 10,
            log_kept_bytes_max: 0,
            memtable_budget_bytes: 8 << 20,
            cache_bytes: 1 << 20,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let identity = Identity { cluster: Uuid::from_u128(1), node: OWN, vnode_bits: bits() };
        let store = Store::open(vfs, options, identity, &specs()).unwrap();

        let mut exchange = Exchange::new(OWN, 9, Stamp(0), 0);
        for vnode in [Vnode(0), Vnode(1)] {
            exchange.place((KEYSPACE, vnode), 1, &[OWN, NodeId(2)], Instant(0));
        }
        Replica { store, exchange: Mutex::new(exchange) }
    }

    /// Without a sync, as in a `periodic` table.
    fn insert(&self, records: &[CheckedRecord]) {
        let mut ends = Vec::new();
        self.store.append(records, &mut ends).unwrap();
        assert!(self.store.insert_all(records, &ends).is_empty());
    }

    fn write(&self, id: MutationId, stamp: i64) {
        self.insert(&[record(TABLE, 0, RecordKind::Named(id), stamp, 1_000)]);
    }

    fn answer(&self, pull: &Pull) -> Result<Pulled, String> {
        let now = || (Epoch::default(), Stamp(0));
        Source { store: &self.store, exchange: &self.exchange, now: &now }.answer(pull)
    }

    fn first(&self, pull: &Pull) -> Result<VnodeChanges, String> {
        self.answer(pull).unwrap().vnodes.remove(0).1
    }

    /// Pulls the first vnode, and advances `told`.
    fn pull(&self, reported: &mut ReportedState, bytes_max: u64) -> VnodeChanges {
        let found = self.first(&request(&[0], reported, bytes_max)).unwrap();
        reported.join(&found.reported);
        found
    }

    fn all(&self) -> Vec<i64> {
        stamps(&self.pull(&mut ReportedState::default(), u64::MAX))
    }
}

#[test]
fn unsynced_writes_arrive_once_and_a_late_one_follows() {
    let replica = Replica::new();
    let repair = RecordKind::Nameless { composer: OWN, known_through: Stamp(0) };
    replica.insert(&[
        record(TABLE, 0, RecordKind::Named(id(1, 5, 1)), 10, 1),
        record(OTHER, 0, RecordKind::Named(id(1, 5, 2)), 20, 1),
        record(TABLE, 0, repair, 25, 1),
        record(TABLE, 0, RecordKind::Named(id(1, 5, 4)), 40, 1),
        record(TABLE, 0, RecordKind::Named(id(2, 5, 1)), 15, 1),
    ]);

    let mut reported = ReportedState::default();
    let found = replica.pull(&mut reported, u64::MAX);
    assert_eq!((stamps(&found), found.rest, reported.set().count()), (vec![10, 15, 40], Rest::Nothing, 4));
    assert!(replica.pull(&mut reported, u64::MAX).changes.is_empty());

    replica.store.flush(None).unwrap();
    replica.write(id(1, 5, 3), 30);
    replica.store.flush(None).unwrap();
    replica.write(id(1, 5, 5), 50);
    assert_eq!(stamps(&replica.pull(&mut reported, u64::MAX)), [30, 50]);
}

#[test]
fn notes_follow_the_changes_on_request_and_stay_out_of_the_cursor() {
    let replica = Replica::new();
    let repair = RecordKind::Nameless { composer: OWN, known_through: Stamp(0) };
    replica.insert(&[10, 20, 20, 30].map(|stamp| record(TABLE, 0, repair, stamp, 1_000)));
    replica.store.flush(None).unwrap();
    replica.insert(&[record(TABLE, 0, repair, 25, 1_000), record(OTHER, 0, repair, 26, 1)]);
    replica.write(id(1, 5, 1), 40);

    let from = |stamp, reported: &ReportedState, bytes_max| {
        let notes = [(Vnode(0), change_log::first_note(Stamp(stamp)))].into();
        replica.first(&Pull { notes, ..request(&[0], reported, bytes_max) }).unwrap()
    };
    let all = from(20, &ReportedState::default(), u64::MAX);
    assert_eq!((stamps(&all), all.rest, all.reported.set().count()), (vec![40, 20, 25, 30], Rest::Nothing, 1));

    let first = from(20, &all.reported, 1);
    assert_eq!((stamps(&first), first.rest), (vec![20], Rest::From { stamp: Stamp(25) }));
    assert_eq!(replica.all(), [40]);
}

#[test]
fn a_late_change_in_a_memtable_hides_no_later_one_in_a_file() {
    let replica = Replica::new();
    replica.write(id(1, 5, 2), 11);
    replica.store.flush(None).unwrap();
    replica.write(id(1, 5, 1), 10);
    replica.write(id(1, 5, 3), 12);

    assert_eq!(replica.all(), [10, 11, 12]);
}

#[test]
fn pulls_resume_wherever_incarnations_are_forgotten() {
    let ids = [id(1, 5, 1), id(2, 5, 1), id(1, 5, 3), id(1, 6, 1), id(1, 6, 2), id(2, 5, 2), id(1, 7, 1), id(1, 7, 2)];
    let mut watermarks = IncarnationWatermarks::default();
    watermarks.raise(NodeId(1), 7);
    let mut with_range = watermarks.clone();
    watermarks.raise(NodeId(2), u64::MAX);
    with_range.retire((2, 4));

    for (watermarks, forgotten_at) in
        [watermarks, with_range].iter().flat_map(|watermarks| (1..=7).map(move |at| (watermarks, at)))
    {
        let settled = [(SLICE, Reconciled { through: Stamp(6), watermarks: watermarks.clone() })];
        let replica = Replica::new();
        for (id, stamp) in ids.into_iter().zip(1_i64..) {
            replica.write(id, stamp);
            if stamp % 3 == 0 {
                replica.store.flush(None).unwrap();
            }
        }
        replica.store.sync().unwrap();
        replica.exchange.lock().own_changed(SLICE, &replica.store.received_of(SLICE), Instant(0));
        replica.store.replication_state().save_reconciled(&settled).unwrap();

        let mut reported = ReportedState::default();
        for stamp in 1..=8 {
            if stamp == forgotten_at {
                replica.exchange.lock().saved(&settled, Instant(0));
            }
            let found = replica.pull(&mut reported, 1);
            let rest = if stamp == 8 { Rest::Nothing } else { Rest::From { stamp: Stamp(stamp + 1) } };
            assert_eq!((stamps(&found), found.rest), (vec![stamp], rest), "forgotten at {forgotten_at}");
        }
        assert_eq!(reported, ReportedState::new(replica.store.received_of(SLICE), settled[0].1.watermarks.clone()));
    }
}

#[test]
fn changes_survive_a_crash_whichever_table_was_flushed() {
    for flushed in [TABLE, log()] {
        let vfs = Arc::new(MemoryVfs::new());
        let replica = Replica::open(vfs.clone());

        // More than one segment of the commit log.
        for number in 1..=40_u8 {
            replica.insert(&[record(TABLE, 0, RecordKind::Named(id(1, 5, number.into())), number.into(), 20_000)]);
        }
        replica.store.flush(Some(flushed)).unwrap();
        replica.write(id(1, 5, 41), 41);
        replica.store.sync().unwrap();
        drop(replica);

        assert_eq!(Replica::open(vfs).all(), (1..=41).collect::<Vec<i64>>());
    }
}

#[test]
fn a_large_mutation_is_joined_and_fills_the_answer() {
    let replica = Replica::new();
    let large = record(TABLE, 0, RecordKind::Named(id(1, 5, 1)), 10, 2 * PART_BYTES);
    let expected =
        vec![Change { id: id(1, 5, 1), stamp: Stamp(10), mutation: large.encoded_mutation().to_vec().into() }];
    replica.insert(&[large, record(TABLE, 1, RecordKind::Named(id(1, 5, 1)), 11, 1)]);

    for _ in 0..2 {
        let pulled = replica.answer(&request(&[0, 1], &ReportedState::default(), 1_000)).unwrap();
        let found: Vec<VnodeChanges> = pulled.vnodes.into_iter().map(|(_, found)| found.unwrap()).collect();
        assert_eq!((&found[0].changes, found[0].rest), (&expected, Rest::Nothing));
        assert_eq!((&found[1].reported, found[1].rest), (&ReportedState::default(), Rest::Unread));
        replica.store.flush(None).unwrap();
    }
}

#[test]
fn a_poll_lists_only_the_vnodes_with_writes_or_adoptions() {
    let replica = Replica::new();
    let poll =
        |since: Option<Mark>| replica.answer(&Pull { since, ..request(&[], &ReportedState::default(), 1) }).unwrap();
    let start = poll(None);
    assert_eq!(start.changed, None);

    replica.write(id(1, 5, 1), 10);
    let written = poll(Some(start.mark));
    assert_eq!(written.changed, Some(vec![Vnode(0)]));

    replica.insert(&[record(OTHER, 0, RecordKind::Named(id(1, 5, 2)), 20, 1)]);
    let idle = poll(Some(written.mark));
    assert_eq!((idle.encode().len(), idle.changed), (8, Some(Vec::new())));

    let mut ids = ReceivedSet::default();
    ids.add(id(2, 5, 1));
    replica.store.adopt((KEYSPACE, Vnode(1)), &ids).unwrap();
    assert_eq!(poll(Some(written.mark)).changed, Some(vec![Vnode(1)]));
    assert_eq!(poll(Some(Mark { incarnation: 8, ..written.mark })).changed, None);
}

#[test]
fn a_replica_that_does_not_count_refuses() {
    let replica = Replica::new();
    let pull = request(&[0], &ReportedState::default(), 1);
    let ahead = Pull { epoch: Epoch { generation: 0, index: 1 }, ..pull.clone() };
    assert!(replica.answer(&ahead).unwrap_err().contains("metadata"));
    assert!(replica.answer(&Pull { log: TABLE, ..pull.clone() }).is_err());
    assert_eq!(replica.first(&request(&[2], &ReportedState::default(), 1)).unwrap_err(), "it does not hold the vnode");

    assert!(replica.first(&pull).is_ok());
    replica.store.ownership().withdraw(&BTreeMap::from([(SLICE, 1)])).unwrap();
    assert!(replica.first(&pull).is_err(), "the store knows of a loss first");
    replica.exchange.lock().withdraw(SLICE, Instant(0));
    assert_eq!(replica.first(&pull).unwrap_err(), "it is rebuilding the vnode");
    replica.exchange.lock().place(SLICE, 2, &[OWN], Instant(0));
    assert!(replica.first(&pull).unwrap_err().contains("placement version"));
}

#[test]
fn an_ended_log_is_removed_and_a_new_one_starts_after_the_sets() {
    let replica = Replica::new();
    replica.write(id(1, 5, 1), 10);
    replica.store.flush(None).unwrap();
    replica.store.table_lifecycle().set_tables(&specs()[..2]).unwrap();
    replica.store.table_lifecycle().let_go(0).unwrap();

    let sets = Pull { sets_only: true, ..request(&[0], &ReportedState::default(), 1) };
    assert_eq!(replica.answer(&sets).unwrap_err(), "the change stream has ended there");
    assert_eq!((replica.store.status().sstables, replica.store.status().snapshots), (1, 0));

    replica.write(id(1, 5, 2), 20);
    replica.store.table_lifecycle().set_tables(&specs()).unwrap();
    let found = replica.first(&sets).unwrap();
    assert_eq!((found.changes.len(), found.reported.set().count()), (0, 2));

    replica.write(id(1, 5, 3), 30);
    assert_eq!(replica.all(), [30]);
}

#[test]
fn files_and_memtables_expire_without_any_watermark() {
    const SECOND: i64 = 1_000_000;
    let replica = Replica::new();
    let all_at = |now_s: i64| {
        while replica.store.compactor().compact_next(i64::from(MARGIN_S) + now_s, &Unpaced).unwrap() {}
        replica.all()
    };
    replica.write(id(1, 5, 1), SECOND);
    replica.store.flush(None).unwrap();
    replica.write(id(1, 5, 2), 1_000 * SECOND);

    let mut settled = request(&[0], &ReportedState::default(), u64::MAX);
    settled.vnodes[0].settled = Stamp(SECOND);
    assert_eq!(stamps(&replica.first(&settled).unwrap()), [1_000 * SECOND], "the settled file is skipped");

    assert_eq!(all_at(1), [SECOND, 1_000 * SECOND]);
    assert!(replica.store.table_disk_bytes(log()) > 0);
    assert_eq!(all_at(2), [1_000 * SECOND]);
    assert!(all_at(1_001).is_empty());
    assert_eq!(replica.store.table_disk_bytes(log()), 0);
}

#[test]
fn a_fill_compares_only_the_changes_above_its_watermark() {
    let replica = Replica::new();
    replica.write(id(1, 5, 1), 10);
    replica.write(id(1, 5, 2), 30);

    let watermarks = replica.store.stream_sender().missed_floors(SLICE, Stamp(20), Stamp(100)).unwrap();
    assert_eq!(watermarks, BTreeMap::from([(TABLE, Timestamp(i64::MIN)), (log(), Timestamp(20))]));
}

#[test]
fn keys_fit_the_schema_and_their_vnodes() {
    let key = PartKey { id: id(2, u64::MAX, 3), part: 1, parts: 2 };
    assert_eq!(PartKey::decode(&key.encode()), Some(key));
    let clustering = ClusteringKey::from_bytes(key.encode().to_vec().into()).unwrap();
    assert_eq!(clustering.decode(&specs()[2].clustering).unwrap().len(), 4);

    let bits = VnodeBits::DEFAULT;
    assert!(change_log::partitions(bits).iter().map(|key| bits.vnode(key.token()).0).eq(0..bits.count()));
}
