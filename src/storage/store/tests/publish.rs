//! The failure paths of `store/files`: which SSTables are left on disk, in the manifest and in the view.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use trefoil_model::Result;
use uuid::Uuid;

use super::Node;
use crate::naive::{TABLE, rows, value};
use crate::store::files::{Age, Edit, NewFiles};
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;
use crate::vfs::faulty::{Fault, FaultyVfs, Operation};
use crate::vfs::memory::MemoryVfs;

/// A store with one live SSTable, and that file's ID.
fn with_one_file() -> (Node, FaultyVfs, Uuid) {
    let vfs = FaultyVfs::new(Arc::new(MemoryVfs::new()));
    let mut node = Node::on(Arc::new(vfs.clone()));
    node.write(&rows(1, [(1, value("v", 1))]));
    node.flush();
    let id = table(&node).view().files[0].meta.id;
    (node, vfs, id)
}

fn table(node: &Node) -> Arc<Table> {
    node.store.memory.tables.load()[&TABLE].clone()
}

/// Copies the table's first file to a new one.
fn write(node: &Node, new: &mut NewFiles) -> Result<Vec<Arc<LiveFile>>> {
    let source = table(node).view().files[0].clone();
    let mut builder = new.create(&node.store.manifest, &table(node).spec(), source.meta.stamps, Age::Young)?;
    let mut fragments = source.sstable.scan_sequentially()?;
    while let Some(fragment) = fragments.next()? {
        builder.add(&fragment)?;
    }
    node.store.files.open_new([builder.finish()?])
}

/// Replaces `old` with a copy, after `before_edit` has run. Returns the copy's ID and the outcome.
fn replace(node: &Node, old: Uuid, before_edit: impl FnOnce()) -> (Uuid, Result<()>) {
    let mut new = node.store.files.begin();
    let files = write(node, &mut new).unwrap();
    before_edit();
    (files[0].meta.id, new.replace(node.store.manifest.lock(), &table(node), &[old], files))
}

#[track_caller]
fn assert_files(node: &Node, live: &[Uuid], on_disk: &[Uuid]) {
    let store = &node.store;
    let live: BTreeSet<Uuid> = live.iter().copied().collect();
    assert_eq!(table(node).view().files.iter().map(|file| file.meta.id).collect::<BTreeSet<_>>(), live, "view");
    assert_eq!(store.manifest.lock().state().files.keys().copied().collect::<BTreeSet<_>>(), live, "manifest");
    let names = node.vfs.list(store.files.directory()).unwrap();
    let found: BTreeSet<PathBuf> = names.iter().map(|name| store.files.directory().join(name)).collect();
    assert_eq!(found, on_disk.iter().map(|id| store.files.path(*id)).collect(), "disk");
}

#[test]
fn a_failure_before_publishing_removes_all_new_files() {
    for operation in [Operation::Create, Operation::Write, Operation::Sync, Operation::SyncDir, Operation::Open] {
        let (node, vfs, old) = with_one_file();
        let mut new = node.store.files.begin();
        write(&node, &mut new).unwrap();
        vfs.fail(operation, 1, Fault::Device);
        assert!(write(&node, &mut new).is_err(), "{operation:?}");
        drop(new);
        assert_files(&node, &[old], &[old]);
    }
}

#[test]
fn only_the_files_that_an_edit_adds_outlive_their_set() {
    let (node, _, old) = with_one_file();
    let mut new = node.store.files.begin();
    let added = write(&node, &mut new).unwrap();
    let id = added[0].meta.id;
    write(&node, &mut new).unwrap();
    new.publish(&mut node.store.manifest.lock(), Edit::default().add(&table(&node), added)).unwrap();
    drop(new);
    assert_files(&node, &[old, id], &[old, id]);
}

#[test]
fn the_files_of_a_doubtful_edit_stay_until_the_manifest_is_rewritten() {
    let (node, vfs, old) = with_one_file();
    let (id, outcome) = replace(&node, old, || vfs.fail(Operation::Sync, 1, Fault::Device));
    assert!(outcome.is_err());
    assert_files(&node, &[old], &[old, id]);
    node.store.manifest.lock().settle().unwrap();
    assert_files(&node, &[old], &[old]);
}

#[test]
fn a_doubtful_edit_that_reached_the_disk_finds_its_files_after_a_restart() {
    let (node, vfs, old) = with_one_file();
    let (id, outcome) = replace(&node, old, || vfs.fail(Operation::Sync, 1, Fault::Device));
    assert!(outcome.is_err());
    assert_files(&node.checked(), &[id], &[id]);
}

#[test]
fn the_files_of_an_edit_that_certainly_failed_are_removed_at_once() {
    let (node, vfs, old) = with_one_file();
    // After this failure the next edit writes a new manifest, and fails before the rename.
    let (doubtful, _) = replace(&node, old, || vfs.fail(Operation::Sync, 1, Fault::Device));
    let (_, outcome) = replace(&node, old, || vfs.fail(Operation::Create, 1, Fault::Full));
    assert!(outcome.is_err());
    assert_files(&node, &[old], &[old, doubtful]);
}

#[test]
fn a_retired_file_that_cannot_be_removed_is_removed_at_the_next_start() {
    let (node, vfs, old) = with_one_file();
    let (id, outcome) = replace(&node, old, || vfs.fail(Operation::Remove, 1, Fault::Device));
    outcome.unwrap();
    assert_files(&node, &[id], &[old, id]);
    assert_files(&node.restart(), &[id], &[id]);
}

#[test]
fn a_retired_file_is_read_from_a_snapshot_and_io_errors_are_not_absence() {
    let (node, vfs, old) = with_one_file();
    let (files, snapshot) = (&node.store.files, Path::new("/snapshot"));
    node.vfs.create_dir(snapshot).unwrap();
    assert!(!files.is_linked_or_missing(old, snapshot.to_owned()));
    node.vfs.link(&files.path(old), &snapshot.join(files.path(old).file_name().unwrap())).unwrap();
    assert!(files.is_linked_or_missing(old, snapshot.to_owned()));
    files.retire(node.store.manifest.lock(), &table(&node), &[old]).unwrap();
    assert_files(&node, &[], &[]);
    assert!(files.open_raw(old, std::iter::empty()).unwrap().is_none());
    let open = || files.open_raw(old, std::iter::once(snapshot.to_owned()));
    assert!(open().unwrap().is_some());
    vfs.fail(Operation::Open, 1, Fault::Device);
    assert!(open().is_err());
}
