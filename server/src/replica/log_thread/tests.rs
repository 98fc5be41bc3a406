//! The bounds of the queue, which groups a lane may write itself, and what holds while the stages overlap.

#![allow(clippy::unwrap_used, reason = "tests")]

use tokio::sync::mpsc;
use trefoil_model::Durability::{Commit, Periodic};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Durability, ReadCommand, Stamp, Target};
use trefoil_storage::store::Access;
use trefoil_storage::vfs::memory::MemoryVfs;

use super::super::{Arrivals, Completion, Judgement, Outcome, Ticket};
use super::*;
use crate::clock;
use crate::replica::background::Background;
use crate::replica::empty_store::identity;
use crate::replica::gated_store::{GatedVfs, command, key, record, table, until};

/// A record with this much padding is not a small group.
const LARGE: usize = 40_000;

fn job(id: u64, padding: usize, durability: Durability) -> WriteJob {
    let (record, deadline) = (record(table(1), key(id, padding), id), clock::after(Duration::from_secs(3_600)));
    WriteJob { record, durability, deadline, ticket: Ticket { lane: 0, id } }
}

/// Accepts every record, and makes the append of one at or below the closed timestamp take this long.
struct Delay(Duration);

impl Arrivals for Delay {
    fn published(&self) -> Stamp {
        Stamp(0)
    }

    fn judge(&self, _: &CheckedRecord) -> Judgement {
        std::thread::sleep(self.0);
        Judgement::Apply
    }

    fn takes(&self, _: &CheckedRecord) -> bool {
        true
    }

    fn withholds(&self, _: &ReadCommand) -> bool {
        false
    }
}

/// A queue whose threads have not been started.
struct Log {
    disk: GatedVfs,
    store: Arc<Store>,
    queue: Arc<LogQueue>,
    completions: mpsc::UnboundedReceiver<Vec<Completion>>,
}

impl Log {
    fn new(delay: Duration) -> Log {
        let disk = GatedVfs::on(MemoryVfs::new());
        let (store, (lane, completions)) = (disk.store(1), mpsc::unbounded_channel());
        let writer =
            LogWriter::new(store.clone(), Arc::default(), Arc::default(), vec![lane.clone()], Arc::new(Delay(delay)));
        let queue = LogQueue::new(writer, Inserter::new(store.clone(), Arc::default(), vec![lane]));
        Log { disk, store, queue, completions }
    }

    fn push(&self, id: u64, padding: usize, durability: Durability) {
        self.queue.push(job(id, padding, durability)).unwrap();
    }

    /// Starts the threads, and waits until the sync of record 1 blocks.
    fn start_and_block(&self) -> Vec<JoinHandle<()>> {
        self.disk.syncs.hold();
        let threads = self.queue.start(&self.store).unwrap();
        self.push(1, LARGE, Commit);
        until("the first sync begins", || self.disk.syncs.callers().len() == 1);
        threads
    }

    /// Queues a large record, and waits until it is in the log.
    fn append(&self, id: u64, durability: Durability) {
        self.push(id, LARGE, durability);
        let is_last = |state: &State| state.logged.back().is_some_and(|(group, _)| group.jobs[0].ticket.id == id);
        until("the record is appended", || is_last(&self.queue.state.lock()));
    }

    /// Waits for `count` answers or more: the ID of each record, and whether it was written.
    fn answers(&mut self, count: usize) -> Vec<(u64, bool)> {
        let mut answers = Vec::new();
        until("the records are answered", || {
            while let Ok(group) = self.completions.try_recv() {
                answers.extend(group.iter().map(|done| (done.id, matches!(done.outcome, Outcome::Written))));
            }
            answers.len() >= count
        });
        answers
    }

    /// Which of the first three large records can be read, how many IDs are reported, and the closed timestamp.
    fn progress(&self) -> (Vec<u64>, u64, Stamp) {
        let is_visible = |id: &u64| {
            let command = command(table(1), Target::Partition(key(*id, LARGE)));
            !self.store.read(&command, Access::Disk).unwrap().entries.is_empty()
        };
        let reported: u64 = self.store.received().values().map(|set| set.count()).sum();
        ((1..=3).filter(is_visible).collect(), reported, self.store.close_through(Stamp(100)))
    }

    fn stop(&self, threads: Vec<JoinHandle<()>>) {
        self.queue.close();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    }
}

#[test]
fn many_bytes_that_no_write_syncs_wake_the_sync_thread() {
    let wakes = |durability: Durability, records: u64| {
        let syncing = Arc::new(Background::default());
        let (lane, _completions) = mpsc::unbounded_channel();
        let store = GatedVfs::on(MemoryVfs::new()).store(1);
        let mut writer =
            LogWriter::new(store, Arc::default(), syncing.clone(), vec![lane], Arc::new(Delay(Duration::ZERO)));
        for id in 1..=records {
            writer.write(vec![job(id, LARGE, durability)], &LastRefusal::default()).unwrap();
        }
        syncing.is_woken()
    };
    assert_eq!([wakes(Periodic, 40), wakes(Periodic, 60), wakes(Commit, 60)], [false, true, false]);
}

#[test]
fn records_that_nobody_answers_are_refused_at_last() {
    let Log { queue, .. } = Log::new(Duration::ZERO);
    let large = job(1, 1 << 20, Commit).record;
    let push = || queue.push(WriteJob { record: large.clone(), ..job(1, 0, Commit) });
    let taken = (0..1_000).take_while(|_| push().is_ok()).count();
    assert_eq!((taken, queue.len()), (LOG_QUEUE_BYTES_MAX >> 20, taken));
    // Groups and the records in progress are bounded, and those still count.
    let mut groups = Vec::new();
    while queue.state.lock().can_append() {
        groups.push(queue.state.lock().take_group().0.len());
    }
    assert_eq!(groups, [4; 4]);
    assert_eq!(push().unwrap_err().0, FailureReason::Overloaded);
}

/// A record that was queued after the last group would never be answered.
#[test]
fn a_closed_queue_is_drained_and_takes_nothing() {
    let mut log = Log::new(Duration::ZERO);
    log.push(1, 0, Commit);
    log.queue.close();
    assert!(log.queue.push(job(2, 0, Commit)).is_err());
    log.stop(log.queue.start(&log.store).unwrap());
    assert_eq!(log.answers(0), [(1, true)]);
    assert!(log.completions.is_closed(), "the writer and the inserter are dropped, and with them the store");
}

#[test]
fn only_a_small_group_without_a_sync_is_quick() {
    for (jobs, is_quick) in [
        (vec![(1, Periodic); 2], true),
        (vec![(1, Periodic), (1, Commit)], false),
        (vec![(20_000, Periodic); 2], false),
        (vec![(1, Periodic); 17], false),
    ] {
        let (mut log, count) = (Log::new(Duration::ZERO), jobs.len());
        (1..).zip(jobs).for_each(|(id, (padding, durability))| log.push(id, padding, durability));
        assert_eq!(log.queue.write_if_quick(), is_quick);
        assert_eq!((log.answers(0).len(), log.queue.len()), if is_quick { (count, 0) } else { (0, count) });
    }
}

#[test]
fn nothing_is_quick_before_the_earlier_groups_are_inserted() {
    let mut log = Log::new(Duration::ZERO);
    log.push(1, 0, Commit);
    assert!(log.queue.append(&mut log.queue.state.lock()));
    log.push(2, 0, Periodic);
    assert!(!log.queue.write_if_quick());
    assert!(!log.queue.insert(&mut log.queue.state.lock()), "the first record is not durable");
    assert!(log.queue.sync(&mut log.queue.state.lock(), &log.store));
    assert!(!log.queue.write_if_quick());
    assert!(log.queue.insert(&mut log.queue.state.lock()));
    // A busy machine may have made the first append slow.
    until("the second record is quick", || log.queue.write_if_quick());
    assert_eq!(log.answers(0), [(1, true), (2, true)]);
}

#[test]
fn nothing_is_quick_after_a_slow_append() {
    let log = Log::new(Duration::from_millis(60));
    log.store.close_through(Stamp(1));
    log.push(1, 0, Periodic);
    let pause_end = clock::after(Duration::from_secs(2));
    assert!(log.queue.write_if_quick());
    log.push(2, 0, Periodic);
    assert!(!log.queue.write_if_quick() || clock::now() > pause_end);
}

#[test]
fn a_lone_write_is_appended_and_synced_by_one_thread() {
    let mut log = Log::new(Duration::ZERO);
    log.disk.writes.hold();
    log.disk.writes.allow(None);
    let threads = log.start_and_block();
    assert_eq!(log.disk.writes.callers(), log.disk.syncs.callers());
    log.disk.syncs.allow(None);
    assert_eq!(log.answers(1), [(1, true)]);
    log.stop(threads);
}

#[test]
fn a_sync_overlaps_the_next_append_and_the_previous_insert() {
    let mut log = Log::new(Duration::ZERO);
    let threads = log.start_and_block();
    log.append(2, Commit);
    log.append(3, Periodic);
    assert_eq!((log.answers(0), log.queue.len()), (vec![], 2));
    assert_eq!(log.progress(), (vec![], 0, Stamp(0)));

    // Stands for an insert that takes long: the second sync does not wait for it, nor it for the second sync.
    let inserter = log.queue.state.lock().inserter.take();
    log.disk.syncs.allow(Some(1));
    until("the second sync begins", || log.disk.syncs.callers().len() == 2);
    log.queue.state.lock().inserter = inserter;
    assert_eq!(log.answers(1), [(1, true)]);
    assert_eq!(log.progress(), (vec![1], 1, Stamp(1)));

    // A stop waits for the records in progress.
    log.queue.close();
    log.disk.syncs.allow(None);
    log.stop(threads);
    assert_eq!(log.answers(0), [(2, true), (3, true)]);
    assert_eq!(log.progress(), (vec![1, 2, 3], 3, Stamp(100)));
    assert_eq!(log.disk.syncs.callers().len(), 2, "one sync covers both groups");
}

#[test]
fn a_failed_sync_refuses_the_groups_that_were_appended_meanwhile() {
    let mut log = Log::new(Duration::ZERO);
    log.disk.memory.fail_next_sync(1);
    let threads = log.start_and_block();
    log.append(2, Periodic);
    log.disk.syncs.allow(None);
    assert_eq!(log.answers(2), [(1, false), (2, false)]);
    assert!(log.queue.refusal().is_some());
    log.push(3, LARGE, Periodic);
    assert_eq!(log.answers(1), [(3, false)]);
    assert_eq!(log.progress(), (vec![], 0, Stamp(0)));
    log.stop(threads);
}

/// The records fill several segments, with 40 of them in flight.
#[test]
fn mixed_writes_are_acknowledged_in_order_and_survive_a_power_loss() {
    const RECORDS: u64 = 400;
    let numbered = |id: u64| {
        let padding = if id.is_multiple_of(13) { LARGE } else { 0 };
        job(id, padding, if id.is_multiple_of(5) { Commit } else { Periodic })
    };
    let mut log = Log::new(Duration::ZERO);
    let threads = log.queue.start(&log.store).unwrap();
    let (mut submitted, mut acknowledged, mut images) = (0_u64, 0_u64, Vec::new());
    while acknowledged < RECORDS {
        while submitted < RECORDS.min(acknowledged + 40) {
            submitted += 1;
            log.queue.push(numbered(submitted)).unwrap();
        }
        for answer in log.answers(1) {
            acknowledged += 1;
            assert_eq!(answer, (acknowledged, true));
            if acknowledged.is_multiple_of(50) {
                images.push((acknowledged, log.disk.memory.image()));
            }
        }
    }
    log.stop(threads);
    for (last, image) in images {
        let store = GatedVfs::on(image).store(1);
        for id in 1..=last {
            let (slice, name) = numbered(id).record.name(identity().vnode_bits).unwrap();
            assert!(store.has_name(slice, name), "record {id} is lost, although {last} was acknowledged");
        }
    }
}
