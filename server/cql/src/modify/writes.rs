//! Gathers the changes of a statement or a batch into write requests.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use smallvec::SmallVec;
use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::requests::changes::{self, CellOp, Change, ChangeOp, Increment, WriteContext};
use trefoil_cluster::requests::{Pinned, TableView, WriteBody, WriteRequest};
use trefoil_model::{ColumnId, Instant, Invalid, Mutation, PartitionKey, Stamp, TableId, Timestamp};

use super::lists::Positions;
use crate::execution::Options;
use crate::{Error, Result, WriteType};

/// The most memory that one statement or batch may expand to. IN multiplies its values by the number of rows.
const EXPANDED_BYTES_MAX: usize = 64 << 20;

/// The approximate size of a change without its keys and values.
const CHANGE_BYTES: usize = 200;

/// The writes of a statement or a batch.
#[derive(Debug)]
pub struct Writes {
    /// One request for each partition, and one for each row of counters. There are none if the statement changes
    /// nothing.
    pub requests: SmallVec<WriteRequest, 1>,
    /// The kind of write that a timeout or a failure reports.
    pub write_type: WriteType,
}

impl Writes {
    /// Whether the requests must go through the batch log. Otherwise they are independent of each other.
    pub fn needs_log(&self) -> bool {
        self.write_type == WriteType::Batch && self.requests.len() > 1
    }
}

/// Collects the changes of a statement or a batch by partition.
#[derive(Debug)]
pub(super) struct Collector {
    pub(super) positions: Positions,
    pub(super) level: Consistency,
    pub(super) deadline: Instant,
    pub(super) observed: Stamp,
    write_type: WriteType,
    /// The timestamp of a batch's USING clause. Unlike a default one, it is never held back or raised.
    batch_timestamp: Option<Timestamp>,
    default_timestamp: Option<Timestamp>,
    now_us: i64,
    partitions: SmallVec<Partition, 1>,
    /// The index of each partition but the first, so that a write to one partition needs no map.
    indexes: HashMap<(TableId, PartitionKey), usize>,
    selected: usize,
    pub(super) bytes: usize,
}

#[derive(Debug)]
struct Partition {
    table: TableView,
    key: PartitionKey,
    changes: Vec<Change>,
    /// The amounts to add, by clustering key.
    increments: BTreeMap<Vec<Bytes>, BTreeMap<ColumnId, i64>>,
}

impl Collector {
    /// `timestamp` is that of a batch's USING clause.
    pub(super) fn new(
        write_type: WriteType,
        timestamp: Option<Timestamp>,
        options: &Options,
        request_id: &[u8],
    ) -> Collector {
        // Counter tables always use the node's timestamp.
        let default_timestamp = options.default_timestamp.filter(|_| write_type != WriteType::Counter);
        Collector {
            positions: Positions::new(options, request_id),
            level: options.level,
            deadline: options.deadline,
            observed: options.observed,
            write_type,
            batch_timestamp: timestamp.filter(|_| write_type != WriteType::Counter),
            default_timestamp,
            now_us: options.now_us,
            partitions: SmallVec::new(),
            indexes: HashMap::new(),
            selected: 0,
            bytes: 0,
        }
    }

    /// An estimate of the timestamp that changes get if they have none.
    pub(super) fn timestamp(&self) -> Timestamp {
        self.batch_timestamp.or(self.default_timestamp).unwrap_or(Timestamp(self.now_us.max(self.observed.0)))
    }

    /// Chooses the partition of the following changes.
    pub(super) fn select(&mut self, table: &TableView, key: &PartitionKey) {
        let id = table.table.id;
        let count = self.partitions.len();
        self.selected = match self.partitions.first() {
            Some(first) if first.table.table.id != id || first.key != *key => {
                *self.indexes.entry((id, key.clone())).or_insert(count)
            }
            _ => 0,
        };

        if self.selected == count {
            self.bytes += CHANGE_BYTES + key.bytes().len();
            let table = table.clone();
            let key = key.clone();
            self.partitions.push(Partition { table, key, changes: Vec::new(), increments: BTreeMap::new() });
        }
    }

    pub(super) fn add(&mut self, change: Change) -> Result<()> {
        self.charge(CHANGE_BYTES + size(&change.op))?;
        self.partitions[self.selected]
            .changes
            .push(Change { timestamp: change.timestamp.or(self.batch_timestamp), ..change });
        Ok(())
    }

    pub(super) fn increment(&mut self, row: &[Bytes], column: ColumnId, amount: i64) -> Result<()> {
        self.charge(CHANGE_BYTES + key_size(row))?;
        let sum = self.partitions[self.selected].increments.entry(row.to_vec()).or_default().entry(column).or_default();
        *sum = sum.wrapping_add(amount);
        Ok(())
    }

    /// Counts memory against the limit.
    pub(super) fn charge(&mut self, bytes: usize) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > EXPANDED_BYTES_MAX {
            let limit = EXPANDED_BYTES_MAX >> 20;
            return Err(Error::invalid(format!("the write expands to more than {limit} MiB; split it into several")));
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Writes> {
        let mut partitions = std::mem::take(&mut self.partitions);
        partitions.retain(|partition| !partition.changes.is_empty() || !partition.increments.is_empty());

        let mut requests = SmallVec::new();
        for Partition { table, key, changes, increments } in partitions {
            let mixes = !increments.is_empty() && !changes.is_empty();
            let deletions = mixes.then(|| self.deletions(&table, &key, &changes)).transpose()?;
            for (row, amounts) in increments {
                let increment = Increment::new(&table.table, key.clone(), &row, amounts.into_iter().collect());
                let increment = increment.map_err(refusal)?;
                if deletions.as_ref().is_some_and(|deletions| increment.is_deleted_by(deletions)) {
                    return Err(Error::invalid(format!(
                        "the batch deletes and increments the same counter of {}, and its statements have no order; \
                         send one after the other",
                        table.name()
                    )));
                }
                requests.push(self.request(table.clone(), key.clone(), WriteBody::Increment(Box::new(increment))));
            }
            if !changes.is_empty() {
                requests.push(self.request(table, key, WriteBody::Changes(changes)));
            }
        }

        let writes = Writes { requests, write_type: self.write_type };
        if writes.requests.len() > 1 {
            writes.requests.iter().try_for_each(|request| self.rehearse(request))?;
        }
        Ok(writes)
    }

    /// The mutation of the deletions in one partition of a counter table.
    fn deletions(&self, table: &TableView, key: &PartitionKey, changes: &[Change]) -> Result<Mutation> {
        let stamp = Stamp(self.now_us);
        let context = WriteContext { table: &table.table, stamp, default_timestamp: None, request_id: &[] };
        changes::build(&context, stamp.seconds(), key.clone(), changes.to_vec()).map_err(refusal)
    }

    fn request(&self, table: TableView, key: PartitionKey, body: WriteBody) -> WriteRequest {
        WriteRequest {
            table,
            // A replica that has not seen a TRUNCATE yet must not write to the old table.
            pinned: Pinned { id: true, version: false },
            key,
            body,
            level: self.level,
            deadline: self.deadline,
            observed: self.observed,
            default_timestamp: self.default_timestamp,
            request_id: Bytes::new(),
            hops: 0,
        }
    }

    /// Builds a request's mutation as the coordinator will, so that an invalid part stops the others before they start.
    fn rehearse(&self, request: &WriteRequest) -> Result<()> {
        let WriteBody::Changes(changes) = &request.body else { return Ok(()) };
        let table = &request.table.table;
        let now = Stamp(self.now_us);

        let build = |stamp: Stamp| {
            let context = WriteContext { table, stamp, default_timestamp: self.default_timestamp, request_id: &[] };
            changes::build(&context, now.seconds(), request.key.clone(), changes.clone()).map(drop)
        };
        // The cluster's timestamps may run ahead of the clock.
        build(now)
            .or_else(|invalid| if self.observed > now { build(self.observed) } else { Err(invalid) })
            .map_err(refusal)
    }
}

pub(super) fn refusal(Invalid { column, reason, .. }: Invalid) -> Error {
    Error::invalid(if column.is_empty() { reason } else { format!("column {column}: {reason}") })
}

/// The approximate memory of a write, once its values are copied.
pub fn write_bytes(request: &WriteRequest) -> usize {
    let body = match &request.body {
        WriteBody::Changes(changes) => changes.iter().map(|change| CHANGE_BYTES + size(&change.op)).sum(),
        WriteBody::Increment(_) => CHANGE_BYTES,
    };
    CHANGE_BYTES + request.key.bytes().len() + body
}

fn size(op: &ChangeOp) -> usize {
    match op {
        ChangeOp::Insert(write) | ChangeOp::Update(write) => {
            let cell = |(_, op): &(ColumnId, CellOp)| size_of::<CellOp>() + cell_size(op);
            key_size(&write.clustering) + write.cells.iter().map(cell).sum::<usize>()
        }
        ChangeOp::DeleteRow(row) => key_size(row),
        ChangeOp::DeleteRange(range) => key_size(&range.from) + key_size(&range.to),
        ChangeOp::DeletePartition => 0,
    }
}

pub(super) fn cell_size(op: &CellOp) -> usize {
    match op {
        CellOp::Set(value) => value.as_ref().map_or(0, Bytes::len),
        CellOp::Append(bytes) | CellOp::Prepend(bytes) | CellOp::Remove(bytes) | CellOp::DeleteElement(bytes) => {
            bytes.len()
        }
        CellOp::SetElement(path, value) => path.len() + value.as_ref().map_or(0, Bytes::len),
    }
}

fn key_size(values: &[Bytes]) -> usize {
    values.iter().map(|value| size_of::<Bytes>() + value.len()).sum()
}
