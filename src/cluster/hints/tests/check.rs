//! The check of a stopped node's hints: silent where nothing is wrong, by name where something is.

use std::path::Path;

use bytes::Bytes;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Deletion, Error, Identity, KeyspaceId, Mutation, MutationId, NodeId, PartitionKey, Stamp, TableId, Timestamp, Vnode,
};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

use super::damage::{damages, files, with};
use super::log::{OWNER, open};
use crate::hints::{Hint, HintsReport, check};

const HINTS: u64 = 14;

/// A hint of a record that is one.
fn hint(number: u64) -> Hint {
    let key = PartitionKey::from_bytes(Bytes::copy_from_slice(&number.to_be_bytes()));
    let mut mutation = Mutation::new(TableId(Uuid::nil()), key);
    mutation.deletion = Some(Deletion { timestamp: Timestamp(1), ldt_s: 1 });
    let name = MutationId { origin: NodeId(3), incarnation: 1, sequence: number + 1 };
    let record = CheckedRecord::encode(RecordKind::Named(name), KeyspaceId(1), Stamp(1), &mutation);
    let vnode = OWNER.vnode_bits.vnode(record.token());
    Hint { written_at_us: 5, keyspace: KeyspaceId(1), vnode, record: record.bytes().clone() }
}

/// What a stopped node has left: several segments, of which the first is acknowledged in part.
fn stopped() -> MemoryVfs {
    let vfs = MemoryVfs::new();
    let mut log = open(&vfs);
    for number in 0..HINTS {
        assert_eq!(log.append(&[hint(number)], 5).written, 1);
        log.sync().unwrap();
    }
    let second = log.load(log.acknowledged(), 1).unwrap().hints[1].end;
    log.acknowledge(second).unwrap();
    log.save().unwrap();
    vfs
}

fn report(vfs: &MemoryVfs) -> HintsReport {
    check(vfs, Path::new("/hints"), Some(OWNER))
}

fn findings(vfs: &MemoryVfs) -> Vec<String> {
    report(vfs).findings.iter().map(Error::to_string).collect()
}

#[test]
fn a_node_that_was_stopped_has_no_findings_and_is_left_as_it_was() {
    let vfs = stopped();
    let before = files(&vfs);
    let HintsReport { segments, bytes, hints, findings, notes, unknown } = report(&vfs);
    assert!(findings.is_empty() && notes.is_empty() && unknown.is_empty(), "{findings:?} {notes:?} {unknown:?}");
    assert!(segments > 1 && bytes > 1_000, "{segments} segments, {bytes} bytes");
    assert_eq!((hints, files(&vfs)), (HINTS, before));
    assert_eq!(check(&MemoryVfs::new(), Path::new("/hints"), None).segments, 0, "a node that never kept any");
}

#[test]
fn every_damaged_byte_is_found_in_its_file() {
    let whole = files(&stopped());
    for (path, bytes) in &whole {
        for (_, what, damaged) in damages(bytes) {
            let HintsReport { findings, notes, .. } = report(&with(&whole, path, &damaged));
            let reported: Vec<String> = findings.iter().map(Error::to_string).chain(notes).collect();
            let is_named = reported.len() == 1 && reported[0].contains(path.to_str().unwrap());
            assert!(is_named, "{}, {what}: {reported:?}", path.display());
            // A loss of power may tear this one.
            assert_eq!(findings.is_empty(), path.ends_with("durable"), "{}, {what}: {reported:?}", path.display());
        }
    }
}

#[test]
fn what_is_whole_and_yet_wrong_is_found() {
    let vfs = stopped();
    let other = Identity { node: NodeId(4), ..OWNER };
    let of_other = check(&vfs, Path::new("/hints"), Some(other)).findings;
    assert!(of_other.len() > 1 && of_other[0].to_string().contains("of node n3"), "{of_other:?}");

    let moved = Hint { vnode: Vnode(hint(0).vnode.0 ^ 1), ..hint(0) };
    let whole = hint(0).record;
    let cut = Hint { record: whole.slice(..whole.len() - 1), ..hint(0) };
    for wrong in [moved, cut] {
        let vfs = stopped();
        let mut log = open(&vfs);
        log.append(&[wrong], 5);
        log.sync().unwrap();
        let found = findings(&vfs);
        assert!(found.len() == 1 && found[0].contains(".hints at byte 65: "), "{found:?}");
    }
}

#[test]
fn what_was_set_aside_is_found_and_what_nobody_knows_is_named() {
    let vfs = stopped();
    for name in ["2/00000000000000000009.damaged", "2/acknowledged.new", "2/mine", "0x2"] {
        vfs.create(&Path::new("/hints").join(name)).unwrap();
    }
    let HintsReport { findings, notes, unknown, .. } = report(&vfs);
    assert!(findings.len() == 1 && findings[0].to_string().contains("9.damaged"), "{findings:?}");
    assert!(notes.len() == 1 && notes[0].starts_with("/hints/2/acknowledged.new: "), "{notes:?}");
    assert_eq!(unknown, [Path::new("/hints/2/mine"), Path::new("/hints/0x2")]);
}
