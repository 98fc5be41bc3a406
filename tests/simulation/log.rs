//! A node's log, without the server's overlap: everything queued is one group; append, sync if any of its tables wants
//! that before the acknowledgement, insert, acknowledge. Between append and insert time passes, and power may go.

use trefoil_cluster::coordinator::FailureReason;
use trefoil_cluster::requests::Reply;
use trefoil_cluster::requests::admission::{self, screen_group};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Durability, Error};
use trefoil_storage::commitlog::Position;
use trefoil_storage::store::Store;

use super::event::{Message, Timer};
use super::node::{Node, Process};
use super::oracle::Synced;
use super::scheduler::Sim;

/// How long records of periodic tables wait for their sync.
const PERIODIC_SYNC_US: u64 = 5_000_000;

/// A write to be logged.
pub struct Job {
    pub record: CheckedRecord,
    pub durability: Durability,
    /// Not begun after this.
    pub deadline_us: u64,
    pub ticket: Ticket,
}

/// Whom to tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ticket {
    /// An operation of the core's request handling.
    Request(u64),
    /// Data that this node copies.
    Copied(u64),
    /// Data that a fill copies.
    Filled(u64),
    /// Data that an audit heals.
    Healed(u64),
    /// Data that the receiver of a stream gives this source.
    Streamed(u64),
    /// Data that a peer gives this node.
    Given { peer: usize, id: u64 },
}

#[derive(Default)]
pub struct Log {
    queue: Vec<Job>,
    /// What is appended and waits for its sync, and where each record ends.
    group: Vec<(Job, Position)>,
    /// When the thread goes on: it hangs until then.
    pub hangs_until_us: u64,
    is_awake: bool,
    /// When the oldest record was written that no sync covers yet.
    unsynced_since_us: Option<u64>,
}

impl Log {
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Whether a group is appended and not inserted yet.
    pub fn is_syncing(&self) -> bool {
        !self.group.is_empty()
    }

    pub fn insert_group(&self, store: &Store) -> Vec<Result<(), FailureReason>> {
        self.group.iter().map(|(job, end)| store.insert(&job.record, *end).map_err(|error| refusal(&error))).collect()
    }

    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.group.is_empty()
    }
}

impl Node {
    /// Queues a write for the log thread.
    pub fn submit(&mut self, sim: &mut Sim, job: Job) {
        self.running().log.queue.push(job);
        self.wake_log(sim, 50);
    }

    /// Fails every write that waits for the log thread.
    pub fn refuse_queued(&mut self, sim: &mut Sim, reason: FailureReason) {
        for job in std::mem::take(&mut self.running().log.queue) {
            self.done(sim, job.ticket, Err(reason));
        }
    }

    fn wake_log(&mut self, sim: &mut Sim, delay_us: u64) {
        if !std::mem::replace(&mut self.running().log.is_awake, true) {
            let delay = sim.delay(delay_us, delay_us * 4);
            self.timer(sim, delay, Timer::Append);
        }
    }

    pub fn append(&mut self, sim: &mut Sim) {
        let now_us = sim.now_us;
        let process = self.running();
        let late: Vec<Job> = process.log.queue.extract_if(.., |job| job.deadline_us < now_us).collect();
        late.iter().for_each(|job| self.done(sim, job.ticket, Err(FailureReason::Expired)));
        let jobs = self.admit(sim);
        if jobs.is_empty() {
            // What was refused may have been queued again under another name.
            return self.go_on(sim);
        }
        let process = self.running();
        let records: Vec<&CheckedRecord> = jobs.iter().map(|job| &job.record).collect();
        let mut ends = Vec::new();
        match process.store.append(&records, &mut ends) {
            Ok(()) => {
                let needs_sync = jobs.iter().any(|job| job.durability == Durability::Commit);
                process.log.group = jobs.into_iter().zip(ends).collect();
                if needs_sync {
                    let delay = sim.delay(sim.shape.sync_us / 4, sim.shape.sync_us);
                    self.timer(sim, delay, Timer::Synced);
                } else {
                    process.log.unsynced_since_us.get_or_insert(now_us);
                    self.insert(sim, Synced::NotYet);
                }
            }
            Err(Error::Busy { .. }) => {
                process.store.cancel_append();
                process.log.queue.splice(..0, jobs);
                process.log.is_awake = false;
                let _ = self.flush(sim);
                self.wake_log(sim, 5_000);
            }
            Err(error) => {
                let reason = refusal(&error);
                jobs.iter().for_each(|job| self.done(sim, job.ticket, Err(reason)));
                self.go_on(sim);
            }
        }
    }

    /// Takes from the queue what may be logged. Whoever promises must see before what is about to be.
    fn admit(&mut self, sim: &mut Sim) -> Vec<Job> {
        let (mut jobs, mut removed) = (std::mem::take(&mut self.running().log.queue), Vec::new());
        let process = &*self.running();
        screen_group(&mut jobs, &process.store, process, |job, result| removed.push((job.ticket, result)));
        for (ticket, result) in removed {
            sim.note(|| format!("n{} does not log {ticket:?}: {result:?}", self.at));
            self.done(sim, ticket, result.map_err(|(reason, _)| reason));
        }
        jobs.iter().for_each(|job| self.check_not_stale(sim, &job.record));
        jobs
    }

    /// Data without a mutation ID must not predate tombstones that this store may have purged. Reads would rarely show
    /// the row that it brings back, because clients soon overwrite it.
    fn check_not_stale(&mut self, sim: &mut Sim, record: &CheckedRecord) {
        let RecordKind::Nameless { known_through, .. } = record.kind() else { return };
        let slice = (record.keyspace(), sim.shape.schema.bits.vnode(record.token()));
        let purged = self.running().store.saved_purged_through().get(&slice).copied().unwrap_or_default();

        if known_through < purged {
            sim.fail(format!("n{} logs data of {slice:?} from {known_through:?}, and purges by {purged:?}", self.at));
        }
    }

    pub fn on_synced(&mut self, sim: &mut Sim) {
        let process = self.running();
        if process.log.hangs_until_us > sim.now_us {
            // It is mended for good at any time.
            let delay = (process.log.hangs_until_us - sim.now_us).min(1_000_000);
            return self.timer(sim, delay, Timer::Synced);
        }
        match process.store.sync() {
            Ok(_) => {
                process.log.unsynced_since_us = None;
                sim.synced(self.at);
                self.insert(sim, Synced::Already);
            }
            Err(error) => {
                let jobs = std::mem::take(&mut process.log.group);
                jobs.iter().for_each(|(job, _)| self.done(sim, job.ticket, Err(refusal(&error))));
                self.go_on(sim);
            }
        }
    }

    fn insert(&mut self, sim: &mut Sim, synced: Synced) {
        let Process { log, store, .. } = self.running();
        let outcomes = log.insert_group(store);
        self.finish_group(sim, outcomes, synced);
        self.go_on(sim);
    }

    /// Answers the records of the group, which has been inserted.
    pub fn finish_group(&mut self, sim: &mut Sim, outcomes: Vec<Result<(), FailureReason>>, synced: Synced) {
        let group = std::mem::take(&mut self.running().log.group);
        for ((job, _), inserted) in group.iter().zip(&outcomes) {
            if let (Ok(()), Some(named)) = (inserted, job.record.name(sim.shape.schema.bits)) {
                sim.applied(self.at, named, synced);
            }
        }
        group.iter().zip(outcomes).for_each(|((job, _), inserted)| self.done(sim, job.ticket, inserted));
    }

    /// What was queued meanwhile is the next group.
    fn go_on(&mut self, sim: &mut Sim) {
        self.running().log.is_awake = false;
        if !self.running().log.queue.is_empty() {
            self.wake_log(sim, 50);
        }
    }

    pub fn sync_periodic(&mut self, sim: &mut Sim) {
        let now_us = sim.now_us;
        let process = self.running();
        // A thread of its own does it, also while a group is between append and insert.
        if process.log.unsynced_since_us.is_some_and(|since| now_us - since >= PERIODIC_SYNC_US) {
            process.log.unsynced_since_us = None;
            match process.store.sync() {
                Ok(_) => sim.synced(self.at),
                Err(error) => sim.note(|| format!("n{} cannot sync: {error}", self.at)),
            }
        }
    }

    fn done(&mut self, sim: &mut Sim, ticket: Ticket, outcome: Result<(), FailureReason>) {
        match ticket {
            Ticket::Request(id) => {
                let result = outcome.map(|()| Reply::Acknowledged).map_err(|reason| (reason, String::new()));
                self.on_own_reply(sim, id, result);
            }
            Ticket::Copied(id) => self.on_written(sim, id, outcome.map_err(|reason| format!("{reason:?}"))),
            Ticket::Streamed(id) => self.on_stream_logged(sim, id, outcome.map_err(|reason| format!("{reason:?}"))),
            Ticket::Filled(id) => {
                let result = outcome.map(|()| Default::default()).map_err(|reason| format!("{reason:?}"));
                self.on_fill_result(sim, id, result);
            }
            Ticket::Healed(id) => {
                self.on_audit_result(
                    sim,
                    id,
                    outcome.map(|()| Default::default()).map_err(|reason| format!("{reason:?}")),
                );
            }
            // Without a connection the peer starts over.
            Ticket::Given { peer, id } => drop(self.send(sim, peer, Message::Given { id, outcome }).is_ok()),
        }
    }
}

impl AsRef<CheckedRecord> for Job {
    fn as_ref(&self) -> &CheckedRecord {
        &self.record
    }
}

fn refusal(error: &Error) -> FailureReason {
    admission::refusal(error).0
}
