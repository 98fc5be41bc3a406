//! Inserts logged records into the memtables, and acknowledges them.

use std::sync::{Arc, OnceLock, Weak};

use trefoil_model::Error;
use trefoil_storage::store::Store;

use super::background::Background;
use super::log_thread::SMALL_RECORDS_MAX;
use super::log_writer::Group;
use super::{Completion, Completions, Outbox, Outcome, refusal};

/// Handles a lane's completions on the thread that has inserted their records, which saves waking the lane.
pub(crate) trait Completer: Send + Sync {
    /// Takes all of `completions`, or none if the lane is busy.
    fn try_complete(&self, completions: &mut Vec<Completion>);
}

/// The completer of each lane that has one.
pub(super) type Completers = Arc<[OnceLock<Weak<dyn Completer>>]>;

/// The stage of a replica that inserts logged records. One thread uses it at a time, in log order, because flushed data
/// is tracked by log position.
pub(super) struct Inserter {
    store: Arc<Store>,
    flushing: Arc<Background>,
    outbox: Outbox,
    pub(super) completers: Completers,
}

impl Inserter {
    pub(super) fn new(store: Arc<Store>, flushing: Arc<Background>, lanes: Vec<Completions>) -> Inserter {
        let completers = lanes.iter().map(|_| OnceLock::new()).collect();
        Inserter { store, flushing, outbox: Outbox::new(lanes), completers }
    }

    /// Inserts and acknowledges a group. It must already be as durable as its tables require.
    pub(super) fn insert(&mut self, Group { jobs, ends, .. }: Group) {
        let mut failed = self.store.insert_all(&jobs, &ends).into_iter().peekable();
        for (at, job) in jobs.iter().enumerate() {
            let outcome = match failed.next_if(|(failed, _)| *failed == at) {
                None => Outcome::Written,
                Some((_, error)) => {
                    let (reason, text) = refusal(&error);
                    Outcome::Failed(reason, text)
                }
            };
            self.outbox.push(job.ticket, outcome);
        }

        // For a larger group, waking the lanes is worth its cost, and completing it here would delay the next group.
        if jobs.len() <= SMALL_RECORDS_MAX {
            self.complete_directly();
        }
        self.outbox.send();
        if self.store.flusher().wants_flush() {
            self.flushing.wake();
        }
    }

    fn complete_directly(&mut self) {
        for (completer, pending) in self.completers.iter().zip(&mut self.outbox.pending) {
            if !pending.is_empty()
                && let Some(completer) = completer.get().and_then(Weak::upgrade)
            {
                completer.try_complete(pending);
            }
        }
    }

    /// Fails the writes of a group whose sync has failed.
    pub(super) fn refuse(&mut self, group: Group, error: &Error) {
        self.outbox.refuse(&group.jobs, error);
        self.outbox.send();
    }
}
