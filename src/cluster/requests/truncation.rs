//! Requests that overlap a TRUNCATE. It gives the table a new ID, and replicas then refuse the old one, so such a
//! request continues on the table's *successor*.
//!
//! | request | continues |
//! |---|---|
//! | read | from the position that it has reached |
//! | write | with the same changes and timestamps, under a new mutation ID |
//! | increment | from the start, because its record holds a sum over the old table |
//! | conditional write, serial read | from the start; if it had proposed a write and now fails, its outcome is unknown |
//! | logged batch | with a new entry and all its parts, so that the successor does not get only some of them |
//!
//! Only a node that knew the old table can find the successor. Any other answers [`Reply::TABLE_DROPPED`], and the
//! sender waits for the metadata.
//!
//! **Invariant:** a replica acknowledges a write only if it still has the table after the insert. The write is then in
//! the table's snapshot and final contents, and a [`crate::ddl::RemovalFence`] holds.

use std::sync::Arc;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Table, TableId};

use super::Context;
use super::host::Host;
use super::messages::Reply;
use super::operation::{TableView, WriteBody, WriteRequest};

/// A placement version that no vnode has.
pub(super) const DROPPED: u64 = u64::MAX;

impl Reply {
    /// Refuses a forwarded request whose table was dropped or truncated. To earlier releases it is just stale.
    pub const TABLE_DROPPED: Reply = Reply::Stale(DROPPED);
}

impl<H: Host> Context<'_, H> {
    /// Whether a record that this replica has just logged may have come too late for its table.
    pub(super) fn has_removed(&self, table: TableId) -> bool {
        self.host.has_closed(table) || self.state.is_dropped(table)
    }
}

impl TableView {
    /// The table that has replaced `old` by TRUNCATE, if it still has all columns of `old`.
    pub fn successor(state: &Arc<ClusterState>, old: &Table) -> Option<TableView> {
        let keyspace = state.schema().keyspace(old.keyspace).filter(|_| state.is_dropped(old.id))?;
        let new = state.schema().table_named(&keyspace.name, &old.name)?;
        let continues = new.version > old.version
            && new.partition_key().eq(old.partition_key())
            && new.clustering().eq(old.clustering())
            && old.columns.iter().all(|column| new.columns.contains(column))
            && state.loads().may_write(new.id);

        // Requests refer to columns by their position, so the columns stay as they were resolved.
        let table = continues.then(|| Arc::new(Table { columns: old.columns.clone(), ..Table::clone(new) }))?;
        Some(TableView { state: state.clone(), keyspace: keyspace.clone(), table })
    }

    /// Switches to the successor in `state`, and returns whether there is one.
    pub(super) fn follow_truncation(&mut self, state: &Arc<ClusterState>) -> bool {
        state.epoch() > self.state.epoch() && TableView::successor(state, &self.table).map(|new| *self = new).is_some()
    }
}

impl WriteRequest {
    /// As [`TableView::follow_truncation`].
    pub(super) fn follow_truncation(&mut self, state: &Arc<ClusterState>) -> bool {
        let has_switched = self.table.follow_truncation(state);
        if let WriteBody::Increment(increment) = &mut self.body {
            increment.table = self.table.table.id;
        }
        has_switched
    }
}
