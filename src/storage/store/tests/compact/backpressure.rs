//! Which backlogs hold a table's writes, and compactions that must yield to other work.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use super::*;
use crate::store::{Backpressure, Cleared, OVERLAP_MAX};

fn windowed() -> Node {
    node_with(|spec| {
        spec.compaction = CompactionOptions::new(vec![Scaling::Tiered(4)], 64, NonZeroU32::new(1)).unwrap()
    })
}

/// Flushes one file into the window of each second. Returns whether the table is held afterwards.
fn is_held_after(node: &mut Node, backpressure: &Backpressure, seconds: impl IntoIterator<Item = i64>) -> bool {
    seconds.into_iter().for_each(|second| node.flushed(&put(1, 1, second * 1_000_000)));
    backpressure.update(&node.store, 0);
    backpressure.holds(TABLE)
}

#[test]
fn four_thousand_windows_are_no_backlog() {
    let (mut node, backpressure) = (windowed(), Backpressure::default());
    assert!(!is_held_after(&mut node, &backpressure, 0..4_000));
    assert!(!backpressure.is_urgent() && backpressure.behind().is_empty());
    assert!(!node.store.compactor().compact_next(0, &Unpaced).unwrap());
    let mut node = node.restart();
    let status = node.store.compaction_monitor().compaction_status(0).tables.remove(0);
    assert_eq!((status.files, status.waiting_files, status.space_amplification), (4_000, 0, 1.0));
    assert_eq!(node.scan(TABLE), "p1 1");

    // Without windows all files are due at once, which is not the writers' fault.
    node.store.table_lifecycle().set_tables(&tables(|_| ())).unwrap();
    assert!(!is_held_after(&mut node, &backpressure, []));
    assert_eq!(backpressure.behind(), BTreeMap::from([(TABLE, 4_000)]));
    assert!(node.store.compaction_monitor().compaction_status(0).tables[0].space_amplification > 200.0);
    assert!(node.store.compactor().compact_next(0, &Unpaced).unwrap());
    assert!(!is_held_after(&mut node, &backpressure, 0..20));
    assert!(is_held_after(&mut node, &backpressure, 0..20));
}

#[test]
fn a_growing_backlog_holds_only_its_table_until_one_compaction_ends() {
    let scaled = |scaling| node_with(|spec| spec.compaction = CompactionOptions::new(vec![scaling], 64, None).unwrap());
    for mut node in [windowed(), scaled(Scaling::Tiered(64)), scaled(Scaling::Leveled(10)), scaled(Scaling::Neutral)] {
        let backpressure = Backpressure::default();
        assert!(!is_held_after(&mut node, &backpressure, [1; OVERLAP_MAX]));
        assert!(backpressure.is_urgent() && backpressure.behind().is_empty());
        assert!(is_held_after(&mut node, &backpressure, [1]));
        assert!(!backpressure.holds(OTHER) && backpressure.behind().contains_key(&TABLE));
        assert!(node.store.compactor().compact_next(0, &Unpaced).unwrap());
        assert!(!is_held_after(&mut node, &backpressure, []));
    }
}

#[test]
fn levels_below_their_threshold_are_no_backlog() {
    let mut node = Node::new();
    node.flushed(&put(1, 1, 1));
    let file = node.files()[0].facts(false).unwrap();
    let sized = |at: u32| crate::compaction::FileFacts { bytes: (16 << 10) * 64_u64.pow(at % 4), ..file.clone() };
    let options = CompactionOptions::new(vec![Scaling::Tiered(64)], 64, None).unwrap();
    let terms = crate::compaction::Terms { options: &options, flush_bytes: 0, bits: identity().vnode_bits, now_s: 0 };
    for (count, depth) in [(4 * 63, 0), (4 * 63 + 1, 64)] {
        let files: Vec<_> = (0..count).map(sized).collect();
        assert_eq!(crate::compaction::backlog_depth(&files.iter().collect::<Vec<_>>(), &terms), depth);
    }
}

#[test]
fn a_failing_compaction_holds_no_writes_and_is_reported_until_it_succeeds() {
    let faults = FaultyVfs::new(Arc::new(MemoryVfs::new()));
    let (mut node, backpressure) = (Node::on(Arc::new(faults.clone())), Backpressure::default());
    assert!(!is_held_after(&mut node, &backpressure, 0..200) && is_held_after(&mut node, &backpressure, 0..50));
    faults.fill();
    assert!(node.store.compactor().compact_next(0, &Unpaced).is_err());
    faults.make_room();
    assert!(!is_held_after(&mut node, &backpressure, [1]));
    // The inputs are due again.
    backpressure.update(&node.store, 60);
    assert!(
        !backpressure.holds(TABLE) && node.store.compaction_monitor().compaction_failures(60)[&TABLE].is_disk_full()
    );
    while node.store.compactor().compact_next(60, &Unpaced).unwrap() {}
    assert!(node.store.compaction_monitor().compaction_failures(60).is_empty());
}

/// A disk with this many free bytes, which loses nine tenths of them once a compaction has begun.
struct Filling(AtomicU64);

impl Pace for Filling {
    fn spend(&self, _: u64) -> Proceed {
        Proceed::On
    }

    fn free_bytes(&self) -> u64 {
        self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, |free| Some(free / 10)).unwrap()
    }
}

fn four_files() -> Node {
    let mut node = Node::new();
    (1..5).for_each(|timestamp| node.flushed(&many_rows(1, timestamp)));
    node
}

#[test]
fn a_compaction_fails_before_it_fills_the_disk() {
    let node = four_files();
    assert!(node.store.compactor().compact_next(0, &Filling(AtomicU64::new(1 << 20))).unwrap_err().is_disk_full());
    assert!(node.store.compaction_monitor().compaction_failures(0).contains_key(&TABLE));
    assert_eq!(node.vfs.list(&PathBuf::from("/node/data")).unwrap().len(), 4);
    assert!(node.store.compactor().compact_next(60, &Filling(AtomicU64::new(1 << 60))).unwrap());
}

#[test]
fn a_rebuild_waits_for_no_long_or_failed_compaction() {
    let (node, gate) = (four_files(), Gate::default());
    let vnode = node.files()[0].facts(false).unwrap().vnodes.0;
    node.store.ownership().withdraw(&BTreeMap::from([((KEYSPACE, vnode), 4)])).unwrap();
    let clear = || node.store.clear_withdrawn(KEYSPACE, &[vnode].into(), &BTreeSet::new(), 0, &Unpaced);
    std::thread::scope(|scope| {
        let compacting = scope.spawn(|| node.store.compactor().compact_next(0, &gate));
        while gate.entered.load(Ordering::SeqCst) == 0 {
            std::thread::yield_now();
        }
        let cleared = clear();
        gate.open.store(true, Ordering::SeqCst);
        assert_eq!(cleared.unwrap(), Cleared::NotYet);
        assert!(matches!(compacting.join().unwrap(), Err(Error::Stopped)));
    });
    assert!(
        !node.store.compactor().compact_next(3, &Unpaced).unwrap(),
        "it must not start again before the next attempt"
    );
    node.store.compacting.exclude_permanently(node.files()[0].meta.id);
    assert_eq!(clear().unwrap(), Cleared::Whole);
}
