//! Major compactions of more files, or more bytes, than one merge may take.

use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::{Identity, Mutation, PartitionKey, Stamp, Vnode, VnodeBits};

use super::{delete_row, tables, tombstones, visible};
use crate::compaction::{INPUTS_MAX, Pace, Proceed, Unpaced};
use crate::naive::{TABLE, rows, value};
use crate::store::Store;
use crate::store::tests::space::noise;
use crate::store::tests::{KEYSPACE, Node, identity, scan};
use crate::vfs::memory::MemoryVfs;

const FLUSHES: i32 = 40;

/// Records the most inputs and bytes of a merge, and checks that ordinary compaction finds nothing to take.
struct Watch<'a> {
    store: &'a Store,
    free_bytes: u64,
    most: Mutex<(usize, u64)>,
}

impl Pace for Watch<'_> {
    fn spend(&self, _: u64) -> Proceed {
        let mut most = self.most.lock();
        if most.0 == 0 {
            assert!(self.store.compaction_monitor().compaction_status(0).backlog_files() >= FLUSHES as u64);
        }
        for running in self.store.compacting.running() {
            *most = (most.0.max(running.inputs.len()), most.1.max(running.bytes()));
        }
        assert!(!self.store.compactor().compact_next(0, &Unpaced).unwrap());
        Proceed::On
    }

    fn free_bytes(&self) -> u64 {
        self.free_bytes
    }
}

/// Compacts about 500 KB in files that all span the ring, and checks the result. Returns the most inputs and bytes of a
/// merge, and the number of files afterwards.
fn compact_with(free_bytes: u64) -> (usize, u64, usize) {
    let vnode_bits = VnodeBits::new(6).unwrap();
    let identity = Identity { vnode_bits, ..identity() };
    let mut node = Node::opened(Arc::new(MemoryVfs::new()), tables(|_| {}), identity);
    let key = |number: i32| PartitionKey::from_bytes(number.to_be_bytes().to_vec().into());
    for flush in 0..FLUSHES {
        // Overwrites half of the previous flush, and deletes a row of a much earlier one.
        let timestamp = i64::from(flush) + 1;
        for number in flush * 10..flush * 10 + 20 {
            let written = (0..6).map(|row| (row, value(&noise(number * 6 + row, 100), timestamp)));
            node.write(&Mutation { key: key(number), ..rows(0, written) });
        }
        node.flushed(&Mutation { key: key(flush), ..delete_row(0, 1, 100) });
    }
    let vnodes: Vec<_> = (0..vnode_bits.count()).map(|vnode| (KEYSPACE, Vnode(vnode), Stamp(1 << 40))).collect();
    node.store.purge_rules().raise_purged_through(&vnodes).unwrap();
    let before = visible(&node.read(scan()), 0);
    let old: Vec<_> = node.files().iter().map(|file| file.meta.id).collect();

    let watch = Watch { store: &node.store, free_bytes, most: Mutex::default() };
    node.store.merger().compact_table(TABLE, 0, &watch).unwrap();
    let (inputs, bytes) = watch.most.into_inner();

    assert!(node.store.compacting.busy(0).files.is_empty());
    let node = node.checked();
    assert_eq!(visible(&node.read(scan()), 0), before);
    assert_eq!(tombstones(&node), 0);
    assert_eq!(node.store.compaction_monitor().compaction_status(0).tables[0].read_amplification, 1);
    assert!(node.files().iter().all(|file| !old.contains(&file.meta.id)));
    (inputs, bytes, node.files().len())
}

#[test]
fn too_many_files_are_merged_in_several_passes() {
    let (inputs, _, files) = compact_with(u64::MAX);
    assert_eq!((inputs, files), (INPUTS_MAX, 1));
}

#[test]
fn a_table_larger_than_the_free_space_is_merged_range_by_range() {
    let (inputs, bytes, files) = compact_with(256 << 10);
    assert!((1..=INPUTS_MAX).contains(&inputs) && bytes <= 64 << 10, "{inputs} inputs of {bytes} bytes");
    assert!(files > 1);
}
