//! Finds the removal of a table ID in the archived logs: a TRUNCATE, a DROP or a rewind's swap.
//!
//! Each node records when it applied the removal, by its own HLC. That gives two times:
//!
//! ```text
//!   node 1  ──────┬─ applied                         before: the last consistent cut in which no node has applied it
//!   node 2  ──────┼───────┬─ applied                 end:    after the last write that any node accepted for the
//!   node 3  ──────┼───────┼──────────┬─ applied              removed ID. Clocks differ, and a node may lag for long.
//!               before                  end
//! ```
//!
//! Every write that a quorum acknowledged is in the log of a quorum's member from before it applied the removal, so
//! the *final contents* are complete once a quorum of every vnode has archived its log past the removal. They
//! are read by the last metadata from before it, so neither later moves nor the end of its purge suspension matter.

use trefoil_meta::events::removal::Removed;
use trefoil_model::{NodeId, Stamp};

use super::log_tail::LogTail;
use super::reach_error::RemovalError;
use super::reached::Reached;
use crate::objects::Scope;

/// Where the logs after a backup record a removal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovalTimes {
    /// The last HLC timestamp at which no node had applied it.
    pub before: Stamp,
    /// No write to the removed data is later, as far as the logs are archived.
    pub end: Stamp,
    /// The nodes whose logs do not pass it. Writes that only they acknowledged may be missing.
    pub unconfirmed: Vec<NodeId>,
    /// The unconfirmed nodes whose later chunks may still pass it.
    pub lagging: Vec<NodeId>,
}

impl Reached {
    /// Judges logs that were read to their ends with [`super::Span::before`].
    pub fn removal_times(&self, removed: Removed) -> Result<RemovalTimes, RemovalError> {
        if removed.is_gone(&self.state) {
            return Err(RemovalError::BackupIsLater);
        }
        self.check_required_regions().map_err(RemovalError::Regions)?;

        let log_of = |node: NodeId| self.logs.iter().find(|log| log.part.node == node);
        let nodes = self.state.ring().data_nodes().map(|node| node.id);
        let unconfirmed: Vec<NodeId> =
            nodes.filter(|it| log_of(*it).and_then(LogTail::final_stamp).is_none()).collect();
        let lagging: Vec<NodeId> =
            unconfirmed.iter().copied().filter(|node| log_of(*node).is_some_and(LogTail::is_open)).collect();

        let first = self.logs.iter().filter_map(LogTail::removed_at).min();
        let end = self.logs.iter().filter_map(|log| log.final_stamp().or(log.highest_record)).max();
        if let (Some(first), Some(end), Ok(())) = (first, end, self.check_complete()) {
            return Ok(RemovalTimes { before: Stamp(first.0.saturating_sub(1)), end, unconfirmed, lagging });
        }

        if lagging.is_empty() {
            return Err(RemovalError::Gap { nodes: unconfirmed });
        }
        Err(RemovalError::Lagging { nodes: lagging, outage: self.region_outage() })
    }

    /// Whether the removal covers all the data that is requested.
    pub fn wants_only(&self, removed: Removed) -> bool {
        let scope = match removed {
            Removed::Table(table) => Scope::Table(table),
            Removed::Keyspace(keyspace) => Scope::Keyspace(keyspace),
        };
        scope.covers(self.scope, &self.state)
    }
}
