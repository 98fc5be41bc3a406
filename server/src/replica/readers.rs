//! Threads for reads that need the disk, and for what reads have made durable.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::{Condvar, Mutex};
use trefoil::coordinator::FailureReason;
use trefoil::model::{Instant, Page, ReadCommand, Target};
use trefoil::overload::SMALL_BYTES;
use trefoil::store::{Access, Store};

use super::{Completions, Outbox, Outcome, Refusal, Ticket, refusal};
use crate::clock;

/// Reads that may wait for the disk at the same time.
const READERS: usize = 4;

/// A read that found a block missing.
pub(super) struct ReadJob {
    pub(super) command: Arc<ReadCommand>,
    pub(super) deadline: Instant,
    pub(super) ticket: Ticket,
}

/// Point reads, and separately scans, that may wait for a thread. More would wait longer than their callers do.
const WAITING_MAX: usize = 4_096;

/// No read starts while this many bytes of large pages wait for a busy lane, which has yet to count them.
const UNDELIVERED_BYTES_MAX: usize = 16 << 20;

/// What waits for a thread, and threads that wait for it.
///
/// Whoever wants durable what can be read waits for a sync that is begun later. One thread at a time does that, for all who
/// wait by then: so there are never more than two syncs to wait for, however many reads meet writes that are under way.
///
/// The thread that went idle last is woken first: each thread holds on to memory for the largest read it has done, so a
/// node with little to read should do it on one.
#[derive(Default)]
pub(super) struct ReaderQueue {
    state: Mutex<State>,
    ready: [Condvar; READERS],
}

#[derive(Default)]
struct State {
    points: VecDeque<ReadJob>,
    scans: VecDeque<ReadJob>,
    is_scanning: [bool; READERS],
    /// Who waits for the next sync.
    syncs: Vec<Ticket>,
    is_syncing: bool,
    /// Threads by number; the one that went idle last is last.
    idle: Vec<usize>,
    closed: bool,
    /// The large pages that no lane has received yet, if lanes report that.
    undelivered_bytes: Option<usize>,
}

impl State {
    /// Point reads come first, and one thread never scans. But one scan always runs, so that scans cannot starve.
    fn next_read(&mut self, reader: usize) -> Option<ReadJob> {
        if self.undelivered_bytes >= Some(UNDELIVERED_BYTES_MAX) && !self.closed {
            return None;
        }
        let scanning = self.is_scanning.iter().filter(|is_scanning| **is_scanning).count();
        let scans_max = if self.points.is_empty() { READERS - 1 } else { 1 };
        self.is_scanning[reader] = scanning < scans_max && !self.scans.is_empty();
        if self.is_scanning[reader] { self.scans.pop_front() } else { self.points.pop_front() }
    }
}

impl ReaderQueue {
    pub(super) fn push(&self, job: ReadJob) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        let jobs = if matches!(job.command.target, Target::Scan(_)) { &mut state.scans } else { &mut state.points };
        if jobs.len() >= WAITING_MAX {
            return Err((FailureReason::Overloaded, format!("{WAITING_MAX} reads are waiting for the disk")));
        }
        jobs.push_back(job);
        self.wake_one(&mut state);
        Ok(())
    }

    /// Has everything that can be read by now made durable.
    pub(super) fn push_sync(&self, ticket: Ticket) {
        let mut state = self.state.lock();
        state.syncs.push(ticket);
        if !state.is_syncing {
            self.wake_one(&mut state);
        }
    }

    pub(super) fn limit_undelivered(&self) {
        self.state.lock().undelivered_bytes.get_or_insert(0);
    }

    fn produced(&self, outcome: Outcome) -> Outcome {
        if let Outcome::Read(page, _) = &outcome
            && page.entries.len() >= SMALL_BYTES
            && let Some(bytes) = &mut self.state.lock().undelivered_bytes
        {
            *bytes += page.entries.len();
        }
        outcome
    }

    pub(super) fn delivered(&self, page: &Page) {
        if page.entries.len() >= SMALL_BYTES {
            let mut state = self.state.lock();
            state.undelivered_bytes = state.undelivered_bytes.map(|bytes| bytes.saturating_sub(page.entries.len()));
            for _ in 0..READERS.min(state.points.len() + state.scans.len()) {
                self.wake_one(&mut state);
            }
        }
    }

    fn wake_one(&self, state: &mut State) {
        if let Some(reader) = state.idle.pop() {
            self.ready[reader].notify_one();
        }
    }

    /// The thread that took those who wait for a sync is done with them.
    fn synced(&self) {
        self.state.lock().is_syncing = false;
    }

    pub(super) fn len(&self) -> usize {
        let state = self.state.lock();
        state.points.len() + state.scans.len()
    }

    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        for ready in &self.ready {
            ready.notify_one();
        }
    }

    /// What a thread is to do next; `None` once the queue is closed and empty.
    fn take(&self, reader: usize) -> Option<Next> {
        let mut state = self.state.lock();
        state.is_scanning[reader] = false;
        loop {
            if !state.is_syncing && !state.syncs.is_empty() {
                state.is_syncing = true;
                return Some(Next::Sync(std::mem::take(&mut state.syncs)));
            }
            if let Some(job) = state.next_read(reader) {
                return Some(Next::Read(job));
            }
            if state.closed {
                return None;
            }
            state.idle.push(reader);
            self.ready[reader].wait(&mut state);
            // Woken for a job this is done already; else another thread may have come first, or nothing is the matter.
            state.idle.retain(|other| *other != reader);
        }
    }
}

enum Next {
    Read(ReadJob),
    /// For all of these.
    Sync(Vec<Ticket>),
}

pub(super) fn start(
    queue: &Arc<ReaderQueue>,
    store: &Arc<Store>,
    lanes: &[Completions],
) -> std::io::Result<Vec<JoinHandle<()>>> {
    (0..READERS)
        .map(|number| {
            let (queue, store, mut outbox) = (queue.clone(), store.clone(), Outbox::new(lanes.to_vec()));
            std::thread::Builder::new().name(format!("reader-{number}")).spawn(move || {
                while let Some(next) = queue.take(number) {
                    match next {
                        Next::Read(job) => outbox.push(job.ticket, queue.produced(read(&store, &job))),
                        Next::Sync(tickets) => {
                            let synced = store.sync().map(|_| ());
                            queue.synced();
                            tickets.into_iter().for_each(|ticket| outbox.push(ticket, outcome_of_sync(&synced)));
                        }
                    }
                    outbox.send();
                }
            })
        })
        .collect()
}

fn outcome_of_sync(synced: &trefoil::Result<()>) -> Outcome {
    synced.as_ref().map_or_else(failed, |()| Outcome::Synced)
}

fn failed(error: &trefoil::Error) -> Outcome {
    let (reason, text) = refusal(error);
    Outcome::Failed(reason, text)
}

fn read(store: &Store, job: &ReadJob) -> Outcome {
    if job.deadline < clock::now() {
        return Outcome::Failed(FailureReason::Expired, "the deadline passed before the read started".to_owned());
    }
    match store.read_with_cost(&job.command, Access::Disk) {
        Ok((page, cost)) => Outcome::Read(page, cost),
        Err(error) => failed(&error),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tokio::sync::mpsc;
    use trefoil::model::{Direction, TableId, Target, TokenRange};
    use uuid::Uuid;

    use super::*;
    use crate::replica::empty_store::store;

    /// A read of a table that is not there, which is an answer too.
    fn job(id: u64) -> ReadJob {
        let command = ReadCommand {
            table: TableId(Uuid::from_u128(1)),
            target: Target::Scan(TokenRange::ALL),
            slices: Vec::new(),
            direction: Direction::Forward,
            after: None,
            now_s: 0,
            limit_rows: 1,
            limit_bytes: 1,
        };
        ReadJob { command: Arc::new(command), deadline: Instant(u64::MAX), ticket: Ticket { lane: 0, id } }
    }

    #[test]
    fn scans_leave_a_thread_to_point_reads_and_do_not_starve() {
        let mut state = State { scans: (0..9).map(job).collect(), ..State::default() };
        let take_all = |state: &mut State| {
            state.is_scanning = [false; READERS];
            std::array::from_fn(|reader| state.next_read(reader).map(|job| job.ticket.id))
        };
        assert_eq!(take_all(&mut state), [Some(0), Some(1), Some(2), None]);
        state.points = (10..19).map(job).collect();
        assert_eq!(take_all(&mut state), [3, 10, 11, 12].map(Some));
    }

    #[test]
    fn one_read_too_many_is_refused_until_a_thread_has_taken_one() {
        let queue = Arc::new(ReaderQueue::default());
        let most = WAITING_MAX as u64;
        (0..most).for_each(|id| queue.push(job(id)).unwrap());
        let (reason, text) = queue.push(job(most)).unwrap_err();
        assert_eq!((reason, queue.len()), (FailureReason::Overloaded, WAITING_MAX), "{text}");

        let (lane, mut done) = mpsc::unbounded_channel();
        let threads = start(&queue, &store(), &[lane]).unwrap();
        assert_eq!(threads.len(), READERS);
        let mut answered = done.blocking_recv().unwrap();
        queue.push(job(most)).unwrap();
        queue.close();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        // Each one that was taken is answered, once.
        while let Ok(more) = done.try_recv() {
            answered.extend(more);
        }
        let mut answered: Vec<u64> = answered.iter().map(|completion| completion.id).collect();
        answered.sort_unstable();
        assert!(answered.into_iter().eq(0..=most));
    }
}
