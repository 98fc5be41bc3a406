//! The bounds of the queue, and which groups a lane may write itself.

#![allow(clippy::unwrap_used, reason = "tests")]

use tokio::sync::mpsc;
use trefoil::codec::{CheckedRecord, RecordKind};
use trefoil::model::{Durability, KeyspaceId, Mutation, NodeId, PartitionKey, ReadCommand, Stamp, TableId};
use uuid::Uuid;

use super::super::{Arrivals, Completion, Judgement, Outcome, Ticket};
use super::*;
use crate::clock;
use crate::replica::empty_store::store;

fn job(bytes: usize, durability: Durability) -> WriteJob {
    let ticket = Ticket { lane: 0, id: 1 };
    let key = PartitionKey::from_bytes(vec![0; bytes].into());
    let mutation = Mutation::new(TableId(Uuid::from_u128(1)), key);
    let kind = RecordKind::Nameless { composer: NodeId(1), known_through: Stamp(0) };
    let record = CheckedRecord::encode(kind, KeyspaceId(1), Stamp(1), &mutation);
    WriteJob { record, durability, deadline: clock::after(Duration::from_secs(3_600)), ticket }
}

/// Accepts every record, and makes its append take this long.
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

fn writer(delay: Duration) -> (LogWriter, mpsc::UnboundedReceiver<Vec<Completion>>) {
    let (lane, completions) = mpsc::unbounded_channel();
    (LogWriter::new(store(), Arc::default(), vec![lane], Arc::new(Delay(delay))), completions)
}

/// A queue with a writer but without a log thread.
fn queue_of(writer: LogWriter, jobs: impl IntoIterator<Item = WriteJob>) -> Arc<LogQueue> {
    let queue = Arc::new(LogQueue { writer: Mutex::new(Some(writer)), ..LogQueue::default() });
    jobs.into_iter().for_each(|job| queue.push(job).unwrap());
    queue
}

#[test]
fn records_that_nobody_takes_are_refused_at_last() {
    let (mut writer, queue) = (writer(Duration::ZERO).0, Arc::new(LogQueue::default()));
    let taken = (0..1_000).take_while(|_| queue.push(job(1 << 20, Durability::Commit)).is_ok()).count();
    assert_eq!((taken, queue.len()), (QUEUE_BYTES_MAX >> 20, taken));
    assert_eq!(queue.push(job(1, Durability::Commit)).unwrap_err().0, FailureReason::Overloaded);
    assert!(queue.write_if(&mut writer, |_, _| true));
    assert!(queue.push(job(1, Durability::Commit)).is_ok());
}

/// A record that was queued after the last group would never be answered.
#[test]
fn a_closed_queue_is_drained_and_takes_nothing() {
    let ((writer, mut completions), queue) = (writer(Duration::ZERO), Arc::new(LogQueue::default()));
    queue.push(job(1, Durability::Commit)).unwrap();
    queue.close();
    assert!(queue.push(job(1, Durability::Commit)).is_err());
    start(queue.clone(), writer).unwrap().join().unwrap();
    assert!(matches!(completions.try_recv().unwrap()[..], [Completion { outcome: Outcome::Written, .. }]));
    assert!(completions.is_closed(), "the writer is dropped, and with it the store");
}

#[test]
fn only_a_small_group_without_a_sync_is_quick() {
    let periodic = |bytes| job(bytes, Durability::Periodic);
    for (jobs, is_quick) in [
        (vec![periodic(1), periodic(1)], true),
        (vec![periodic(1), job(1, Durability::Commit)], false),
        (vec![periodic(20_000), periodic(20_000)], false),
        ((0..17).map(|_| periodic(1)).collect(), false),
    ] {
        let ((writer, mut completions), count) = (writer(Duration::ZERO), jobs.len());
        let queue = queue_of(writer, jobs);
        assert_eq!(queue.write_if_quick(), is_quick);
        let written = completions.try_recv().map_or(0, |group| group.len());
        assert_eq!((written, queue.len()), if is_quick { (count, 0) } else { (0, count) });
    }
}

#[test]
fn nothing_is_quick_while_another_thread_writes() {
    let queue = queue_of(writer(Duration::ZERO).0, [job(1, Durability::Periodic)]);
    let writing = queue.writer.lock();
    assert!(!queue.write_if_quick());
    drop(writing);
    assert!(queue.write_if_quick());
}

#[test]
fn nothing_is_quick_after_a_slow_append() {
    let queue = queue_of(writer(Duration::from_millis(60)).0, [job(1, Durability::Periodic)]);
    let pause_end = clock::after(Duration::from_secs(2));
    assert!(queue.write_if_quick());
    queue.push(job(1, Durability::Periodic)).unwrap();
    assert!(!queue.write_if_quick() || clock::now() > pause_end);
}
