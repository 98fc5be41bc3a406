//! The parameters of one execution of a statement, and the rows of its result.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use trefoil_cluster::coordinator::{Consistency, ReadGuards};
use trefoil_cluster::requests::SerialLevel;
use trefoil_model::{Instant, Stamp, Timestamp, Type};

use crate::meter::{CpuClock, Meter};
use crate::select::PAGE_BYTES_MAX;
use crate::term::Context;

/// A bind variable, or a column of a result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnSpec {
    /// The keyspace of the statement's table.
    pub keyspace: Arc<str>,
    /// The statement's table.
    pub table: Arc<str>,
    /// The name that clients see.
    pub name: String,
    /// The type of its values.
    pub ty: Type,
}

/// The value that a client gives to a bind variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BoundValue {
    /// No value: the clause that has the variable is ignored, where that is allowed.
    Unset,
    /// Null.
    Null,
    /// A value in CQL's serialized form, not validated yet.
    Bytes(Bytes),
}

impl BoundValue {
    /// The bytes; `None` if it is null or unset.
    pub fn into_option(self) -> Option<Bytes> {
        if let BoundValue::Bytes(bytes) = self { Some(bytes) } else { None }
    }
}

impl From<Option<Bytes>> for BoundValue {
    fn from(value: Option<Bytes>) -> BoundValue {
        value.map_or(BoundValue::Null, BoundValue::Bytes)
    }
}

/// The parameters of one execution: those of the client, and the node's time and limits.
#[derive(Debug, Clone)]
pub struct Options {
    /// One value for each bind variable, in their order.
    pub values: Vec<BoundValue>,
    /// The consistency level.
    pub level: Consistency,
    /// Replaces `level` for a SELECT.
    pub serial_read: Option<SerialLevel>,
    /// The level of conditions; `None` if the client has named one that is not serial.
    pub serial_write: Option<SerialLevel>,
    /// Rows per page; `None` asks for the whole result at once.
    pub page_size: Option<u32>,
    /// The paging state of the previous page.
    pub paging_state: Option<Bytes>,
    /// The timestamp of writes that have none.
    pub default_timestamp: Option<Timestamp>,
    /// The wall clock in microseconds since 1970, for `now()` and similar functions.
    pub now_us: i64,
    /// The time by which the statement must be answered.
    pub deadline: Instant,
    /// The latest HLC timestamp that the client has seen.
    pub observed: Stamp,
    /// Limits on tombstones and row size.
    pub guards: ReadGuards,
    /// One read returns about this many bytes at most. A page may take several reads.
    pub page_bytes: u32,
    /// A page ends once its rows take this many bytes; at most [`PAGE_BYTES_MAX`].
    pub full_page_bytes: usize,
    /// The clock by which the CPU time of each step is limited.
    pub cpu_clock: Option<CpuClock>,
}

impl Options {
    /// An execution with these values at the default level, without paging, deadline or guardrails.
    pub fn new(values: Vec<BoundValue>, now_us: i64) -> Options {
        Options {
            values,
            level: Consistency::default(),
            serial_read: None,
            serial_write: Some(SerialLevel::Serial),
            page_size: None,
            paging_state: None,
            default_timestamp: None,
            now_us,
            deadline: Instant(u64::MAX),
            observed: Stamp::default(),
            guards: ReadGuards { tombstones_max: u64::MAX, row_bytes_warn: u64::MAX },
            page_bytes: 1 << 20,
            full_page_bytes: PAGE_BYTES_MAX,
            cpu_clock: None,
        }
    }

    /// The meter of a step that starts now.
    pub(crate) fn meter(&self) -> Meter {
        Meter::new(self.cpu_clock)
    }

    /// The context of the statement's terms in one step.
    pub(crate) fn context<'a>(&'a self, meter: &'a Meter) -> Context<'a> {
        Context { values: &self.values, now_us: self.now_us, meter }
    }
}

/// One page of a result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rows {
    /// The columns; at least one.
    pub columns: Arc<[ColumnSpec]>,
    /// The values in CQL's serialized form, row after row. `None` is null.
    pub values: Vec<Option<Bytes>>,
    /// Where the next page starts; `None` on the last page.
    pub paging_state: Option<Bytes>,
    /// Warnings for the client.
    pub warnings: Vec<String>,
}

/// One page of a result whose values are already in the native protocol's form.
#[derive(Debug)]
pub struct EncodedRows {
    /// The columns, the paging state and the warnings. It has no values.
    pub head: Rows,
    /// The number of rows.
    pub count: u32,
    /// The values, row after row, each as `[bytes]`.
    pub values: Vec<u8>,
}

impl EncodedRows {
    /// The same page with separate values.
    pub fn into_rows(self) -> Rows {
        let EncodedRows { head: mut rows, count, values } = self;
        let mut values = Bytes::from(values);

        let next_value = |_| usize::try_from(values.get_i32()).ok().map(|len| values.split_to(len));
        rows.values = (0..count as usize * rows.columns.len()).map(next_value).collect();
        rows
    }
}

impl Rows {
    /// A complete result without warnings.
    pub fn new(columns: Arc<[ColumnSpec]>, values: Vec<Option<Bytes>>) -> Rows {
        Rows { columns, values, paging_state: None, warnings: Vec::new() }
    }

    /// The rows, each with one value per column.
    pub fn iter(&self) -> std::slice::ChunksExact<'_, Option<Bytes>> {
        self.values.chunks_exact(self.columns.len().max(1))
    }

    /// The number of rows.
    pub fn len(&self) -> usize {
        self.iter().len()
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }
}
