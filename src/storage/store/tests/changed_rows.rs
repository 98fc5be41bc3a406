//! The record of changed rows: it lists every row since a proof, or says that it does not know them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use trefoil_model::codec::vnode_set::VnodeSet;
use trefoil_model::{Mutation, PartitionKey, Stamp, Vnode};

use super::{Node, OTHER, identity, spec};
use crate::naive::{TABLE, partition_key, rows, value};
use crate::store::changed_rows::ChangedRows;
use crate::store::{Content, Mark, Store, TableSpec};
use crate::vfs::faulty::{Fault, FaultyVfs, Operation};
use crate::vfs::memory::MemoryVfs;

fn put(partition: u8) -> Mutation {
    rows(partition, [(1, value("v", 5))])
}

fn vnodes() -> VnodeSet {
    (0..identity().vnode_bits.count()).map(Vnode).collect()
}

fn vnode_of(partition: u8) -> Vnode {
    identity().vnode_bits.vnode(partition_key(partition).token())
}

fn mark(store: &Store, job: u64) -> Mark {
    store.mark_for_job(TABLE, job, Stamp(job as i64)).unwrap()
}

fn prove(store: &Store, mark: Mark) {
    store.changed_rows().record_proofs(&[(TABLE, mark, vnodes())]).unwrap();
}

/// The partitions of a vnode that job `job` would compare; `None` for all.
fn changes(store: &Store, job: u64, vnode: Vnode) -> Option<BTreeSet<PartitionKey>> {
    let mut keys = BTreeSet::new();
    let mut reader = store.changed_rows().reader(TABLE, mark(store, job));
    let proven_at = reader.read(store.changed_rows(), vnode, None, &mut 0, &mut |key, _| {
        keys.insert(key);
        true
    });
    proven_at.map(|_| keys)
}

fn key_files(node: &Node) -> usize {
    node.vfs.list(Path::new("/node/changed")).unwrap().iter().filter(|name| name.ends_with(".keys")).count()
}

#[test]
fn no_failure_or_power_loss_hides_a_row_that_arrived_after_the_proof() {
    use Operation as Op;
    let mut outcomes = BTreeSet::new();
    for operation in [Op::Create, Op::Exists, Op::Write, Op::Sync, Op::Rename, Op::SyncDir, Op::Remove] {
        for nth in 1..=16 {
            let disk = MemoryVfs::new();
            let faulty = FaultyVfs::new(Arc::new(disk.clone()));
            let mut node = Node::on(Arc::new(faulty.clone()));
            prove(&node.store, mark(&node.store, 1));
            node.write(&put(1));
            let second = mark(&node.store, 2);
            node.write(&put(2));

            faulty.fail(operation, nth, Fault::Device);
            let _ = node.store.flush(None);
            let _ = node.store.changed_rows().record_proofs(&[(TABLE, second, vnodes())]);
            let _ = node.store.flush(None);
            drop(node);
            disk.crash(nth);

            let node = Node::on(Arc::new(disk));
            let found = changes(&node.store, 3, vnode_of(2));
            assert!(found.as_ref().is_none_or(|keys| keys.contains(&partition_key(2))), "{operation:?} {nth}");
            outcomes.insert(found.is_some());
        }
    }
    assert_eq!(outcomes.len(), 2, "some failures cost the proof, and some do not");
}

#[test]
fn a_record_that_cannot_be_read_does_not_prevent_the_start_and_is_not_trusted_later() {
    let disk = Arc::new(MemoryVfs::new());
    let node = Node::on(disk.clone());
    prove(&node.store, mark(&node.store, 1));
    drop(node);

    let faulty = FaultyVfs::new(disk.clone());
    faulty.fail(Operation::Map, 1, Fault::Device);
    let changed = ChangedRows::open(Arc::new(faulty), Path::new("/node"), identity().vnode_bits).unwrap();
    changed.record_import([]).unwrap();

    assert_eq!(changes(&Node::on(disk).store, 2, vnode_of(1)), None);
}

#[test]
fn loaded_files_void_the_proofs_and_the_running_audits_of_their_vnodes() {
    let tables = vec![TableSpec { content: Content::Loading, ..spec(TABLE) }, spec(OTHER)];
    let node = Node::opened(Arc::new(MemoryVfs::new()), tables, identity());
    prove(&node.store, mark(&node.store, 1));

    let running = mark(&node.store, 2);
    node.store.load(TABLE, super::load::made(&node.store, &[put(1)], 1.0).unwrap()).unwrap();
    prove(&node.store, running);

    let node = node.restart();
    for vnode in vnodes().iter() {
        assert_eq!(changes(&node.store, 3, vnode), (vnode != vnode_of(1)).then(BTreeSet::new));
    }
}

#[test]
fn a_table_that_changes_too_much_stops_being_recorded_until_the_next_job() {
    let mut node = Node::new();
    prove(&node.store, mark(&node.store, 1));

    // The same long keys are overwritten, so the record grows and the table does not.
    let mut most_files = 0;
    for _ in 0..40 {
        for number in 0..10 {
            node.write(&Mutation { key: PartitionKey::from_bytes(vec![number; 4_000].into()), ..put(1) });
        }
        node.flush();
        node.compact();
        most_files = most_files.max(key_files(&node));
    }
    assert_eq!((most_files, key_files(&node)), ((1 << 20) / 40_000, 0));

    let mut node = node.checked();
    assert_eq!(changes(&node.store, 2, vnode_of(1)), None);
    prove(&node.store, mark(&node.store, 2));
    node.write(&put(1));
    assert_eq!(changes(&node.store, 3, vnode_of(1)), Some([partition_key(1)].into()));
}

#[test]
fn a_table_has_files_only_between_its_first_job_and_its_removal() {
    let mut node = Node::new();
    node.write(&put(1));
    node.flush();
    assert!(!node.vfs.exists(Path::new("/node/changed")).unwrap());

    mark(&node.store, 1);
    node.write(&put(2));
    let second = mark(&node.store, 2);
    assert_eq!(key_files(&node), 0, "no proof needs the file");

    prove(&node.store, second);
    node.write(&put(2));
    node.flush();
    assert_eq!(key_files(&node), 1);

    node.store.table_lifecycle().set_tables(&[spec(OTHER)]).unwrap();
    node.store.table_lifecycle().let_go(0).unwrap();
    assert_eq!(key_files(&node), 0);
}
