//! Every byte of every file of a log of hints changed, and every length cut: what comes is what was written, and what
//! does not come is told by its file. A place that does not read lets hints come twice, and never passes over any.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::faulty::{Fault, FaultyVfs, Operation};
use trefoil_storage::vfs::memory::MemoryVfs;

use super::log::{append, bytes_of, numbers, open, pending};
use crate::hints::Place;

const DIRECTORY: &str = "/hints/2";

const HINTS: u64 = 14;
/// So many of them are.
const ACKNOWLEDGED: usize = 3;

/// Files by their paths.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// Those of the log.
pub(super) fn files(vfs: &MemoryVfs) -> Files {
    let paths = vfs.list(Path::new(DIRECTORY)).unwrap().into_iter().map(|name| Path::new(DIRECTORY).join(name));
    paths.map(|path| (path.clone(), bytes_of(vfs, &path))).collect()
}

/// The same files, with other bytes in one of them.
pub(super) fn with(files: &Files, path: &Path, bytes: &[u8]) -> MemoryVfs {
    let vfs = MemoryVfs::new();
    vfs.create_dir(Path::new(DIRECTORY)).unwrap();
    for (other, whole) in files {
        let bytes = if other == path { bytes } else { whole.as_slice() };
        vfs.create(other).unwrap().write_at(bytes, 0).unwrap();
    }
    vfs
}

/// A log that was synced and saved: its files, and its hints with the places where they end.
fn sample() -> (Files, Vec<(u64, Place)>) {
    let vfs = MemoryVfs::new();
    let mut log = open(&vfs);
    for number in 0..HINTS {
        append(&mut log, number..number + 1, 5);
        log.sync().unwrap();
    }
    let hints = pending(&mut log);
    log.acknowledge(hints[ACKNOWLEDGED - 1].1).unwrap();
    log.save().unwrap();
    (files(&vfs), hints)
}

/// Every byte changed, every length cut: where the damage begins, what was done, and what is left.
pub(super) fn damages(whole: &[u8]) -> impl Iterator<Item = (u64, String, Vec<u8>)> {
    (0..whole.len()).flat_map(move |at| {
        let mut changed = whole.to_vec();
        changed[at] ^= 1 << (at % 8);
        let cut = whole[..at].to_vec();
        [(at as u64, format!("byte {at} changed"), changed), (at as u64, format!("cut to {at} bytes"), cut)]
    })
}

#[test]
fn whatever_is_damaged_of_a_segment_is_told_and_takes_only_what_stands_behind_it() {
    let (files, hints) = sample();
    let left = &hints[ACKNOWLEDGED..];
    let segments: BTreeSet<u64> = left.iter().map(|(_, end)| end.segment).collect();
    assert!(segments.len() > 1, "the last one and others");
    for segment in segments {
        let path = Path::new(DIRECTORY).join(format!("{segment:020}.hints"));
        for (at, what, bytes) in damages(&files[&path]) {
            let vfs = with(&files, &path, &bytes);
            let mut log = open(&vfs);
            let found = pending(&mut log);
            if found == left {
                // Nobody reads again what was delivered.
                let is_delivered = Place { segment, offset: at } < hints[ACKNOWLEDGED - 1].1;
                assert!(is_delivered && log.damaged() == 0, "segment {segment}, {what}: it is not noticed");
                continue;
            }
            let stands = |(_, end): &&(u64, Place)| end.segment != segment || end.offset <= at;
            let expected: Vec<_> = left.iter().filter(stands).copied().collect();
            assert_eq!((found, log.damaged()), (expected, 1), "segment {segment}, {what}");
            assert!(vfs.exists(&path.with_extension("damaged")).unwrap(), "segment {segment}, {what}");
            assert_eq!(open(&vfs).damaged(), 1, "segment {segment}, {what}: the next run does not tell of it");
        }
    }
}

#[test]
fn a_place_that_does_not_read_costs_hints_that_come_twice() {
    let (files, hints) = sample();
    for (name, expected) in [("acknowledged", &hints[..]), ("durable", &hints[ACKNOWLEDGED..])] {
        let path = Path::new(DIRECTORY).join(name);
        for (_, what, bytes) in damages(&files[&path]) {
            let mut log = open(&with(&files, &path, &bytes));
            let found = pending(&mut log);
            assert_eq!((&found[..], log.damaged()), (expected, 0), "{name}, {what}");
        }
    }
}

/// The device did not give the place for a moment, and no segment was left to tell which numbers had been used. They
/// were used again, and once the file was read after all it passed over hints that it had never known.
#[test]
fn a_place_that_reads_again_later_passes_over_nothing() {
    let memory = MemoryVfs::new();
    let mut log = open(&memory);
    append(&mut log, 0..HINTS, 5);
    let last = pending(&mut log)[HINTS as usize - 1].1;
    log.acknowledge(last).unwrap();
    log.save().unwrap();
    drop(log);
    assert_eq!(memory.list(Path::new(DIRECTORY)).unwrap(), ["acknowledged"]);
    let vfs = FaultyVfs::new(Arc::new(memory.clone()));
    vfs.fail(Operation::Read, 1, Fault::Device);
    let mut log = open(&vfs);
    append(&mut log, 30..31, 6);
    log.sync().unwrap();
    drop(log);
    assert_eq!(numbers(&mut open(&memory)), [30]);
}

/// The bytes of the place up to which the log was durable: files written once must be readable for ever.
#[test]
fn what_is_noted_as_durable_is_written_as_it_always_was() {
    let vfs = MemoryVfs::new();
    let mut log = open(&vfs);
    append(&mut log, 0..1, 5);
    log.sync().unwrap();
    log.save().unwrap();
    let end = log.end();
    let hex: String =
        files(&vfs)[&Path::new(DIRECTORY).join("durable")].iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!((end.segment, end.offset), (1, 170));
    assert_eq!(hex, "5452464c484e503110000000234c38f60100000000000000aa00000000000000");
}
