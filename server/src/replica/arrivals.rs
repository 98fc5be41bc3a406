//! Connects the log thread and the lanes to the core's replica admission ([`trefoil_cluster::requests::admission`]).

use trefoil_cluster::requests::admission::{self, Closed};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{ReadCommand, Stamp};
use trefoil_storage::store::Store;

use super::{Outbox, Outcome, WriteJob};

pub use trefoil_cluster::requests::admission::{Judgement, NOT_WHOLE, TOO_LATE};

/// Why a read of a restored table is refused while this node catches up.
pub(crate) const NOT_LOADED: &str = "this replica has not loaded the restored table yet";

/// The replication state that decides which records and reads a replica accepts.
pub trait Arrivals: Send + Sync + 'static {
    /// See [`Closed::closed_through`].
    fn published(&self) -> Stamp;

    /// See [`Closed::judge_old`].
    fn judge(&self, record: &CheckedRecord) -> Judgement;

    /// See [`Closed::accepts`].
    fn takes(&self, record: &CheckedRecord) -> bool;

    /// Whether a read must be refused, because the replica lacks mutations that it or others held when it started.
    fn withholds(&self, command: &ReadCommand) -> bool;
}

impl Closed for dyn Arrivals {
    fn closed_through(&self) -> Stamp {
        self.published()
    }

    fn accepts(&self, record: &CheckedRecord) -> bool {
        self.takes(record)
    }

    fn judge_old(&self, record: &CheckedRecord) -> Judgement {
        self.judge(record)
    }
}

/// Judges a record on arrival.
pub fn judge(arrivals: &dyn Arrivals, record: &CheckedRecord) -> Judgement {
    admission::judge(arrivals, record)
}

/// Removes the records that must not be logged from a group, and answers their senders.
pub(super) fn take_out(jobs: &mut Vec<WriteJob>, store: &Store, arrivals: &dyn Arrivals, outbox: &mut Outbox) {
    admission::screen_group(jobs, store, arrivals, |job, result| {
        outbox.push(
            job.ticket,
            result.map_or_else(|(reason, text)| Outcome::Failed(reason, text), |()| Outcome::Written),
        );
    });
}
