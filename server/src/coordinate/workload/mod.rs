//! Accounts every client request to its statement, for `trefoil top` and the slow log.
//!
//! ```text
//!   text ─► Shape, when it is parsed ─► Subject of a request ─► Totals, at its answer ─► the lane's Ledger
//! ```
//!
//! A request takes the lock of its own lane's ledger and finds its statement by a number. Texts are built only for a
//! statement's first request of a minute.

mod history;
mod ranking;
mod shape;

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_cluster::requests::{Cause, Failure, SerialResult};
use trefoil_model::ReadCost;

use super::admission::Permit;
use crate::clock;

use history::History;
pub(crate) use history::KEPT_S;
pub(crate) use ranking::{Measure, Ranking, Totals};
pub(super) use shape::{Rpc, Subject};
pub(crate) use shape::{Shape, Shaped};

/// Statements that are kept while rankings are merged.
pub(crate) const MERGED_MAX: usize = 2_048;

/// The statements that one lane has coordinated.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct Ledger(Mutex<History>);

/// The ledgers of a node.
#[derive(Default)]
pub(crate) struct Ledgers(Mutex<Vec<Arc<Ledger>>>);

/// The ledger that counts a client's request, and the role that sent it.
pub(super) struct Origin {
    pub(super) ledger: Arc<Ledger>,
    pub(super) role: Option<Arc<str>>,
}

/// A request that is being answered.
pub(super) struct Attribution<'a> {
    pub(super) subject: &'a Subject,
    pub(super) permit: Option<&'a Permit>,
}

impl Ledgers {
    /// The ledger of a new lane.
    pub(super) fn open(&self) -> Arc<Ledger> {
        let ledger = Arc::<Ledger>::default();
        self.0.lock().push(ledger.clone());
        ledger
    }

    /// The statements of all lanes in the last `since_s` seconds. Takes too long for a request thread.
    pub(crate) fn recent(&self, since_s: u64) -> Ranking {
        let (now_s, ledgers, mut merged) = (clock::now().0 / 1_000_000, self.0.lock().clone(), Ranking::default());
        for ledger in ledgers {
            let periods = ledger.0.lock().since(now_s, since_s);
            for period in periods.iter() {
                merged.merge(period);
            }
            merged.keep(MERGED_MAX);
        }
        merged
    }
}

impl Attribution<'_> {
    /// Counts the request, unless admission has refused it or it is counted as part of another.
    pub(super) fn count(&self, totals: Totals) {
        if let (Some(origin), Some(key)) = (self.origin(), self.subject.key()) {
            origin.ledger.0.lock().open_at(clock::lately().0 / 1_000_000).count(key, totals, || self.subject.shape());
        }
    }

    pub(super) fn role(&self) -> Option<&str> {
        self.origin()?.role.as_deref()
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.permit?.account.as_ref()?.address()
    }

    fn origin(&self) -> Option<&Origin> {
        self.permit?.origin.as_ref()
    }
}

/// The known read cost of a conditional write or a serial read. Its leader reports only the merged page.
pub(super) fn serial_cost(result: &Result<SerialResult, Failure>) -> ReadCost {
    let (rows, tombstones) = match result {
        Ok(SerialResult { page, .. }) => (page.rows.len() as u64, page.skipped_tombstones),
        Err(failure) => match &*failure.cause {
            Cause::TooManyTombstones { found, .. } => (0, *found),
            _ => (0, 0),
        },
    };
    ReadCost { rows, tombstones, ..ReadCost::default() }
}
