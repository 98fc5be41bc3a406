//! Refuses new writes to a table that outruns its compaction on this node ([`Host::holds_writes`]).
//!
//! Nothing waits, so links and the commit log stay free for other tables. Hints, fetched mutations and repairs are
//! accepted: they have their own rate limits, and share their queues with other tables.

use trefoil_model::codec::{CheckedRecord, RecordKind};

use crate::coordinator::FailureReason;
use crate::requests::Context;
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::Host;
use crate::requests::operation::TableView;
use crate::requests::replica::admission::Obstacle;

/// How long a refused client should wait, in milliseconds.
const RETRY_AFTER_MS: u32 = 500;

impl<H: Host> Context<'_, H> {
    /// Checks a write that this node is asked to coordinate.
    pub(in crate::requests) fn check_backpressure(&self, table: &TableView) -> Result<(), Failure> {
        if !self.host.holds_writes(table.table.id) {
            return Ok(());
        }
        let message = Some(format!(
            "writes to table {}.{} outrun its compaction on {}; retry later, and see `trefoil status`",
            table.keyspace.name,
            table.table.name,
            self.host.id()
        ));
        Err(Failure::not_applied(Cause::Overloaded { stage: "compaction", retry_after_ms: RETRY_AFTER_MS, message }))
    }

    /// Checks a record from another coordinator. Read repairs and Paxos commits pass, because reads depend on them.
    pub(in crate::requests) fn admit_live_write(&self, record: &CheckedRecord) -> Result<(), Obstacle> {
        let is_plain = || matches!(record.kind(), RecordKind::Named(_)) && record.paxos_tag().is_none();
        if self.host.holds_writes(record.table()) && is_plain() {
            return Err(Obstacle::failed((FailureReason::Overloaded, "the table's compaction is behind".to_owned())));
        }
        Ok(())
    }
}
