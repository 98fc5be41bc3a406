//! The batches and events of a change stream.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::{Type, Value};
use trefoil_proto::v1::ResetReason;

use super::columns::ChangeSchema;
use crate::error::{Error, Result};
use crate::row::Row;
use crate::value::{FromValue, read};

/// A batch of events, and the position after them. A node sends a batch at least every two seconds.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// The table's columns, in the layout of these events.
    pub schema: Arc<ChangeSchema>,
    /// The events, in order; often none.
    pub events: Vec<ChangeEvent>,
    /// Set about once a second. Save it when the events of this and all earlier batches are processed.
    pub cursor: Option<Bytes>,
    /// The watermark, in microseconds since 1970 by the serving node's clock. This and the earlier batches reflect
    /// every write that a quorum of the region had acknowledged by then. `None` during a snapshot or a failover.
    pub complete_through_us: Option<i64>,
    /// When that node began to serve the stream, by the same clock. The consumer has caught up once the watermark
    /// reaches this time. `None` during a failover.
    pub started_at_us: Option<i64>,
    /// A human-readable reason why the stream makes no progress.
    pub waiting_for: Option<String>,
    /// The watermark of the changes alone, which advances during snapshots too.
    pub followed_through_us: Option<i64>,
    /// The vnodes whose snapshot is complete after these events, and was not before.
    pub completed_snapshots: Vec<u32>,
    /// With [`Changes::history_only`](super::Changes::history_only): the gaps that are reported instead of resets.
    pub gaps: Vec<ChangeGap>,
}

/// A notice that rows of a vnode may have changed without an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeGap {
    /// The vnode.
    pub vnode: u32,
    /// The cause.
    pub reason: ResetReason,
}

/// One event of a change stream.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ChangeEvent {
    /// The vnode of the partition. Store it with each row, for [`Change::Reset`].
    pub vnode: u32,
    /// Whether the event belongs to a snapshot.
    pub snapshot: bool,
    /// The change that the event describes.
    pub change: Change,
    /// For a row or a static row: the non-frozen columns whose elements expire at different times.
    pub element_expiries: Vec<ElementExpiries>,
}

/// When the elements of one column expire.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElementExpiries {
    /// The column's name.
    pub column: String,
    /// In seconds since 1970, for each element, entry or field in the order of the value.
    pub expires_at_s: Vec<Option<i64>>,
}

/// The change that an event describes. Stop at a variant that you do not know.
///
/// In the view of rows, the rows that survive the deletion of a range or a partition follow it. In the view of
/// mutations, a deletion removes the cells with timestamps up to its own.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Change {
    /// Discard all your data of the event's vnode; its snapshot follows.
    #[non_exhaustive]
    Reset {
        /// The cause.
        reason: ResetReason,
    },
    /// In the view of rows: replaces a row.
    #[non_exhaustive]
    Row {
        /// All columns; the static ones are null.
        row: Row,
        /// For each column, when it expires, in seconds since 1970. Empty if none does. Expiry sends no event.
        expires_at_s: Vec<Option<i64>>,
    },
    /// In the view of rows: replaces the static columns of a partition.
    #[non_exhaustive]
    StaticRow {
        /// All columns; the clustering and regular ones are null.
        row: Row,
        /// As in [`Change::Row`].
        expires_at_s: Vec<Option<i64>>,
    },
    /// In the view of mutations: cells of one row.
    #[non_exhaustive]
    Write {
        /// The primary key, or only the partition key for static cells.
        key: Row,
        /// The written and deleted cells.
        cells: Vec<ChangedCell>,
    },
    /// Deletes a row.
    #[non_exhaustive]
    DeleteRow {
        /// The primary key.
        key: Row,
        /// In the view of mutations: the timestamp, in microseconds since 1970.
        timestamp_us: i64,
    },
    /// Deletes a range of rows.
    #[non_exhaustive]
    DeleteRange {
        /// The partition key.
        key: Row,
        /// The start, in the table's clustering order: the larger value of a descending column.
        from: RangeBound,
        /// The end.
        to: RangeBound,
        /// In the view of mutations: the timestamp, in microseconds since 1970.
        timestamp_us: i64,
    },
    /// Deletes a partition with its static columns.
    #[non_exhaustive]
    DeletePartition {
        /// The partition key.
        key: Row,
        /// In the view of mutations: the timestamp, in microseconds since 1970.
        timestamp_us: i64,
    },
}

/// One end of a range of rows.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct RangeBound {
    /// The values of the first clustering columns; empty if this end is open. `None` is a zero-length value.
    pub prefix: Vec<Option<Value>>,
    /// Whether the rows with this prefix are outside the range.
    pub exclusive: bool,
}

/// A written or deleted cell. The higher timestamp wins.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ChangedCell {
    /// The column's name; `None` for the row marker of an INSERT.
    pub column: Option<String>,
    /// The element of a non-frozen column, as in [`ElementMetadata::path`](crate::ElementMetadata::path). A deletion
    /// without a path removes all elements. A zero-length path that its type cannot express is an empty blob.
    pub path: Option<Value>,
    /// The value; `None` for a deletion, a row marker, the element of a set and a zero-length number.
    pub value: Option<Value>,
    /// The type of the value, if the cell has one: that of the column, or of its element.
    pub value_type: Option<Type>,
    /// Whether the cell is a deletion.
    pub deleted: bool,
    /// The write timestamp, in microseconds since 1970.
    pub timestamp_us: i64,
    /// When the cell expires, in seconds since 1970.
    pub expires_at_s: Option<i64>,
}

impl Change {
    /// The row, or the key of what was written or deleted. `None` for a reset.
    pub fn row(&self) -> Option<&Row> {
        match self {
            Change::Reset { .. } => None,
            Change::Row { row, .. } | Change::StaticRow { row, .. } => Some(row),
            Change::Write { key, .. }
            | Change::DeleteRow { key, .. }
            | Change::DeleteRange { key, .. }
            | Change::DeletePartition { key, .. } => Some(key),
        }
    }
}

impl ChangedCell {
    /// Returns the value as `T`, like [`Row::get`].
    pub fn get<T: FromValue>(&self) -> Result<T> {
        read(self.value_type.as_ref(), self.value.clone())
            .map_err(|reason| Error::Column { column: self.column.clone().unwrap_or_default(), reason })
    }
}
