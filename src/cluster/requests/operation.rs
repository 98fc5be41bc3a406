//! Resolved operations and their results, which every front end builds and receives.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{
    Direction, Instant, Invalid, Keyspace, PartitionKey, Slice, Stamp, Table, TableId, Target, Timestamp, Token,
};

use super::changes::{Change, Increment};
use super::failure::{Cause, Failure};
use super::route::Route;
use crate::coordinator::{Consistency, LargeRow, PagingState, ReadGuards, ResultRow};

/// A table, with the metadata in which it was looked up.
#[derive(Debug, Clone)]
pub struct TableView {
    /// The metadata.
    pub state: Arc<ClusterState>,
    /// The table's keyspace.
    pub keyspace: Arc<Keyspace>,
    /// The table.
    pub table: Arc<Table>,
}

impl TableView {
    /// The table with this id, if `state` has it.
    pub fn of(state: &Arc<ClusterState>, id: TableId) -> Option<TableView> {
        let table = state.schema().table(id)?.clone();
        let keyspace = state.schema().keyspace(table.keyspace)?.clone();
        Some(TableView { state: state.clone(), keyspace, table })
    }

    /// `keyspace.table`, for messages.
    pub fn name(&self) -> String {
        format!("{}.{}", self.keyspace.name, self.table.name)
    }

    pub(super) fn route(&self, token: Token) -> Route {
        let ring = self.state.ring();
        Route::of(ring, &self.keyspace, ring.vnode_bits().vnode(token))
    }

    /// Routes by `state` from now on if that is newer and still has the table. The resolved columns stay as they are.
    pub(super) fn refresh(&mut self, state: &Arc<ClusterState>) {
        if state.epoch() > self.state.epoch()
            && let Some(newer) = TableView::of(state, self.table.id)
        {
            (self.state, self.keyspace) = (newer.state, newer.keyspace);
        }
    }

    /// The failure of a request that is invalid for this table.
    pub(super) fn refuse(&self, invalid: Invalid) -> Failure {
        let keyspace = self.keyspace.name.clone();
        let table = self.table.name.clone();
        Failure::not_applied(Cause::Invalid(Invalid { keyspace, table, ..invalid }))
    }
}

/// The properties of the table, besides its name, that the client required. A forwarded write requires the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Pinned {
    /// The table must have the same id.
    pub id: bool,
    /// The table must have the same version.
    pub version: bool,
}

/// A write to one partition.
#[derive(Debug, Clone)]
pub struct WriteRequest {
    /// The table.
    pub table: TableView,
    /// The properties that the client required of the table.
    pub pinned: Pinned,
    /// The partition.
    pub key: PartitionKey,
    /// The changes or the increment to write.
    pub body: WriteBody,
    /// The consistency level.
    pub level: Consistency,
    /// The time by which the request is answered.
    pub deadline: Instant,
    /// The latest HLC timestamp that the client has seen. The write gets a later one.
    pub observed: Stamp,
    /// The timestamp of changes that have none; the HLC timestamp if absent.
    pub default_timestamp: Option<Timestamp>,
    /// Identifies the request across retries, so that list elements get the same positions. May be empty.
    pub request_id: Bytes,
    /// How often the request has been forwarded.
    pub hops: u32,
}

impl WriteRequest {
    /// Whether a default timestamp and a request id make it harmless to apply the write twice. Counter tables take no
    /// timestamps, even in deletions.
    pub(super) fn is_idempotent(&self) -> bool {
        !self.table.table.has_counters()
    }
}

/// The content of a write.
#[derive(Debug, Clone)]
pub enum WriteBody {
    /// Inserts, updates and deletions. Applying them twice with the same timestamp and request id is harmless.
    Changes(Vec<Change>),
    /// Counter additions, which must never be applied twice.
    Increment(Box<Increment>),
}

impl WriteBody {
    /// Whether any change takes the write's default timestamp.
    pub(super) fn has_default_timestamp(&self) -> bool {
        matches!(self, WriteBody::Changes(changes) if changes.iter().any(|change| change.timestamp.is_none()))
    }
}

/// An acknowledged write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteResult {
    /// The HLC timestamp of the mutation.
    pub stamp: Stamp,
    /// The timestamp of the changes that had none.
    pub timestamp: Timestamp,
    /// Guardrail warnings.
    pub warnings: Vec<String>,
}

/// A read of one page.
#[derive(Debug, Clone)]
pub struct ReadRequest {
    /// The table.
    pub table: TableView,
    /// The partitions and rows to read, in the order of the result.
    pub targets: Vec<ReadTarget>,
    /// The order of rows within a partition.
    pub direction: Direction,
    /// Maximum rows over all pages.
    pub limit: Option<u64>,
    /// Maximum rows per partition.
    pub per_partition_limit: Option<u32>,
    /// Maximum rows in this page.
    pub page_rows: u32,
    /// The page ends after this many bytes.
    pub page_bytes: u32,
    /// Where the previous page ended.
    pub paging: Option<Box<PagingState>>,
    /// Limits on tombstones and row size.
    pub guards: ReadGuards,
    /// The consistency level.
    pub level: Consistency,
    /// The time by which the request is answered.
    pub deadline: Instant,
    /// The latest HLC timestamp that the client has seen.
    pub observed: Stamp,
}

impl ReadRequest {
    /// Whether the request reads a token range.
    pub fn is_scan(&self) -> bool {
        self.targets.first().is_some_and(|first| matches!(first.target, Target::Scan(_)))
    }
}

/// Partitions, and the rows to read of each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadTarget {
    /// The partitions.
    pub target: Target,
    /// Clustering ranges: ascending, disjoint, at least one.
    pub slices: Vec<Slice>,
}

/// One page of a read.
#[derive(Debug, Clone)]
pub struct ResultPage {
    /// The visible rows.
    pub rows: Vec<ResultRow>,
    /// Where the next page starts; `None` on the last page.
    pub next: Option<PagingState>,
    /// The time at which TTLs were evaluated, in seconds since 1970.
    pub now_s: i64,
    /// An HLC timestamp that is not older than any of the rows.
    pub stamp: Stamp,
    /// The number of replica read commands that the page took.
    pub commands: u32,
    /// The stored size of the rows, in bytes.
    pub bytes: u64,
    /// The number of tombstones that count against the guardrail.
    pub skipped_tombstones: u64,
    /// The largest row above the warning threshold.
    pub large_row: Option<LargeRow>,
}

impl ResultPage {
    /// A last page without rows.
    pub(super) fn empty(stamp: Stamp) -> ResultPage {
        let rows = Vec::new();
        let now_s = stamp.0.div_euclid(1_000_000);
        ResultPage { rows, next: None, now_s, stamp, commands: 0, bytes: 0, skipped_tombstones: 0, large_row: None }
    }
}
