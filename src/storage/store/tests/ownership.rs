//! Vnodes that leave a store and return: foreign data is dropped, and nothing revives it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::{Direction, Error, Result, Stamp, Vnode};
use uuid::Uuid;

use super::{KEYSPACE, Node, identity, read_partition};
use crate::compaction::Unpaced;
use crate::naive::{TABLE, partition_key, rows, value};
use crate::received::Slice;
use crate::received::reported_state::ReportedState;
use crate::store::{Access, Cleared, SnapshotScope};
use crate::vfs::memory::MemoryVfs;

/// The partition that moves.
const MOVED: u8 = 0;

fn slice(partition: u8) -> Slice {
    (KEYSPACE, identity().vnode_bits.vnode(partition_key(partition).token()))
}

/// A partition in another vnode.
fn kept() -> u8 {
    (1..50).find(|other| slice(*other) != slice(MOVED)).unwrap()
}

/// Both partitions, with a row in a file and one in memory.
fn filled(mut node: Node) -> Node {
    node.write_all(&[MOVED, kept()].map(|partition| rows(partition, [(1, value("file", 1))])));
    node.flush();
    node.write_all(&[MOVED, kept()].map(|partition| rows(partition, [(2, value("memory", 2))])));
    node
}

fn clean_up(node: &Node) -> Result<()> {
    while node.store.compactor().compact_next(0, &Unpaced)? {}
    Ok(())
}

fn vnodes_in_files(node: &Node) -> BTreeSet<Vnode> {
    let view = node.store.memory.tables.load().get(&TABLE).unwrap().view();
    view.files.iter().flat_map(|file| file.sstable.vnodes().spans.iter().map(|span| span.vnode)).collect()
}

/// The number of fragments of a partition, header included; `None` if the store refuses the read.
fn fragments(node: &Node, partition: u8) -> Option<usize> {
    let command = read_partition(partition, Vec::new(), Direction::Forward);
    match node.store.read(&command, Access::Disk) {
        Err(Error::Withdrawn { .. }) => None,
        _ => Some(node.read(command).len()),
    }
}

/// Takes the vnode back, from sources that have nothing.
fn take_back(node: &Node) -> Result<()> {
    node.store.ownership().acquire(&BTreeMap::from([(slice(MOVED), 5)]), &BTreeMap::new())?;
    assert!(node.store.is_acquiring(slice(MOVED)));
    let cleared = node.store.clear_withdrawn(KEYSPACE, &[slice(MOVED).1].into(), &BTreeSet::new(), 1, &Unpaced)?;
    assert_eq!(cleared, Cleared::Whole);
    node.rebuilt(slice(MOVED), ReportedState::default(), Stamp(7))
}

#[test]
fn foreign_data_is_dropped_once_the_plan_has_ended() {
    let mut node = filled(Node::new());
    node.store.ownership().release(&[slice(MOVED)].into()).unwrap();
    node.write(&rows(MOVED, [(3, value("late", 3))]));
    assert_eq!((fragments(&node, MOVED), fragments(&node, kept())), (None, Some(3)));
    assert!(node.store.withdrawn().is_empty() && !node.store.received().contains_key(&slice(MOVED)));
    clean_up(&node).unwrap();
    assert!(vnodes_in_files(&node).contains(&slice(MOVED).1), "mixed files wait for the end of the plan");
    assert_eq!(node.store.vnode_sizes().into_keys().collect::<Vec<_>>(), [slice(kept())]);

    let node = node.checked();
    node.store.set_moving(false);
    clean_up(&node).unwrap();
    assert_eq!(vnodes_in_files(&node), [slice(kept()).1].into());
    assert_eq!((node.store.status().memtable_bytes, node.store.status().snapshots), (0, 0));
    assert_eq!((fragments(&node, MOVED), fragments(&node, kept())), (None, Some(3)));
    assert!(!node.store.received().contains_key(&slice(MOVED)));
    node.store.snapshotter().create_backup_snapshot(Uuid::nil(), SnapshotScope::All, 1, None).unwrap();
}

#[test]
fn a_store_that_holds_nothing_ends_empty_even_if_a_file_is_damaged() {
    let node = filled(Node::new());
    let id = node.store.memory.tables.load().get(&TABLE).unwrap().view().files[0].meta.id;
    node.vfs.open(&node.store.files.path(id)).unwrap().write_at(&[0xff; 64], 100).unwrap();
    assert_eq!(node.store.scrubber().scrub_file(id).unwrap(), Some(false));
    node.store.ownership().release(&(0..4).map(|vnode| (KEYSPACE, Vnode(vnode))).collect()).unwrap();
    node.store.set_moving(false);
    clean_up(&node).unwrap();
    let node = node.checked();
    let status = node.store.status();
    assert_eq!((status.sstables, status.sstables_quarantined, status.memtable_bytes), (0, 0, 0));
    assert!(node.store.received().is_empty() && node.vfs.list(node.store.files.directory()).unwrap().is_empty());
}

#[test]
fn work_that_began_before_a_release_does_not_undo_it() {
    let node = filled(Node::new());
    let stale = BTreeMap::from([(slice(MOVED), 1)]);
    node.store.ownership().withdraw(&stale).unwrap();
    node.store.ownership().release(&[slice(MOVED)].into()).unwrap();
    node.store.ownership().withdraw(&stale).unwrap();
    assert!(node.store.withdrawn().is_empty());
    assert!(matches!(node.rebuilt(slice(MOVED), ReportedState::default(), Stamp(7)), Err(Error::Invalid { .. })));
    node.store.ownership().acquire(&BTreeMap::from([(slice(MOVED), 5)]), &BTreeMap::new()).unwrap();
    node.store.ownership().withdraw(&stale).unwrap();
    assert_eq!(*node.checked().store.withdrawn(), BTreeMap::from([(slice(MOVED), 4)]));
}

/// The log holds rows of the vnode throughout, and replay once revived such rows in Scylla (#16752).
#[test]
fn a_vnode_returns_without_its_old_rows_whenever_the_power_fails() {
    for at in 0.. {
        let vfs = Arc::new(MemoryVfs::new());
        let mut node = filled(Node::on(vfs.clone()));
        node.store.ownership().release(&[slice(MOVED)].into()).unwrap();
        node.write(&rows(MOVED, [(3, value("late", 3))]));
        node.store.set_moving(at % 2 == 0);
        vfs.power_off_at(vfs.operations() + at / 2);
        let done = clean_up(&node).and_then(|()| take_back(&node));
        drop(node.store);
        vfs.crash(at);
        let node = Node::opened(vfs, node.tables, identity());
        if fragments(&node, MOVED).is_none() {
            take_back(&node).unwrap();
        }
        let node = node.checked();
        assert_eq!((fragments(&node, MOVED), fragments(&node, kept())), (Some(0), Some(3)), "call {at}");
        assert_eq!((node.store.marks().acquired(slice(MOVED)), node.store.status().snapshots), (Some(5), 0));
        if done.is_ok() && at % 2 == 1 {
            assert!(at > 20, "{at} calls");
            break;
        }
    }
}
