//! Compaction and purge of a store: which data is removed, concurrent compactions, and bugs that other databases had.

mod backpressure;
mod compression;
mod major;
mod probes;
mod purge;
mod reclaim;
mod space_goal;

use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use proptest::prelude::*;
use trefoil_model::{Cell, CellKind, Class, Deletion, Error, PartitionKey, Scaling, Timestamp, Vnode};

use super::*;
use crate::compaction::{Pace, Proceed};
use crate::naive::{Naive, any_mutation_without_counters, delete_rows, deletion, rows, static_value, value};
use crate::vfs::faulty::{Fault, FaultyVfs, Operation};

/// The lateness of the tables here, in seconds and microseconds.
const LATENESS_S: u32 = 100;
const LATENESS: i64 = 100_000_000;

/// Says that everything stamped before this is on every replica, and has been for long.
fn reconcile(node: &Node, stamp: i64) {
    let vnodes = (0..identity().vnode_bits.count()).map(|vnode| (KEYSPACE, Vnode(vnode), Stamp(stamp)));
    node.store.purge_rules().raise_purged_through(&vnodes.collect::<Vec<_>>()).unwrap();
}

/// Tables that are not the usual ones.
fn tables(change: impl Fn(&mut TableSpec)) -> Vec<TableSpec> {
    let mut tables = vec![spec(TABLE), spec(OTHER)];
    tables.iter_mut().for_each(change);
    tables
}

fn node_with(change: impl Fn(&mut TableSpec)) -> Node {
    Node::opened(Arc::new(MemoryVfs::new()), tables(change), identity())
}

fn late_node() -> Node {
    node_with(|spec| spec.lateness_s = LATENESS_S)
}

fn delete_row(number: u8, row: i32, timestamp: i64) -> Mutation {
    rows(number, [(row, Row { deletion: Some(deletion(timestamp)), ..Row::default() })])
}

fn put(number: u8, row: i32, timestamp: i64) -> Mutation {
    rows(number, [(row, value("v", timestamp))])
}

fn expiring(number: u8, row: i32, timestamp: i64, expiry_s: i64) -> Mutation {
    let kind = CellKind::Expiring { value: Bytes::from_static(b"v"), ttl_s: 1, expiry_s };
    let cells = vec![(ColumnId(1), Cell { timestamp: Timestamp(timestamp), kind })];
    rows(number, [(row, Row { cells, ..Row::default() })])
}

fn tombstones(node: &Node) -> u64 {
    node.files().iter().map(|file| file.sstable.stats().tombstones).sum()
}

impl Node {
    fn flushed(&mut self, mutation: &Mutation) {
        self.write(mutation);
        self.store.flush(Some(TABLE)).unwrap();
    }

    fn files(&self) -> Vec<Arc<crate::store::tables::view::LiveFile>> {
        self.store.memory.tables.load().get(&TABLE).unwrap().view().files.clone()
    }

    fn compact_at(&self, now_s: i64) {
        self.store.merger().compact_table(TABLE, now_s, &Unpaced).unwrap();
    }
}

fn many_vnodes() -> VnodeBits {
    VnodeBits::new(16).unwrap()
}

/// A node of a ring with many vnodes, on which files are cut as finely as they can be.
fn cut_node(vfs: Arc<dyn Vfs>) -> Node {
    let identity = Identity { vnode_bits: many_vnodes(), ..identity() };
    let tables = tables(|spec| spec.compaction = CompactionOptions::new(vec![Scaling::Tiered(3)], 1, None).unwrap());
    Node::opened(vfs, tables, identity)
}

/// Keys of a few vnodes on both sides of the middle of the ring: so many bytes in so little of it are many shards, of which
/// these are two.
fn neighbours() -> Vec<PartitionKey> {
    static FOUND: LazyLock<Vec<PartitionKey>> = LazyLock::new(|| {
        let key = |number: u32| PartitionKey::from_bytes(Bytes::from(format!("neighbour {number}")));
        let side = |side: Range<u32>| {
            let is_there = move |key: &PartitionKey| side.contains(&many_vnodes().vnode(key.token()).0);
            (0..).map(key).filter(is_there).take(3).collect::<Vec<_>>()
        };
        [side(0x7ff8..0x8000), side(0x8000..0x8008)].concat()
    });
    FOUND.clone()
}

/// B049: cutting the output dropped the deletion of a partition, or wrote a header twice. A partition is never cut, and its
/// deletions, static row and ranges go with it.
#[test]
fn b049_outputs_are_cut_between_partitions_and_keep_their_deletions() {
    let mut node = cut_node(Arc::new(MemoryVfs::new()));
    let keys = neighbours();
    for round in 0..3i64 {
        for (at, key) in keys.iter().enumerate() {
            let at = at as i64;
            let mutation = match round {
                0 => rows(0, (0..40).map(|row| (row, value(&format!("{row:0>100}"), at + 1)))),
                1 => Mutation {
                    deletion: (at % 2 == 0).then(|| deletion(at)),
                    static_row: Some(static_value("s", at + 1)),
                    ..rows(0, [])
                },
                _ => delete_rows(0, 3, 7, at + 1),
            };
            node.write(&Mutation { key: key.clone(), ..mutation });
        }
        node.flush();
    }
    let before = node.read(scan());
    node.compact_at(0);
    let files = node.files();
    assert_eq!(files.len(), 2);
    for (at, file) in files.iter().enumerate() {
        file.sstable.verify(&file.meta.hash).unwrap();
        for other in &files[..at] {
            let (a, b) = (file.sstable.stats().keys.clone().unwrap(), other.sstable.stats().keys.clone().unwrap());
            assert!(a.1 < b.0 || b.1 < a.0, "two files overlap");
        }
    }
    assert_eq!(node.read(scan()), before);
    let node = node.checked();
    assert_eq!(node.read(scan()), before);
    assert_eq!(node.files().len(), 2);
}

#[test]
fn the_files_of_a_vnode_stay_near_their_target_size_however_large_it_grows() {
    for mib in [2, 20] {
        let identity = Identity { vnode_bits: VnodeBits::new(0).unwrap(), ..identity() };
        let options = CompactionOptions::new(vec![Scaling::Tiered(3)], 1, None).unwrap();
        let mut node = Node::opened(Arc::new(MemoryVfs::new()), tables(|it| it.compaction = options.clone()), identity);

        for number in 0..mib * 256_u64 {
            let noise = (0..256).map(|at| format!("{:016x}", (number << 10 | at).wrapping_mul(0x9e37_79b9_7f4a_7c15)));
            let key = PartitionKey::from_bytes(Bytes::from(number.to_string()));
            node.write(&Mutation { key, ..rows(0, [(0, value(&noise.collect::<String>(), 1))]) });
            if number % 128 == 127 {
                node.flush();
                assert!(
                    (0..100).any(|_| !node.store.compactor().compact_next(0, &Unpaced).unwrap()),
                    "compaction does not settle"
                );
            }
        }

        let sizes: Vec<u64> = node.files().iter().map(|file| file.meta.bytes).collect();
        assert!(sizes.iter().all(|bytes| *bytes < 2 << 20) && sizes.len() as u64 <= 4 * mib, "{sizes:?}");
        assert_eq!(node.files().iter().map(|file| file.sstable.stats().partitions).sum::<u64>(), mib * 256);
    }
}

/// B116, B049: every call of a compaction with several outputs fails in turn, or the power goes there. Either all outputs
/// are live or all inputs are.
#[test]
fn b116_every_call_of_a_compaction_with_several_outputs_may_fail() {
    let faults =
        [Operation::Create, Operation::Write, Operation::Sync, Operation::SyncDir, Operation::Open, Operation::Read];
    for operation in faults {
        for nth in 1.. {
            let memory = MemoryVfs::new();
            let faulty = FaultyVfs::new(Arc::new(memory.clone()));
            let mut node = cut_node(Arc::new(faulty.clone()));
            let keys = neighbours();
            for timestamp in 1..4 {
                for key in &keys {
                    node.write(&Mutation { key: key.clone(), ..put(0, 1, timestamp) });
                }
                node.flush();
            }
            let before = node.read(scan());
            let calls = faulty.calls(operation);
            faulty.fail(operation, nth, Fault::Device);
            let outcome = node.store.compactor().compact_next(0, &Unpaced);
            let is_met = faulty.calls(operation) >= calls + nth;
            assert_eq!(is_met, outcome.is_err(), "{operation:?} {nth}: {outcome:?}");
            if !is_met {
                break;
            }
            // An input that the device does not give is out of use until the next start.
            match node.store.quarantines().quarantined().as_slice() {
                [] => assert_eq!(node.read(scan()), before, "{operation:?} {nth}"),
                _ => assert_eq!(operation, Operation::Read),
            }
            let Node { store, .. } = node;
            drop(store);
            memory.crash(nth);
            let node = cut_node(Arc::new(memory));
            assert_eq!(node.read(scan()), before, "{operation:?} {nth}");
            assert!([2, 3].contains(&node.files().len()), "all the inputs, or all the outputs");
        }
    }
}

/// The power goes at every call of a compaction with several outputs.
#[test]
fn the_power_may_go_at_every_call_of_a_compaction() {
    for at in 1.. {
        let memory = MemoryVfs::new();
        let mut node = cut_node(Arc::new(memory.clone()));
        let keys = neighbours();
        for timestamp in 1..4 {
            for key in &keys {
                node.write(&Mutation { key: key.clone(), ..put(0, 1, timestamp) });
            }
            node.flush();
        }
        let before = node.read(scan());
        memory.power_off_at(at);
        let outcome = node.store.compactor().compact_next(0, &Unpaced);
        let Node { store, .. } = node;
        drop(store);
        memory.crash(at);
        let vfs: Arc<dyn Vfs> = Arc::new(memory);
        assert_eq!(check::findings(&vfs), Vec::<String>::new());
        let node = cut_node(vfs);
        assert_eq!(node.read(scan()), before, "at call {at}");
        assert!([2, 3].contains(&node.files().len()), "all the inputs, or all the outputs");
        if outcome.is_ok() {
            assert!(node.files().len() == 2 && at > 10);
            break;
        }
    }
}

/// B121: what has expired goes in one compaction; a live value or a newer deletion beside it keeps the file.
#[test]
fn b121_a_spent_file_goes_whole_and_only_a_spent_one() {
    let cases: [(&[Mutation], bool, usize, &str); 4] = [
        (&[expiring(1, 1, 10, 50), expiring(1, 2, 11, 60)], true, 0, ""),
        (&[expiring(1, 1, 10, 50), put(1, 2, 11)], true, 1, "p1 2"),
        // Newer than the limit.
        (&[expiring(1, 1, 10, 50), delete_row(1, 2, 2_000)], true, 1, "p1 -2"),
        (&[expiring(1, 1, 10, 50), expiring(1, 2, 11, 61)], false, 1, "p1 -1 -2"),
    ];
    for (written, is_due, files, left) in cases {
        let mut node = late_node();
        node.write_all(written);
        node.flush();
        reconcile(&node, 1_000 + LATENESS);
        // Once everything that expires has expired, the file is dropped or rewritten.
        assert_eq!(node.store.compactor().compact_next(60, &Unpaced).unwrap(), is_due);
        assert_eq!((node.files().len(), node.scan(TABLE).as_str()), (files, left));
        assert_eq!(node.checked().scan(TABLE), left);
    }
}

/// A spent file stays while something as old is in memory or in a file beside it, and is merged like any other meanwhile.
#[test]
fn a_spent_file_stays_while_something_beside_it_is_as_old() {
    let mut node = late_node();
    node.flushed(&expiring(1, 1, 10, 50));
    node.write(&expiring(1, 1, 9, 5_000));
    reconcile(&node, 1_000 + LATENESS);
    while node.store.compactor().compact_next(60, &Unpaced).unwrap() {}
    assert_eq!((node.files().len(), node.scan(TABLE).as_str()), (1, "p1 -1"));
    node.flush();
    // Or the two would be merged.
    let older = node.files().iter().find(|file| file.sstable.stats().tombstones == 0).unwrap().meta.id;
    node.store.compacting.set_aside([older], 200);
    while node.store.compactor().compact_next(200, &Unpaced).unwrap() {}
    assert_eq!((node.files().len(), node.scan(TABLE).as_str()), (2, "p1 -1"));
    node.compact_at(300);
    assert_eq!(node.files().len(), 0);
}

#[test]
fn windows_of_time_go_one_after_the_other_without_being_read() {
    let second = 1_000_000;
    let mut node = node_with(|spec| {
        spec.lateness_s = 1;
        let window_s = std::num::NonZeroU32::new(100);
        spec.compaction = CompactionOptions::new(vec![Scaling::Tiered(4)], 256, window_s).unwrap();
    });
    for window in 0..5 {
        for at in 0..3 {
            let at_s = window * 100 + at * 30;
            node.flushed(&expiring(1, at_s as i32, at_s * second, at_s + 1_000));
        }
    }
    while node.store.compactor().compact_next(500, &Unpaced).unwrap() {}
    // Windows that are past are one file each, the newest waits for a fourth.
    assert_eq!(node.files().len(), 4 + 3);
    reconcile(&node, 100_000 * second);
    let mut left = Vec::new();
    for now_s in [1_059, 1_060, 1_160, 1_460, 1_500] {
        while node.store.compactor().compact_next(now_s, &Unpaced).unwrap() {}
        left.push(node.files().len());
    }
    // Ten minutes behind the last write the newest is like the others.
    assert_eq!(left, [5, 4, 3, 0, 0]);
    assert_eq!(node.checked().scan(TABLE), "");
}

/// A pace that stops a compaction, or holds it until somebody lets it go.
#[derive(Default)]
struct Gate {
    entered: AtomicU64,
    open: AtomicBool,
    stop: AtomicBool,
}

impl Pace for Gate {
    fn spend(&self, _: u64) -> Proceed {
        self.entered.fetch_add(1, Ordering::SeqCst);
        while !self.open.load(Ordering::SeqCst) {
            std::thread::yield_now();
        }
        if self.stop.load(Ordering::SeqCst) { Proceed::Stop } else { Proceed::On }
    }
}

fn many_rows(number: u8, timestamp: i64) -> Mutation {
    rows(number, (0..200).map(|row| (row, value("v", timestamp))))
}

#[test]
fn tables_are_compacted_side_by_side_and_a_stop_leaves_everything_as_it_was() {
    let mut node = Node::new();
    for timestamp in 1..5 {
        node.write_all(&[many_rows(1, timestamp), Mutation { table: OTHER, ..many_rows(1, timestamp) }]);
        node.flush();
    }
    let before = node.scan(TABLE);
    let (first, second) = (Gate::default(), Gate::default());
    std::thread::scope(|scope| {
        let one = scope.spawn(|| node.store.compactor().compact_next(0, &first));
        let other = scope.spawn(|| node.store.compactor().compact_next(0, &second));
        while first.entered.load(Ordering::SeqCst) == 0 || second.entered.load(Ordering::SeqCst) == 0 {
            std::thread::yield_now();
        }
        let status = node.store.compaction_monitor().compaction_status(0);
        assert_eq!((status.running.len(), status.backlog_files()), (2, 8));
        assert!(!node.store.compactor().compact_next(0, &Unpaced).unwrap(), "no file is in two compactions");
        first.stop.store(true, Ordering::SeqCst);
        first.open.store(true, Ordering::SeqCst);
        second.open.store(true, Ordering::SeqCst);
        assert!(matches!(one.join().unwrap(), Err(Error::Stopped)));
        assert!(other.join().unwrap().unwrap());
    });
    assert_eq!(node.store.status().sstables, 5);
    assert_eq!((node.scan(TABLE), node.scan(OTHER)), (before.clone(), before.clone()));
    // What was stopped may be taken up at once.
    assert!(node.store.compactor().compact_next(0, &Unpaced).unwrap());
    assert_eq!(node.store.status().sstables, 2);
    assert_eq!(node.checked().scan(TABLE), before);
}

#[test]
fn the_compaction_of_a_table_that_goes_stops() {
    let mut node = Node::new();
    for timestamp in 1..5 {
        node.write(&many_rows(1, timestamp));
        node.flush();
    }
    let gate = Gate::default();
    std::thread::scope(|scope| {
        let compacting = scope.spawn(|| node.store.compactor().compact_next(0, &gate));
        while gate.entered.load(Ordering::SeqCst) == 0 {
            std::thread::yield_now();
        }
        node.store.table_lifecycle().set_tables(&[spec(OTHER)]).unwrap();
        gate.open.store(true, Ordering::SeqCst);
        assert!(matches!(compacting.join().unwrap(), Err(Error::Stopped)));
    });
    node.store.table_lifecycle().let_go(0).unwrap();
    node.tables = vec![spec(OTHER)];
    assert_eq!(node.vfs.list(&PathBuf::from("/node/data")).unwrap(), Vec::<String>::new());
    node.checked();
}

/// A damaged input stops its own compaction, which names it, and no other.
#[test]
fn a_damaged_file_holds_up_no_other_compaction() {
    let memory = MemoryVfs::new();
    let mut node = Node::on(Arc::new(memory.clone()));
    for timestamp in 1..6 {
        node.write_all(&[many_rows(1, timestamp), Mutation { table: OTHER, ..many_rows(1, timestamp) }]);
        node.flush();
    }
    let damaged = node.files()[2].meta.id;
    let path = node.store.files.path(damaged);
    let file = memory.open(&path).unwrap();
    let mut byte = [0];
    file.read_at(&mut byte, 100).unwrap();
    file.write_at(&[byte[0] ^ 1], 100).unwrap();
    let mut outcomes = Vec::new();
    loop {
        match node.store.compactor().compact_next(0, &Unpaced) {
            Ok(false) => break,
            outcome => outcomes.push(outcome),
        }
        assert!(outcomes.len() < 10);
    }
    let failed: Vec<_> = outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).collect();
    let [Error::Corrupt(corrupt)] = failed[..] else { panic!("{failed:?}") };
    assert_eq!(corrupt.file, Some(path));
    // The other table, and the other files of this one; the damaged one is out of use.
    let status = node.store.status();
    assert_eq!((status.sstables, status.sstables_quarantined), (1 + 1, 1));
}

#[test]
fn options_change_while_the_store_runs() {
    let mut node = Node::new();
    for timestamp in 1..4 {
        node.flushed(&put(1, 1, timestamp));
    }
    assert!(!node.store.compactor().compact_next(0, &Unpaced).unwrap());
    assert_eq!(node.store.compaction_monitor().compaction_status(0).backlog_files(), 0);
    node.tables[0].compaction = CompactionOptions::new(vec![Scaling::Leveled(10)], 64, None).unwrap();
    node.store.table_lifecycle().set_tables(&node.tables).unwrap();
    let status = node.store.compaction_monitor().compaction_status(0);
    assert_eq!((status.backlog_files(), status.tables[0].read_amplification), (3, 3));
    assert!(node.store.compactor().compact_next(0, &Unpaced).unwrap());
    let table = node.store.compaction_monitor().compaction_status(0).tables.remove(0);
    assert_eq!((table.files, table.read_amplification, table.waiting_files), (1, 1, 0));
    assert!((table.space_amplification - 1.0).abs() < 1e-9 && table.write_amplification > 1.2);
}

#[derive(Debug, Clone)]
enum Step {
    Write(Box<Mutation>),
    Flush,
    CompactNext,
    CompactAll,
    /// Everything so far is reconciled; and time goes on.
    Reconcile,
    Tick(i64),
    Restart,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => any_mutation_without_counters(3, 8).prop_map(|mutation| Step::Write(Box::new(mutation))),
        4 => Just(Step::Flush),
        2 => Just(Step::CompactNext),
        2 => Just(Step::CompactAll),
        2 => Just(Step::Reconcile),
        1 => (1i64..5).prop_map(Step::Tick),
        1 => Just(Step::Restart),
    ]
}

/// The mutation as if it were written now: each timestamp as much later as the clock has gone on, so that none is behind
/// the clock by more than its lateness.
fn at(mutation: &Mutation, clock: i64) -> Mutation {
    let later = |timestamp: &mut Timestamp| timestamp.0 += clock;
    let mut mutation = mutation.clone();
    mutation.deletion.iter_mut().for_each(|deletion| later(&mut deletion.timestamp));
    mutation.ranges.iter_mut().for_each(|range| later(&mut range.deletion.timestamp));
    for row in mutation.rows.iter_mut().map(|(_, row)| row).chain(mutation.static_row.as_mut()) {
        row.marker.iter_mut().for_each(|marker| later(&mut marker.timestamp));
        row.deletion.iter_mut().for_each(|deletion| later(&mut deletion.timestamp));
        row.cells.iter_mut().for_each(|(_, cell)| later(&mut cell.timestamp));
        for (_, complex) in &mut row.complex {
            complex.deletion.iter_mut().for_each(|deletion| later(&mut deletion.timestamp));
            complex.cells.iter_mut().for_each(|(_, cell)| later(&mut cell.timestamp));
        }
    }
    mutation
}

/// What a reader at `now_s` sees.
fn visible(fragments: &[Fragment<Row>], now_s: i64) -> Vec<String> {
    let live = |row: &Row| -> Vec<String> {
        row.all_cells().filter_map(|(place, cell)| Some(format!("{place:?} {:?}", cell.value_at(now_s)?))).collect()
    };
    let mut partition = None;
    let mut seen = Vec::new();
    for fragment in fragments {
        match fragment {
            Fragment::Partition(header) => {
                partition = Some(header.key.clone());
                let row = header.static_row.as_ref().filter(|row| row.is_visible_at(now_s));
                seen.extend(row.map(|row| format!("{partition:?} {:?}", live(row))));
            }
            Fragment::Row(key, row) if row.is_visible_at(now_s) => {
                seen.push(format!("{partition:?} {key:?} {:?}", live(row)));
            }
            _ => {}
        }
    }
    seen
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// Whatever is flushed, compacted, purged and reopened, readers see what the naive model, which forgets nothing, says.
    #[test]
    fn purging_changes_no_read(steps in proptest::collection::vec(any_step(), 1..80), leveled in any::<bool>()) {
        // A lateness of nothing; the stamps of the mutations are the clock at which they are written.
        let scaling = if leveled { Scaling::Leveled(3) } else { Scaling::Tiered(3) };
        let mut node = node_with(|spec| {
            spec.lateness_s = 0;
            spec.compaction = CompactionOptions::new(vec![scaling], 1, None).unwrap();
        });
        let mut naive = Naive::default();
        // The timestamps of one mutation lie within 20 from its stamp on.
        let (mut clock, mut now_s) = (0, 80);
        for step in steps {
            match step {
                Step::Write(mutation) => {
                    clock += 3;
                    let mutation = at(&mutation, clock);
                    node.write(&mutation);
                    naive.apply(&mutation);
                }
                Step::Flush => node.flush(),
                Step::CompactNext => drop(node.store.compactor().compact_next(now_s, &Unpaced).unwrap()),
                Step::CompactAll => node.compact_at(now_s),
                Step::Reconcile => reconcile(&node, clock),
                Step::Tick(seconds) => now_s += seconds,
                Step::Restart => node = node.restart(),
            }
            let (found, expected) = (node.read(scan()), naive.scan(&[Slice::all()], Direction::Forward));
            for later_s in [now_s, now_s + 10, 1_000] {
                prop_assert_eq!(visible(&found, later_s), visible(&expected, later_s));
            }
        }
        node.checked();
    }
}
