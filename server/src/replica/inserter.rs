//! Inserts logged records into the memtables, and acknowledges them.

use std::sync::Arc;

use trefoil::Error;
use trefoil::store::Store;

use super::background::Background;
use super::log_writer::Group;
use super::{Completions, Outbox, Outcome, refusal};

/// The inserting end of a replica. One thread uses it at a time, in log order: what is flushed is known by position.
pub(super) struct Inserter {
    store: Arc<Store>,
    flushing: Arc<Background>,
    outbox: Outbox,
}

impl Inserter {
    pub(super) fn new(store: Arc<Store>, flushing: Arc<Background>, lanes: Vec<Completions>) -> Inserter {
        Inserter { store, flushing, outbox: Outbox::new(lanes) }
    }

    /// The group must be as durable as its tables require.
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
        self.outbox.send();
        if self.store.wants_flush() {
            self.flushing.wake();
        }
    }

    /// Answers a group that a failed sync has left behind.
    pub(super) fn refuse(&mut self, group: Group, error: &Error) {
        self.outbox.refuse(&group.jobs, error);
        self.outbox.send();
    }
}
