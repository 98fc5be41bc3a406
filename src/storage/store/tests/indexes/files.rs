//! The life of index files: upgrades, restarts, damage, failures, power loss and removal.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use trefoil_model::{Direction, Error, Merge, Mutation, ScanRange, Slice, Stamp, Table, Vnode};

use super::{
    Indexed, NUMBER, TEXT, between, candidate, equals, index, int, partition, query, row, row_key, schema, sorted,
};
use crate::compaction::{Pace, Proceed, Unpaced};
use crate::naive::TABLE;
use crate::sstable::{FragmentStream, SstableMeta};
use crate::store::tests::{KEYSPACE, OTHER};
use crate::store::{CheckReport, Content, Expected, Loader, Stopped, TableSpec};
use crate::vfs::Vfs;
use crate::vfs::faulty::{Fault, FaultyVfs, Operation};
use crate::vfs::memory::MemoryVfs;

fn flushed(vfs: Arc<dyn Vfs>, rows: i32) -> Indexed {
    let mut indexed = Indexed::on(vfs, vec![index(NUMBER)]);
    indexed.fill(0..rows);
    indexed.node.flush();
    indexed
}

/// The rows of [`Indexed::fill`] are found by equality and by a range.
fn assert_finds(indexed: &Indexed, rows: i32) {
    assert_eq!(indexed.find(equals(NUMBER, int(rows - 1))), [candidate(rows - 1, 0)]);
    let all = sorted((0..rows).map(|number| candidate(number, 0)));
    assert_eq!(indexed.find(query(NUMBER, between(int(0), int(rows), true))), all);
}

fn check(vfs: &MemoryVfs) -> CheckReport {
    Stopped::open(Arc::new(vfs.clone()), Path::new("/node")).unwrap().check()
}

#[test]
fn the_job_indexes_a_file_that_is_older_than_the_index() {
    let mut indexed = Indexed::with_large_blocks(Arc::new(MemoryVfs::new()), Vec::new());
    indexed.fill(0..20);
    indexed.node.flush_in_format_3();
    indexed.declare(vec![index(NUMBER)]);
    assert_finds(&indexed, 20);
    assert_eq!((indexed.files("idx").len(), indexed.unindexed_bytes()), (0, indexed.node.store.status().sstable_bytes));
    indexed.run_job();
    let (files, status) = (indexed.files("idx"), indexed.node.store.indexer().index_status().remove(0));
    assert_eq!((files.len(), status.unindexed_bytes), (1, 0));
    assert_eq!(status.bytes, indexed.node.vfs.open(&files[0]).unwrap().len().unwrap());
    assert_eq!(indexed.pages(equals(NUMBER, int(3))).1.rows, 1);
}

#[test]
fn files_outlive_a_restart_and_are_removed_with_their_index_or_table() {
    let mut indexed = flushed(Arc::new(MemoryVfs::new()), 20);
    let first = indexed.files("idx");
    indexed = indexed.restart();
    assert_eq!(indexed.pages(equals(NUMBER, int(3))).1.rows, 1, "no job has run");
    indexed.declare(vec![index(NUMBER), index(TEXT)]);
    indexed.run_job();
    assert!(indexed.files("idx").len() == 2 && indexed.files("idx").contains(&first[0]));
    indexed.declare(vec![index(TEXT)]);
    indexed.run_job();
    assert!(indexed.files("idx").len() == 1 && indexed.files("idx") != first);
    indexed.node.store.table_lifecycle().set_tables(&[]).unwrap();
    indexed.node.store.table_lifecycle().let_go(1).unwrap();
    assert_eq!(indexed.node.vfs.list(Path::new("/node/data")).unwrap(), Vec::<String>::new());
}

#[test]
fn a_damaged_index_file_is_rebuilt_and_no_data_is_quarantined() {
    let base = MemoryVfs::new();
    let indexed = flushed(Arc::new(base.clone()), 3);
    let path = indexed.files("idx").remove(0);
    let len = base.open(&path).unwrap().len().unwrap();
    drop(indexed);
    base.sync_dir(Path::new("/node/data")).unwrap();
    for (at, is_cut) in (0..len).flat_map(|at| [(at, false), (at, true)]) {
        let vfs = base.image();
        let mut indexed = Indexed::on(Arc::new(vfs.clone()), vec![index(NUMBER)]);
        if is_cut {
            vfs.open(&path).unwrap().set_len(at).unwrap()
        } else {
            indexed.flip(&path, at)
        }
        assert_finds(&indexed, 3);
        assert_eq!(indexed.node.store.damaged_index_files(), 1, "at {at} of {len}");
        indexed.run_job();
        assert!(indexed.files("idx").len() == 1 && !vfs.exists(&path).unwrap(), "at {at} of {len}");
        assert_eq!((indexed.unindexed_bytes(), indexed.node.store.quarantines().quarantined()), (0, Vec::new()));
        assert_eq!(indexed.pages(equals(NUMBER, int(2))).1.rows, 1);
    }
}

/// The ID of an SSTable that a crash has kept out of the manifest can be given again.
#[test]
fn the_index_file_of_other_data_under_the_same_name_is_rejected() {
    let mut other = Indexed::new(vec![index(NUMBER)]);
    other.put(0, 0, NUMBER, int(99));
    other.node.flush();
    let indexed = flushed(Arc::new(MemoryVfs::new()), 1);
    let path = indexed.files("idx").remove(0);
    assert_eq!(other.files("idx"), std::slice::from_ref(&path));
    let stale = crate::vfs::read_if_present(&*other.node.vfs, &path).unwrap().unwrap();
    indexed.node.vfs.remove(&path).unwrap();
    indexed.node.vfs.create(&path).unwrap().write_at(&stale, 0).unwrap();
    assert_finds(&indexed.restart(), 1);
}

#[test]
fn the_check_reads_index_files_and_notes_a_damaged_one() {
    let vfs = MemoryVfs::new();
    let indexed = flushed(Arc::new(vfs.clone()), 20);
    let path = indexed.files("idx").remove(0);
    drop(indexed);
    let report = check(&vfs);
    assert!(report.findings.is_empty() && report.notes.is_empty() && report.unknown.is_empty(), "{report:?}");
    vfs.open(&path).unwrap().write_at(&[0xff; 4], 40).unwrap();
    let report = check(&vfs);
    assert!(report.findings.is_empty() && report.notes[0].contains("damaged index file"), "{report:?}");
}

#[test]
fn only_the_lookups_of_an_unbuilt_index_count_as_scans() {
    let awaited =
        |indexed: &Indexed| [NUMBER, TEXT].map(|column| indexed.node.store.indexer().awaits_index(TABLE, column));
    for is_flushed in [false, true] {
        let mut indexed = Indexed::new(vec![index(NUMBER)]);
        indexed.fill(0..3);
        if is_flushed {
            indexed.node.flush();
        }
        assert_eq!(awaited(&indexed), [false, false]);
        indexed.declare(vec![index(NUMBER), index(TEXT)]);
        assert_eq!(awaited(&indexed), [false, true]);
        indexed.run_job();
        assert_eq!(awaited(&indexed), [false, false]);
    }
}

/// Stops at once, or reports less free space than a compaction leaves.
struct Refusing(Proceed);

impl Pace for Refusing {
    fn spend(&self, _: u64) -> Proceed {
        self.0
    }

    fn free_bytes(&self) -> u64 {
        (1 << 30) - 1
    }
}

#[test]
fn a_failed_build_fails_no_flush_and_holds_up_no_other_file() {
    let vfs = FaultyVfs::new(Arc::new(MemoryVfs::new()));
    let mut indexed = Indexed::on(Arc::new(vfs.clone()), vec![index(NUMBER)]);
    for start in [0, 5] {
        indexed.fill(start..start + 5);
        vfs.fail(Operation::Rename, 1, Fault::Full);
        indexed.node.flush();
    }
    assert_eq!((indexed.files("sst").len(), indexed.files("idx").len()), (2, 0));
    assert_finds(&indexed, 10);
    let Indexed { node, job, .. } = &mut indexed;
    assert!(matches!(job.step(&node.store, &Refusing(Proceed::Stop)), Err(Error::Stopped)));
    assert!(job.step(&node.store, &Refusing(Proceed::On)).unwrap_err().is_disk_full());
    assert!(job.persistent_failure().is_none(), "one failure may pass");
    vfs.fail(Operation::Rename, 1, Fault::Full);
    assert!(job.step(&node.store, &Unpaced).is_err());
    assert!(job.persistent_failure().is_some_and(|(table, error)| table == Some(TABLE) && error.is_disk_full()));
    assert_eq!((indexed.files("sst").len(), indexed.files("idx").len()), (2, 1));
    indexed.run_job();
    assert_eq!((indexed.files("idx").len(), indexed.unindexed_bytes()), (2, 0));
    assert!(indexed.job.persistent_failure().is_none());
    assert_finds(&indexed, 10);
}

#[test]
fn power_loss_at_any_call_leaves_complete_answers_and_no_garbage() {
    for call in 1.. {
        let vfs = MemoryVfs::new();
        let mut indexed = flushed(Arc::new(vfs.clone()), 6);
        indexed.fill(6..12);
        indexed.declare(vec![index(NUMBER), index(TEXT)]);
        let off_at = vfs.operations() + call;
        vfs.power_off_at(off_at);
        let Indexed { node, job, .. } = &mut indexed;
        let outcome =
            job.step(&node.store, &Unpaced).and_then(|_| node.store.merger().compact_table(TABLE, 0, &Unpaced));
        let is_complete = outcome.is_ok() && vfs.operations() < off_at;
        drop(indexed);
        vfs.crash(call);
        let mut indexed = Indexed::on(Arc::new(vfs), vec![index(NUMBER), index(TEXT)]);
        assert_finds(&indexed, 12);
        indexed.run_job();
        assert_finds(&indexed, 12);
        let sstables = indexed.node.store.status().sstables as usize;
        assert_eq!((indexed.files("sst").len(), indexed.files("idx").len()), (sstables, 2 * sstables), "call {call}");
        if is_complete {
            assert!(call > 30, "only {call} calls");
            break;
        }
    }
}

#[test]
fn an_output_that_cannot_be_read_back_is_not_published() {
    let vfs = FaultyVfs::new(Arc::new(MemoryVfs::new()));
    let mut indexed = Indexed::on(Arc::new(vfs.clone()), vec![index(NUMBER)]);
    indexed.fill(0..5);
    // Opening the new SSTable reads its header and its footer. The third read is that of its blocks.
    vfs.fail(Operation::Read, 3, Fault::Device);
    assert!(indexed.node.store.flush(None).is_err());
    assert_eq!((indexed.files("sst").len(), indexed.files("idx").len()), (0, 0));
    indexed.node.flush();
    assert_eq!((indexed.files("sst").len(), indexed.files("idx").len()), (1, 1));
    assert_finds(&indexed, 5);
}

#[test]
fn the_job_builds_the_smallest_table_first() {
    for (small, large) in [(TABLE, OTHER), (OTHER, TABLE)] {
        let vfs = FaultyVfs::new(Arc::new(MemoryVfs::new()));
        let Indexed { mut node, mut job, .. } = Indexed::on(Arc::new(vfs.clone()), Vec::new());
        node.store
            .table_lifecycle()
            .set_tables(&[TABLE, OTHER].map(|id| TableSpec { id, ..node.tables[0].clone() }))
            .unwrap();
        for number in 0..20 {
            let rows = vec![(row_key(0), row(NUMBER, int(number)))];
            node.write(&Mutation { rows, ..Mutation::new(if number == 0 { small } else { large }, partition(number)) });
        }
        node.flush();
        let template = schema(vec![index(NUMBER)]);
        node.store.indexer().set_indexes(&[TABLE, OTHER].map(|id| Arc::new(Table { id, ..Table::clone(&template) })));
        vfs.fail(Operation::Rename, 2, Fault::Full);
        assert!(job.step(&node.store, &Unpaced).is_err());
        let built = node.store.indexer().index_status().into_iter().filter(|index| index.unindexed_bytes == 0);
        assert_eq!(built.map(|index| index.table).collect::<Vec<_>>(), [small]);
    }
}

/// Writes the partitions from 5 to 19 to files that are not live yet.
fn incoming(loader: &Loader<'_>) -> Vec<SstableMeta> {
    let mut source = Indexed::new(Vec::new());
    source.fill(5..20);
    let view = source.node.store.memory.tables.load()[&TABLE].view();
    let rows: FragmentStream = view.active.scan(ScanRange::default(), &[Slice::all()], Direction::Forward);
    let expected = Expected { stamps: (Stamp(1), Stamp(20)), density_bytes: 1.0 };
    loader.write(&mut Merge::new(vec![rows], Direction::Forward), &expected).unwrap()
}

#[test]
fn loaded_sstables_become_live_with_their_index_files_or_not_at_all() {
    let vfs = FaultyVfs::new(Arc::new(MemoryVfs::new()));
    let indexed = flushed(Arc::new(vfs.clone()), 5);
    let (store, tables) = (&indexed.node.store, &indexed.node.tables);
    store.table_lifecycle().set_tables(&[TableSpec { content: Content::Loading, ..tables[0].clone() }]).unwrap();
    let loader = store.loader(TABLE).unwrap();

    let files = incoming(&loader);
    vfs.fail(Operation::Rename, 1, Fault::Full);
    assert!(store.load(TABLE, files).unwrap_err().is_disk_full());
    assert!(matches!(
        store.load_publisher().load_throttled(TABLE, incoming(&loader), &|| Err(Error::Stopped)),
        Err(Error::Stopped)
    ));
    assert_eq!((indexed.files("sst").len(), indexed.files("idx").len()), (1, 1));

    store.load(TABLE, incoming(&loader)).unwrap();
    store.table_lifecycle().set_tables(tables).unwrap();
    assert_finds(&indexed, 20);
    assert_eq!((indexed.unindexed_bytes(), indexed.pages(equals(NUMBER, int(7))).1.rows), (0, 1));
}

#[test]
fn streamed_sstables_become_live_with_their_index_files() {
    let indexed = Indexed::new(vec![index(NUMBER)]);
    let store = &indexed.node.store;
    let vnodes: BTreeSet<Vnode> = (0..store.identity.vnode_bits.count()).map(Vnode).collect();
    store.ownership().withdraw(&vnodes.iter().map(|vnode| ((KEYSPACE, *vnode), 1)).collect()).unwrap();
    let refill = || {
        let mut refill = store.stream_receiver().begin_refill(KEYSPACE, &vnodes, &store.withdrawn());
        refill.add_files(incoming(&refill.loader(store, TABLE).unwrap()));
        refill
    };

    let abandoned = refill();
    abandoned.build_indexes(store, &|| ()).unwrap();
    assert_eq!(indexed.files("idx").len(), 1);
    drop(abandoned);
    assert!(indexed.files("idx").is_empty());

    store.stream_receiver().finish_refill(refill(), &[]).unwrap();
    let status = store.indexer().index_status().remove(0);
    assert!(status.indexed_bytes > 0 && status.unindexed_bytes == 0, "{status:?}");
}

/// Stops a compaction once it indexes its outputs.
#[derive(Default)]
struct Shutdown(AtomicBool);

impl Pace for Shutdown {
    fn spend(&self, bytes: u64) -> Proceed {
        if self.0.fetch_or(bytes == 1, Ordering::Relaxed) || bytes == 1 { Proceed::Stop } else { Proceed::On }
    }
}

#[test]
fn a_shutdown_does_not_replace_indexed_sstables_with_an_unindexed_one() {
    let mut indexed = flushed(Arc::new(MemoryVfs::new()), 5);
    indexed.fill(5..10);
    indexed.node.flush();
    assert!(matches!(indexed.node.store.merger().compact_table(TABLE, 0, &Shutdown::default()), Err(Error::Stopped)));
    assert_eq!((indexed.unindexed_bytes(), indexed.files("sst").len()), (0, 2));
}

/// A disk with room for two SSTables with two index files each, and one more file.
struct SmallDisk(FaultyVfs);

impl Pace for SmallDisk {
    fn spend(&self, _: u64) -> Proceed {
        Proceed::On
    }

    fn free_bytes(&self) -> u64 {
        if self.0.list(Path::new("/node/data")).unwrap().len() > 7 { 0 } else { u64::MAX }
    }
}

#[test]
fn a_compaction_without_space_for_the_files_of_a_view_keeps_its_inputs() {
    for is_write_refused in [false, true] {
        let vfs = FaultyVfs::new(Arc::new(MemoryVfs::new()));
        let mut indexed = Indexed::on(Arc::new(vfs.clone()), Vec::new());
        super::views::declare(&mut indexed);
        for start in [0, 5] {
            indexed.fill(start..start + 5);
            indexed.node.flush();
        }

        let store = &indexed.node.store;
        let outcome = if is_write_refused {
            vfs.fail(Operation::Rename, 1, Fault::Full);
            store.merger().compact_table(TABLE, 0, &Unpaced)
        } else {
            store.merger().compact_table(TABLE, 0, &SmallDisk(vfs))
        };
        assert!(outcome.unwrap_err().is_disk_full());
        assert_eq!((indexed.unindexed_bytes(), indexed.files("sst").len(), indexed.files("idx").len()), (0, 2, 4));

        store.merger().compact_table(TABLE, 86_400, &Unpaced).unwrap();
        assert_eq!((indexed.unindexed_bytes(), store.status().sstables), (0, 1));
    }
}
