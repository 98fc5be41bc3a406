//! Retries of writes that missed their consistency level.
//!
//! | a replica answered | retry |
//! |---|---|
//! | stale: other placement version, or unknown table | the same record, routed by the metadata of that moment |
//! | stale, and the table was truncated | on its [successor](crate::requests::truncation) |
//! | a storage failure in Joint: the holder may just have given up the vnode | as for stale |
//! | too late: below its closed timestamp | the same mutation under a new ID, once, if the table's lateness allows it |
//! | anything else, or no time is left | none; the outcome is unknown |
//!
//! **Invariants:**
//!
//! - Each attempt is a new operation and counts acknowledgements from zero, because those given under another placement
//!   version do not count.
//! - Cells keep their timestamps, so applying the mutation twice changes nothing.
//! - Resending a record assigns no ID, so a node may do that after the vnode has left it.

use trefoil_model::pacing::backoff;
use trefoil_model::{Durability, Instant, Stamp};

use super::dropped_columns::writes_dropped_column;
use super::{Source, Write};
use crate::coordinator::{FailureReason, WriteError};
use crate::requests::host::Host;
use crate::requests::in_flight::Op;
use crate::requests::operation::{TableView, WriteRequest};
use crate::requests::recipient::Recipient;
use crate::requests::roles::Writes;
use crate::requests::stamps::StampGuard;

/// The first backoff in microseconds. It doubles each time, because every attempt logs the record again.
const BACKOFF_US: u64 = 20_000;
const BACKOFF_US_MAX: u64 = 1_280_000;

/// The retries so far.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::requests) struct Attempts {
    stale: u32,
    /// Retries after TOO_LATE, at most one: if a fresh mutation ID is also too late, the next would be too.
    late: u32,
}

/// A scheduled retry.
#[derive(Debug)]
pub(in crate::requests) struct Retry {
    pub(in crate::requests) at: Instant,
    needs_new_id: bool,
    /// The answer if the retry cannot start.
    pub(in crate::requests) error: WriteError,
}

impl Retry {
    /// Decides whether and when a failed write is retried.
    pub(in crate::requests) fn after(
        error: &WriteError,
        attempts: Attempts,
        is_joint: bool,
        now: Instant,
        deadline: Instant,
    ) -> Option<Retry> {
        let WriteError::Failed { reasons, .. } = error else { return None };
        let has = |wanted: FailureReason| reasons.iter().any(|(_, reason)| *reason == wanted);
        let is_stale = has(FailureReason::Stale) || (is_joint && has(FailureReason::Storage));
        let needs_new_id = match (has(FailureReason::TooLate), is_stale) {
            (true, _) if attempts.late == 0 => true,
            (false, true) => false,
            _ => return None,
        };

        let at = now.plus_us(backoff(BACKOFF_US, attempts.stale, BACKOFF_US_MAX));
        (at < deadline).then(|| Retry { at, needs_new_id, error: error.clone() })
    }
}

impl<'a, H: Host> Writes<'_, 'a, H> {
    /// Handles a write whose takeover, retry or deadline is due.
    pub(in crate::requests) fn on_write_due(
        &mut self,
        id: u64,
        mut write: Box<Write<H::Callers>>,
    ) -> Option<Op<H::Callers>> {
        let now = self.node.host.now();
        if write.retry.is_some() || now >= write.deadline {
            self.retry_or_end(write);
            return None;
        }

        self.node.replace_slow_delegates(id, &mut write, now);
        self.replicator().after_reply(write)
    }

    /// Handles a write whose retry or deadline is due.
    fn retry_or_end(&mut self, mut write: Box<Write<H::Callers>>) {
        if let Source::Increment(request) = &mut write.source
            && self.node.host.now() < write.deadline
            && request.follow_truncation(self.node.state)
            && let Some((Recipient::Host(writer), _)) = write.caller.take()
        {
            return self.write(WriteRequest::clone(request), writer);
        }

        match self.prepare_retry(&mut write) {
            Some((durability, guard)) => {
                self.replicator().replicate(write, Some(durability));
                drop(guard);
            }
            None => self.replicator().end_write(write),
        }
    }

    /// Resets the write for its next attempt under the current metadata. Leaves it unchanged if there can be none.
    fn prepare_retry(&mut self, write: &mut Write<H::Callers>) -> Option<(Durability, Option<StampGuard<'a>>)> {
        let was_too_late = write.retry.as_ref()?.needs_new_id;
        if self.node.host.now() >= write.deadline || writes_dropped_column(self.node.state, &write.record) {
            return None;
        }

        let table = TableView::of(self.node.state, write.record.table()).or_else(|| match &write.source {
            Source::Changes(old) => TableView::successor(self.node.state, old),
            Source::Step | Source::Increment(_) => None,
        })?;
        let needs_new_id = was_too_late || table.table.id != write.record.table();
        let route = table.route(write.record.token());
        let options = &table.table.options;
        if needs_new_id && !self.node.may_coordinate(table.keyspace.id, &route) {
            return None;
        }

        let op = self.node.write_op(write.level, &table, &route).ok()?;
        let (_, result) = write.caller.as_mut()?;

        let guard = if needs_new_id {
            let mut guard = self.node.next_stamp(Stamp::default()).ok()?;
            if !table.state.allows_new_id(&table.table, &write.record, guard.stamp).ok()? {
                return None;
            }
            let name = guard.name(table.keyspace.id, route.replicas.vnode);
            write.record = write.record.for_table(table.table.id).named_anew(name, guard.stamp);
            self.node.host.on_stamped(&write.record, None);
            result.stamp = guard.stamp;
            write.attempts.late += u32::from(was_too_late);
            Some(guard)
        } else {
            write.attempts.stale += 1;
            None
        };

        (write.op, write.is_joint, write.replicas, write.retry) = (op, route.is_joint(), route.replicas, None);
        Some((options.durability, guard))
    }
}
