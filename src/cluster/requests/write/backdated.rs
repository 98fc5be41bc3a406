//! Backdated writes on the request path. They need a suspension of purging (`metadata/purging/suspension.rs`), and
//! their data must reach only nodes that know of it.

use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Stamp, Table, TableId, Timestamp, Timestamps};

use crate::requests::Context;
use crate::requests::changes::Change;
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::Host;
use crate::requests::operation::TableView;

impl<H: Host> Context<'_, H> {
    /// Whether a write with the HLC timestamp `stamp` must wait for a suspension. Asks the host for one, or for an
    /// extension, if the write is backdated.
    pub(super) fn must_await_suspension(
        &mut self,
        table: &Table,
        changes: &[Change],
        default_timestamp: Option<Timestamp>,
        stamp: Stamp,
    ) -> bool {
        let Some(limit) = self.state.backdated_below(table, stamp) else { return false };
        let timestamp = |change: &Change| change.timestamp.or(default_timestamp).unwrap_or(stamp.timestamp());
        // The comparison is inclusive, because replacing a collection deletes it one microsecond earlier.
        let Some(oldest) = changes.iter().map(timestamp).min().filter(|oldest| *oldest <= limit) else { return false };

        // A bounded table takes backdated writes only within a lateness that was raised. Older ones are refused.
        let accepted = lateness_limit(table, stamp);
        if table.options.timestamps == Timestamps::Bounded && (limit == accepted || oldest < accepted) {
            return false;
        }

        self.host.on_backdated(table.id, stamp);
        !self.state.allows_backdated(table.id, stamp)
    }

    /// Whether a record is backdated under a suspension that this node has not learned of.
    pub(in crate::requests) fn is_backdated_unknown(&self, record: &CheckedRecord) -> bool {
        let state = self.state;
        let stamp = record.stamp();
        let Some(table) = state.schema().table(record.table()).filter(|table| may_be_suspended(table)) else {
            return false;
        };
        let is_known = state.suspensions().knows_backdated(table.id, stamp)
            || state.purge_rules().precedes_purge_rule(table.id, stamp);
        let Some(limit) = state.backdated_below(table, stamp).filter(|_| !is_known && record.paxos_tag().is_none())
        else {
            return false;
        };

        // A write at the limit may delete a collection one microsecond earlier.
        let is_ordinary = |oldest: Option<Timestamp>| oldest.is_none_or(|oldest| oldest.0.saturating_add(1) >= limit.0);
        !record.mutation().and_then(|mutation| mutation.oldest()).is_ok_and(is_ordinary)
    }

    /// Whether a suspension has begun since a read was admitted under `count`. Its page may then hold backdated data.
    pub(in crate::requests) fn is_suspended_since(&self, table: TableId, count: u32) -> bool {
        self.host.latest_suspension_count(table).unwrap_or_else(|| self.state.suspensions().suspension_count(table))
            != count
    }
}

/// Whether the table can have a suspension that this node has not learned of. Any user's table can be altered to allow
/// one.
pub(in crate::requests) fn may_be_suspended(table: &Table) -> bool {
    table.options.timestamps == Timestamps::Any || !table.id.is_internal()
}

/// The oldest cell timestamp that a bounded table accepts at this HLC timestamp.
pub(super) fn lateness_limit(table: &Table, stamp: Stamp) -> Timestamp {
    Timestamp(stamp.0.saturating_sub(i64::from(table.options.lateness_s) * 1_000_000))
}

/// The failure of a backdated write whose suspension did not come in time.
pub(in crate::requests) fn not_suspended(table: &TableView) -> Failure {
    Failure::not_applied(Cause::Unavailable(format!(
        "a write to {} is older than the table's lateness, and the metadata log did not suspend tombstone purging in \
         time; retry, and check with `trefoil status` that the log has a leader",
        table.name()
    )))
}
