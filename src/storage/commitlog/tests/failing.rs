//! Disks that fail, or are full.

use super::*;
use crate::vfs::TRICKLE_BYTES;

#[test]
fn what_replay_hands_out_after_a_failed_sync_is_durable() {
    // A sync fails, the process starts again, and sees in the page cache what never reached the disk. If it only synced
    // that, it would tell peers that it has it, and lose it with the power.
    for seed in 0..30 {
        let vfs = MemoryVfs::new();
        let mut log = open(&vfs).unwrap().log;
        append(&mut log, 0..3, 100).unwrap();
        log.sync().unwrap();
        append(&mut log, 3..9, 100).unwrap();
        vfs.fail_next_sync(seed);
        log.sync().unwrap_err();
        drop(log);
        assert_eq!(open(&vfs).unwrap().records, (0..9).collect::<Vec<_>>());
        vfs.crash(seed);
        assert_eq!(open(&vfs).unwrap().records, (0..9).collect::<Vec<_>>());
    }
}

fn fails(error: Error) {
    assert!(matches!(error, Error::LogFailed { .. }), "{error}");
}

#[test]
fn after_a_failed_sync_nothing_more_is_written() {
    for seed in 0..10 {
        let memory = MemoryVfs::new();
        let vfs = FaultyVfs::new(memory.arc());
        let mut log = open(&vfs).unwrap().log;
        append(&mut log, 0..3, 100).unwrap();
        log.sync().unwrap();
        append(&mut log, 3..6, 100).unwrap();
        vfs.fail(Operation::Sync, 1, Fault::Device);
        // Closing syncs as well, and is no second chance.
        let failed = if seed % 2 == 0 { log.sync().map(drop) } else { log.close() };
        assert!(matches!(failed, Err(Error::Io { .. })));
        let writes = vfs.calls(Operation::Write);
        fails(append(&mut log, 6..9, 100).unwrap_err());
        fails(log.sync().unwrap_err());
        fails(log.close().unwrap_err());
        assert_eq!(vfs.calls(Operation::Write), writes);
        // The process starts again over what the system shows it, and then the power fails: what was handed out stays.
        let shown = open(&vfs).unwrap().records;
        assert!(shown.len() >= 3 && shown.len() <= 6);
        memory.crash(seed);
        assert_eq!(open(&memory).unwrap().records, shown);
    }
}

/// The syncs of a switch are syncs of the segment too: one that failed is not tried again.
#[test]
fn a_failed_sync_in_a_switch_ends_the_log() {
    for nth in [1, 2] {
        let memory = MemoryVfs::new();
        let vfs = FaultyVfs::new(memory.arc());
        let mut log = open(&vfs).unwrap().log;
        append(&mut log, 0..10, 900).unwrap();
        vfs.fail(Operation::Sync, nth, Fault::Device);
        assert!(matches!(append(&mut log, 10..20, 900), Err(Error::Io { .. })));
        fails(append(&mut log, 10..20, 900).unwrap_err());
        drop(log);
        assert_eq!(open(&vfs).unwrap().records, (0..10).collect::<Vec<_>>());
    }
}

/// A write of records that fails may have left some of them behind the end. The next append goes to a new segment, and of
/// what was refused nothing is read: not even a whole record that stands just where the next one could follow.
#[test]
fn a_refused_append_leaves_nothing_once_another_was_taken() {
    for fault in [Fault::Full, Fault::ShortWrite, Fault::Device] {
        for seed in 0..10 {
            let memory = MemoryVfs::new();
            let vfs = FaultyVfs::new(memory.arc());
            let mut log = open(&vfs).unwrap().log;
            append(&mut log, 0..3, 100).unwrap();
            log.sync().unwrap();
            vfs.fail(Operation::Write, 1, fault);
            assert!(matches!(append(&mut log, 15..21, 100), Err(Error::Io { .. })));
            append(&mut log, 3..4, 100).unwrap();
            log.sync().unwrap();
            if seed % 2 == 0 {
                append(&mut log, 4..9, 100).unwrap();
                log.sync().unwrap();
            }
            memory.crash(seed);
            let expected = (0..if seed % 2 == 0 { 9 } else { 4 }).collect::<Vec<_>>();
            assert_eq!(open(&memory).unwrap().records, expected, "{fault:?}");
        }
    }
}

/// A disk that is full refuses writes and takes them again when it is not: every call of a switch but the syncs of the
/// segment itself may fail, and the same append succeeds right afterwards, without a restart.
#[test]
fn a_full_disk_at_a_switch_refuses_and_resumes() {
    use Operation::{Create, Open, Rename, SyncDir, Write};
    for (operation, fault) in [Create, Open, Rename, SyncDir, Write]
        .into_iter()
        .flat_map(|call| [(call, Fault::Full), (call, Fault::ShortWrite)])
    {
        for nth in 1..6 {
            let memory = MemoryVfs::new();
            let vfs = FaultyVfs::new(memory.arc());
            let mut log = open(&vfs).unwrap().log;
            vfs.fail(operation, nth, fault);
            let (mut taken, mut refused) = (0, 0);
            while taken < 60 {
                match append(&mut log, taken..taken + 3, 900) {
                    Ok(_) => taken += 3,
                    Err(error) => {
                        assert!(matches!(error, Error::Io { .. }), "{error}");
                        refused += 1;
                    }
                }
            }
            assert!(refused <= 1, "{operation:?} {nth}: refused {refused} times");
            let unfinished = vfs.list(Path::new("/log")).unwrap().iter().filter(|name| name.ends_with(".new")).count();
            assert_eq!(unfinished, 0, "half a file is in the way of others");
            log.sync().unwrap();
            memory.crash(nth);
            assert_eq!(open(&memory).unwrap().records, (0..60).collect::<Vec<_>>(), "{operation:?} {nth}");
        }
    }
}

/// A segment that could not be taken out of the log is taken out by the next attempt, and its file is used again.
#[test]
fn discarding_goes_on_where_it_failed() {
    for operation in [Operation::Exists, Operation::Open, Operation::Len, Operation::Rename, Operation::SyncDir] {
        for nth in 1..4 {
            let memory = MemoryVfs::new();
            let vfs = FaultyVfs::new(memory.arc());
            let mut log = open(&vfs).unwrap().log;
            append(&mut log, 0..60, 900).unwrap();
            log.sync().unwrap();
            let end = log.end();
            vfs.fail(operation, nth, Fault::Device);
            assert!(discard_before(&mut log, end).is_err());
            discard_before(&mut log, end).unwrap();
            assert_eq!(segments(&memory), [segment_path(Path::new("/log"), end.segment)]);
            append(&mut log, 60..90, 900).unwrap();
            log.sync().unwrap();
            assert_eq!(vfs.list(Path::new("/log")).unwrap().len(), 5, "{operation:?} {nth}: all spares are used");
            drop(log);
            memory.crash(nth);
            let records = open_from(&memory, end).unwrap().records;
            assert_eq!(records, (60..90).collect::<Vec<_>>());
        }
    }
}

#[test]
fn every_failing_call_of_a_switch_leaves_what_was_synced() {
    for operation in [Operation::Create, Operation::Write, Operation::Sync, Operation::Rename, Operation::SyncDir] {
        for nth in 1..8 {
            let memory = MemoryVfs::new();
            let vfs = FaultyVfs::new(memory.arc());
            let mut log = open(&vfs).unwrap().log;
            append(&mut log, 0..5, 900).unwrap();
            log.sync().unwrap();
            vfs.fail(operation, nth, Fault::Device);
            let result = append(&mut log, 5..20, 900).and_then(|_| log.sync());
            drop(log);
            memory.crash(nth);
            let records = open(&memory).unwrap().records;
            let least = if result.is_ok() { 20 } else { 5 };
            assert!(records.len() >= least);
            assert_eq!(records, (0..records.len() as u64).collect::<Vec<_>>());
        }
    }
}

#[test]
fn the_same_log_on_a_disk() {
    let directory = tempfile::tempdir().unwrap();
    let options = || LogOptions { directory: directory.path().join("log"), ..options() };
    let mut records = Vec::new();
    for round in 0..3 {
        records.clear();
        let mut log = CommitLog::open(Arc::new(crate::vfs::disk::DiskVfs), options(), Position::default(), &mut |r| {
            records.push(number_of(&r.record));
            Ok(())
        })
        .unwrap();
        assert_eq!(records, (0..round * 40).collect::<Vec<_>>());
        append(&mut log, round * 40..round * 40 + 40, 900).unwrap();
        log.sync().unwrap();
    }
}

/// One sync of 64 MiB of zeros kept every sync of the log waiting for a tenth of a second and more.
#[test]
fn a_spare_is_synced_while_it_is_filled_and_goes_if_any_sync_fails() {
    let vfs = FaultyVfs::new(Arc::new(MemoryVfs::new()));
    let options = LogOptions { segment_bytes: 3 * TRICKLE_BYTES, ..options() };
    let log = CommitLog::open(Arc::new(vfs.clone()), options, Position::default(), &mut |_| Ok(())).unwrap();
    let files = || vfs.list(Path::new("/log")).unwrap().len();
    for nth in 1..=3 {
        vfs.fail(Operation::Sync, nth, Fault::Device);
        assert!(log.spares().prepare(&mut || ()).is_err(), "sync {nth}");
        assert_eq!(files(), 1);
    }
    log.spares().prepare(&mut || ()).unwrap();
    assert_eq!(files(), 2);
}
