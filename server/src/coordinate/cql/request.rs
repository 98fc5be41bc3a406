//! A statement in flight: where its answer is sent, the permit that it holds, and its metrics and slow log.

use tokio::sync::OwnedSemaphorePermit;
use tonic::Code;
use trefoil_cluster::overload::{Charge, SMALL_BYTES};
use trefoil_cluster::requests::Allowance;
use trefoil_cql::execution::{EncodedRows, Rows};
use trefoil_cql::{Error, WriteType};
use trefoil_model::{Instant, ReadCost};
use trefoil_proto::v1;

use super::errors::{self, Access, Fault};
use super::reply::{Reply, StatementResult};
use crate::coordinate::admission::Permit;
use crate::coordinate::shared::Shared;
use crate::coordinate::slow_log;
use crate::coordinate::workload::{Attribution, Subject, Totals};
use crate::memory::Account;
use crate::metrics::labels::Kind;
use crate::{clock, metrics};

/// A statement counts as expanded if it takes this many bytes more than twice its message.
const EXPANDED_BYTES: usize = 64 << 10;

/// A statement in flight.
pub(super) struct Request {
    pub(super) reply: Reply,
    pub(super) kind: Kind,
    pub(super) subject: Subject,
    pub(super) started: Instant,
    /// The consistency level as the client numbered it.
    pub(super) consistency: u16,
    /// The cost of its reads so far. Boxed, so that the handle of a write stays small.
    cost: Option<Box<ReadCost>>,
    /// Held until the answer.
    pub(super) permit: Option<Permit>,
    held: Option<Box<Held>>,
}

/// The memory that only large statements hold.
#[derive(Default)]
struct Held {
    rows: Option<Charge>,
    expansion: Option<Charge>,
    slot: Option<OwnedSemaphorePermit>,
}

impl Request {
    /// A request that starts now.
    pub(super) fn new(kind: Kind, consistency: u16, reply: Reply) -> Request {
        Request {
            reply,
            kind,
            subject: Subject::Unknown,
            started: clock::lately(),
            consistency,
            cost: None,
            permit: None,
            held: None,
        }
    }

    /// Answers a request that has not started.
    pub(super) fn refuse(self, shared: &Shared, error: v1::Error) {
        let access = if self.kind == Kind::Read { Access::Read } else { Access::Write(WriteType::Simple) };
        let fault = errors::convert(shared, error, access, self.consistency);
        self.fail(fault);
    }

    pub(super) fn add_cost(&mut self, cost: ReadCost) {
        **self.cost.get_or_insert_default() += cost;
    }

    fn account(&self) -> Option<&Account> {
        self.permit.as_ref()?.account.as_deref()
    }

    /// The size of the rows that it keeps between reads.
    pub(super) fn row_bytes(&self) -> usize {
        self.held.as_ref().and_then(|held| held.rows.as_ref()).map_or(0, Charge::bytes)
    }

    fn held_bytes(&self) -> usize {
        self.row_bytes() + self.held.as_ref().and_then(|held| held.expansion.as_ref()).map_or(0, Charge::bytes)
    }

    /// The memory for its next read, which may wait only if it is the only one and the statement holds nothing.
    pub(super) fn allowance(&self, is_only_read: bool) -> Option<Allowance> {
        let held = Some(self.held_bytes()).filter(|bytes| *bytes > 0 || !is_only_read);
        Some(self.account()?.allowance(held))
    }

    /// Whether its page may grow beyond `bytes`.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        bytes < SMALL_BYTES || self.account().is_none_or(|account| account.results.has_room(self.row_bytes()))
    }

    /// Counts `bytes` of rows from now on. Returns false if the statement must not read more.
    pub(super) fn hold_rows(&mut self, bytes: usize) -> bool {
        let Some(account) = self.account().filter(|_| bytes >= SMALL_BYTES) else {
            if let Some(held) = &mut self.held {
                held.rows = None;
            }
            return true;
        };
        let may_continue = account.results.has_reserve(self.held_bytes());
        let charge = account.results.charge(bytes);
        self.held.get_or_insert_default().rows = Some(charge);
        may_continue
    }

    /// Counts keys and changes of `bytes` if they are much larger than the message. Returns false if there is no room.
    pub(super) fn expand_to(&mut self, bytes: usize) -> bool {
        let before = self.held.as_mut().and_then(|held| held.expansion.take()).map_or(0, |charge| charge.bytes());
        let message_bytes = self.permit.as_ref().map_or(0, |permit| permit.bytes as usize);
        let Some(account) = self.account().filter(|_| bytes > 2 * message_bytes + EXPANDED_BYTES) else { return true };

        let budget = &account.memory.expansions;
        let charge = (bytes <= before || budget.admits()).then(|| budget.charge(bytes));
        self.held.get_or_insert_default().expansion = charge;
        self.is_expanded()
    }

    pub(super) fn is_expanded(&self) -> bool {
        self.held.as_ref().is_some_and(|held| held.expansion.is_some())
    }

    /// Keeps a slot in the window of expanded writes until the answer.
    pub(super) fn keep_slot(&mut self, slot: OwnedSemaphorePermit) {
        self.held.get_or_insert_default().slot = Some(slot);
    }

    /// Answers with rows, or refuses a large result while memory is exhausted. That is safe because only a statement
    /// that has changed nothing has a large result.
    pub(super) fn finish_rows(mut self, rows: Rows) {
        self.held = None;
        if self.account().is_some_and(|account| account.memory.is_exhausted())
            && rows.values.len() + rows.values.iter().flatten().map(|value| value.len()).sum::<usize>() >= SMALL_BYTES
        {
            return self.fail(Fault::out_of_memory());
        }

        self.record(Code::Ok, None, rows.len());
        self.count_typed_rows();
        self.reply.send(StatementResult::Rows(rows));
    }

    /// Like `finish_rows`, for encoded rows.
    pub(super) fn finish_encoded_rows(mut self, rows: EncodedRows) {
        self.held = None;
        if rows.values.len() >= SMALL_BYTES && self.account().is_some_and(|account| account.memory.is_exhausted()) {
            return self.fail(Fault::out_of_memory());
        }
        self.record(Code::Ok, None, rows.count as usize);
        self.count_typed_rows();
        self.reply.send_encoded_rows(rows);
    }

    fn count_typed_rows(&mut self) {
        if let Some(account) = self.permit.as_ref().and_then(|permit| permit.account.as_deref()) {
            self.reply.count_typed_in(&account.memory);
        }
    }

    pub(super) fn finish_write(self) {
        self.record(Code::Ok, None, 0);
        self.reply.send(StatementResult::Void);
    }

    pub(super) fn fail(self, fault: Fault) {
        self.record(errors::outcome(&fault.error), Some(&fault.error), 0);
        self.reply.fail(fault);
    }

    fn record(&self, code: Code, error: Option<&Error>, rows: usize) {
        let elapsed_us = clock::lately().since_us(self.started);
        let cost = self.cost.as_deref().copied().unwrap_or_default();
        let attribution = Attribution { subject: &self.subject, permit: self.permit.as_ref() };
        attribution.count(Totals::of_call(code, elapsed_us, rows, &cost));

        metrics::request(self.kind, code, elapsed_us);
        if let Some(table) = self.subject.table() {
            metrics::tables::TABLES.record(table, self.kind, code, elapsed_us, &cost);
        }
        if self.kind == Kind::Read {
            metrics::read_cost(&cost);
        }

        if elapsed_us > crate::settings::slow_us() {
            let warnings = error.map_or(&self.reply.warnings[..], |error| std::slice::from_ref(&error.message));
            slow_log::log(self.kind, self.reply.identity(), elapsed_us, code, warnings, &cost, &attribution);
        }
    }
}
