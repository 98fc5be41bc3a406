//! How many reads run at once, in which order, and how the pool shrinks.

#![allow(clippy::unwrap_used, reason = "tests")]

use tokio::sync::mpsc;
use trefoil_model::TokenRange;
use trefoil_storage::vfs::memory::MemoryVfs;

use super::*;
use crate::replica::empty_store::store;
use crate::replica::gated_store::{GatedVfs, command, key, record, table, until};

fn job(id: u64, target: Target) -> ReadJob {
    let work = ReadWork::Plain(Arc::new(command(table(id), target)));
    ReadJob { work, deadline: Instant(u64::MAX), ticket: Ticket { lane: 0, id } }
}

fn scan(id: u64) -> ReadJob {
    job(id, Target::Scan(TokenRange::ALL))
}

fn point(id: u64) -> ReadJob {
    job(id, Target::Partition(key(0, 0)))
}

/// Starts reads until none is due, and returns their IDs.
fn start_all(state: &mut State) -> Vec<u64> {
    let id = |next: Next| match next {
        Next::Read(job) => job.ticket.id,
        Next::Sync(_) => panic!("nobody waits for a sync"),
    };
    std::iter::from_fn(|| state.take_due()).map(id).collect()
}

#[test]
fn scans_leave_most_threads_to_point_reads_and_do_not_starve() {
    let scans = |threads_max: usize| State { scans: (0..20).map(scan).collect(), threads_max, ..State::default() };
    assert_eq!(start_all(&mut scans(32)), [0, 1, 2]);
    assert_eq!(start_all(&mut scans(256)).len(), 16);
    let mut state = State { points: (30..33).map(point).collect(), ..scans(32) };
    assert_eq!(start_all(&mut state), [0, 30, 31, 32, 1, 2]);
}

#[test]
fn scans_of_large_pages_leave_room_for_a_point_read() {
    let scans = (0..20).map(scan).collect();
    let mut state = State { scans, page_bytes: 4 << 20, threads_max: 256, ..State::default() };
    assert_eq!(start_all(&mut state).len(), 7);
    state.points.push_back(point(30));
    assert_eq!(start_all(&mut state), [30]);
}

#[test]
fn fewer_reads_run_at_once_while_pages_are_large() {
    for (page_bytes, at_once) in [(200, 100), (256 << 10, 16), (20 << 20, READS_MIN)] {
        let mut state = State { points: (0..101).map(point).collect(), threads_max: 32, ..State::default() };
        assert!(state.take_due().is_some());
        state.finish(&point(0), page_bytes);
        assert_eq!(start_all(&mut state).len(), at_once, "pages of {page_bytes} bytes");
    }
}

#[test]
fn a_blocking_disk_gets_a_read_from_every_thread_and_idle_threads_exit() {
    const READS: u64 = 40;
    let disk = GatedVfs::on(MemoryVfs::new());
    let store = disk.store(READS);
    let records: Vec<_> = (1..=READS).map(|number| record(table(number), key(0, 0), number)).collect();
    let mut ends = Vec::new();
    store.append(&records, &mut ends).unwrap();
    assert!(store.insert_all(&records, &ends).is_empty());
    store.flush(None).unwrap();

    let (lane, mut done) = mpsc::unbounded_channel();
    let idle_max = Duration::from_millis(10);
    let queue = Arc::new(ReaderQueue { idle_max, ..ReaderQueue::new(reader_threads_max(2)) });
    let thread = start(queue.clone(), store, vec![lane]).unwrap();
    disk.reads.hold();
    (1..=READS).for_each(|id| queue.push(point(id)).unwrap());
    until("32 reads wait for the disk", || disk.reads.callers().len() == 32);
    assert_eq!(queue.state.lock().threads, 32);
    assert_eq!(queue.len(), 8);

    disk.reads.allow(None);
    let mut read = |count: u64| {
        for _ in 0..count {
            let answers = done.blocking_recv().unwrap();
            assert!(matches!(&answers[0].outcome, Outcome::Read(page, _) if !page.entries.is_empty()), "{answers:?}");
        }
    };
    read(READS);
    until("one thread is left", || queue.state.lock().threads == 1);
    queue.push(point(1)).unwrap();
    read(1);
    queue.close();
    thread.join().unwrap();
}

/// The tables do not exist, which is an answer too.
#[test]
fn one_read_too_many_is_refused_until_a_thread_has_taken_one() {
    let queue = Arc::new(ReaderQueue::new(reader_threads_max(1)));
    let most = WAITING_MAX as u64;
    (0..most).for_each(|id| queue.push(scan(id)).unwrap());
    let (reason, text) = queue.push(scan(most)).unwrap_err();
    assert_eq!((reason, queue.len()), (FailureReason::Overloaded, WAITING_MAX), "{text}");

    let (lane, mut done) = mpsc::unbounded_channel();
    let thread = start(queue.clone(), store(), vec![lane]).unwrap();
    let mut answered = done.blocking_recv().unwrap();
    queue.push(scan(most)).unwrap();
    queue.close();
    thread.join().unwrap();
    // Each one that was taken is answered, once.
    while let Ok(more) = done.try_recv() {
        answered.extend(more);
    }
    let mut answered: Vec<u64> = answered.iter().map(|completion| completion.id).collect();
    answered.sort_unstable();
    assert!(answered.into_iter().eq(0..=most));
}
