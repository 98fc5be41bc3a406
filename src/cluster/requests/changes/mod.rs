//! The changes of a write as a client states them, and the [`Mutation`] that they become once the write has a timestamp.
//!
//! Values are CQL bytes. The front end has validated and normalized each against the type that its position requires;
//! everything else is checked here. Expiries and local deletion times derive from the mutation's timestamp, never from a
//! clock, so the same request and timestamp give the same mutation on every node.

mod elements;
mod increment;
mod view_keys;

use bytes::Bytes;
use trefoil_model::list::ListPaths;
use trefoil_model::{
    Bound, Cell, CellKind, ClusteringKey, Column, ColumnId, ColumnKind, Deletion, EXPIRY_MAX_S, Invalid, Liveness,
    LivenessKind, Mutation, MutationBuilder, Order, PartitionKey, PurgeBy, Row, Slice, Stamp, TTL_MAX_S, Table,
    Timestamp, Timestamps, Type,
};

pub use elements::{ElementOp, element_type, removed_type};
pub use increment::Increment;

/// How far a client's timestamp may be ahead of the clock: three days. More indicates a wrong unit or a wrong clock,
/// and nothing could overwrite the value for that long.
pub const TIMESTAMP_AHEAD_MAX_US: i64 = 3 * 24 * 3_600 * 1_000_000;

/// How a table chooses timestamps that are not times in microseconds.
const OTHER_TIMESTAMPS: &str = "Correct the timestamp. Only if every write and deletion in the table uses this unit, \
                                set timestamps = 'any' AND purge_by = 'deletion_time' instead";

/// One insert, update or deletion within a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The change's timestamp; the write's default if absent.
    pub timestamp: Option<Timestamp>,
    /// The change's TTL in seconds, 0 for none; the table's default if absent.
    pub ttl_s: Option<u32>,
    /// The operation.
    pub op: ChangeOp,
}

/// The kinds of change. Clustering keys are one value per column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeOp {
    /// Writes cells and the row marker.
    Insert(RowWrite),
    /// Writes cells only.
    Update(RowWrite),
    /// Deletes the row with this clustering key.
    DeleteRow(Vec<Bytes>),
    /// Deletes a range of rows.
    DeleteRange(ClusteringRange),
    /// Deletes the partition.
    DeletePartition,
}

/// The cells written to one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowWrite {
    /// The clustering key; may be empty if only static columns are written.
    pub clustering: Vec<Bytes>,
    /// The columns, each at most once.
    pub cells: Vec<(ColumnId, CellOp)>,
}

/// The operation on one column. All but `Set` need a collection or user-defined type that is not frozen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CellOp {
    /// Replaces the value; `None` deletes it.
    Set(Option<Bytes>),
    /// Adds the elements of a value of the column's type; in a list, at the end.
    Append(Bytes),
    /// Adds the elements of a value at the front of a list.
    Prepend(Bytes),
    /// Removes elements or keys, given as a value of [`removed_type`].
    Remove(Bytes),
    /// Sets the element at a path, or deletes it. The path is a map key, a list element's id, or
    /// [`trefoil_model::collection::field_path`].
    SetElement(Bytes, Option<Bytes>),
    /// Deletes the element at such a path, or an element of a set.
    DeleteElement(Bytes),
}

/// The rows between two clustering prefixes. An empty prefix is an open end.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusteringRange {
    /// The clustering prefix of the first rows, in clustering order.
    pub from: Vec<Bytes>,
    /// Whether rows that start with `from` are excluded.
    pub from_exclusive: bool,
    /// The clustering prefix of the last rows.
    pub to: Vec<Bytes>,
    /// Whether rows that start with `to` are excluded.
    pub to_exclusive: bool,
}

impl ClusteringRange {
    /// The bounds for clustering columns of these types. The slice is empty if the range is inverted.
    pub fn slice(&self, types: &[(Type, Order)]) -> Result<Slice, Invalid> {
        if (self.from_exclusive && self.from.is_empty()) || (self.to_exclusive && self.to.is_empty()) {
            return Err(Invalid::new("the range has an exclusive end without values"));
        }
        let start = if self.from_exclusive { Bound::after } else { Bound::before };
        let end = if self.to_exclusive { Bound::before } else { Bound::after };
        Ok(Slice { start: start(&self.from, types)?, end: end(&self.to, types)? })
    }
}

/// The values that all changes of one write have in common.
#[derive(Debug, Clone, Copy)]
pub struct WriteContext<'a> {
    /// The table.
    pub table: &'a Table,
    /// The HLC timestamp of the mutation.
    pub stamp: Stamp,
    /// The timestamp of changes that have none; the HLC timestamp if absent.
    pub default_timestamp: Option<Timestamp>,
    /// Identifies the request. Elements that are added to lists derive their positions from it.
    pub request_id: &'a [u8],
}

impl WriteContext<'_> {
    /// The timestamp of changes that have none.
    pub fn timestamp(&self) -> Timestamp {
        self.default_timestamp.unwrap_or(self.stamp.timestamp())
    }
}

/// Builds the mutation of `key`. Expiries and local deletion times count from `now_s`.
pub fn build(
    context: &WriteContext<'_>,
    now_s: i64,
    key: PartitionKey,
    changes: Vec<Change>,
) -> Result<Mutation, Invalid> {
    if changes.is_empty() {
        return Err(Invalid::new("the mutation changes nothing"));
    }

    let mut builder = Builder {
        context,
        now_s,
        clustering: context.table.clustering_types(),
        mutation: MutationBuilder::new(context.table.id, key),
        paths: ListPaths::new(context.request_id),
    };

    for (index, change) in changes.into_iter().enumerate() {
        builder.add(change).map_err(|invalid| Invalid { change: Some(index), ..invalid })?;
    }

    let mutation = builder.mutation.finish();
    for view in &context.table.options.views {
        view_keys::check(context.table, view, &mutation, now_s)?;
    }
    Ok(mutation)
}

/// Fails for a column of the primary key, which cannot be written as a cell.
pub fn check_is_cell(column: &Column) -> Result<(), Invalid> {
    match column.kind {
        ColumnKind::Static | ColumnKind::Regular => Ok(()),
        ColumnKind::PartitionKey | ColumnKind::Clustering(_) => {
            Err(Invalid::new("is part of the key, not a cell").column(&column.name))
        }
    }
}

/// The name of the unit, if `timestamp` is a time of about the last ten years in milliseconds or in seconds.
fn coarser_unit(timestamp: Timestamp, now: Stamp) -> Option<&'static str> {
    let recent_us = now.0 - now.0 / 5..=now.0.saturating_add(TIMESTAMP_AHEAD_MAX_US);
    if timestamp.0 >= *recent_us.start() {
        return None;
    }
    let units = [(1_000, "milliseconds"), (1_000_000, "seconds")];
    units.into_iter().find(|(factor, _)| recent_us.contains(&timestamp.0.saturating_mul(*factor))).map(|(_, name)| name)
}

struct Builder<'a> {
    context: &'a WriteContext<'a>,
    now_s: i64,
    clustering: Vec<(Type, Order)>,
    mutation: MutationBuilder,
    paths: ListPaths,
}

/// The timestamp and lifetime of the cells of one change.
#[derive(Clone, Copy)]
struct Validity {
    timestamp: Timestamp,
    /// TTL and expiry, in seconds.
    expiry: Option<(u32, i64)>,
    now_s: i64,
}

/// The cells that one change writes to the static or to the regular columns.
#[derive(Default)]
struct Columns {
    row: Row,
    /// Whether the change names any of these columns. The row may be empty anyway, after appending no elements.
    is_named: bool,
}

impl Builder<'_> {
    fn add(&mut self, change: Change) -> Result<(), Invalid> {
        let timestamp = self.timestamp(change.timestamp)?;
        let deletion = Deletion { timestamp, ldt_s: self.now_s };
        match change.op {
            ChangeOp::Insert(write) => {
                if let Some(counter) = self.context.table.columns.iter().find(|column| column.ty == Type::Counter) {
                    let reason = "is a counter: rows of counters are not inserted, the first increment creates them";
                    return Err(Invalid::new(reason).column(&counter.name));
                }
                let validity = self.validity(timestamp, change.ttl_s)?;
                self.write(write, validity, Some(validity.marker()))?;
            }
            ChangeOp::Update(write) => self.write(write, self.validity(timestamp, change.ttl_s)?, None)?,
            _ if change.ttl_s.is_some() => return Err(Invalid::new("a deletion has no time to live")),
            ChangeOp::DeleteRow(clustering) => {
                let key = clustering_key(&clustering, self.context.table, &self.clustering)?;
                self.mutation.add_row(key, Row { deletion: Some(deletion), ..Row::default() });
            }
            ChangeOp::DeleteRange(range) => {
                let slice = range.slice(&self.clustering)?;
                if slice.is_empty() {
                    return Err(Invalid::new("the range ends before it begins"));
                }
                self.mutation.delete_range(slice.start, slice.end, deletion);
            }
            ChangeOp::DeletePartition => self.mutation.delete_partition(deletion),
        }
        Ok(())
    }

    fn write(&mut self, write: RowWrite, validity: Validity, marker: Option<Liveness>) -> Result<(), Invalid> {
        let (statics, regular) = self.columns(write.cells, validity)?;
        self.mutation.add_static(statics.row);
        if statics.is_named && !regular.is_named && write.clustering.is_empty() && !self.clustering.is_empty() {
            return Ok(());
        }

        let key = clustering_key(&write.clustering, self.context.table, &self.clustering)?;
        if marker.is_none() && !regular.is_named {
            return if statics.is_named { Ok(()) } else { Err(Invalid::new("the update names no column")) };
        }
        self.mutation.add_row(key, Row { marker, ..regular.row });
        Ok(())
    }

    /// Sorts the cells into static and regular columns.
    fn columns(&mut self, cells: Vec<(ColumnId, CellOp)>, validity: Validity) -> Result<(Columns, Columns), Invalid> {
        let table = self.context.table;
        let mut statics = Columns::default();
        let mut regular = Columns::default();
        regular.row.cells.reserve(cells.len());

        for (id, op) in cells {
            let column = column(table, id)?;
            check_is_cell(column)?;
            let columns = if column.kind == ColumnKind::Static { &mut statics } else { &mut regular };
            columns.is_named = true;
            match op {
                CellOp::Set(Some(_)) if column.ty == Type::Counter => {
                    let reason = "is a counter: it can be incremented (Data.IncrementCounters) or deleted, not set";
                    return Err(Invalid::new(reason).column(&column.name));
                }
                CellOp::Set(value) if !column.ty.is_complex() => columns.row.cells.push((id, validity.cell(value))),
                op => {
                    let written = elements::write(&column.ty, op, validity, &mut self.paths);
                    let complex = written.map_err(|invalid| invalid.column(&column.name))?;
                    columns.row.complex.extend(complex.map(|complex| (id, complex)));
                }
            }
        }

        for Columns { row, .. } in [&mut statics, &mut regular] {
            row.cells.sort_by_key(|(id, _)| *id);
            row.complex.sort_by_key(|(id, _)| *id);
            if let Some(id) = duplicate(&row.cells).or_else(|| duplicate(&row.complex)) {
                return Err(Invalid::new("is written twice by one change").column(&column(table, id)?.name));
            }
        }
        Ok((statics, regular))
    }

    /// The timestamp of a change, checked against the clock and the table's lateness.
    fn timestamp(&self, own: Option<Timestamp>) -> Result<Timestamp, Invalid> {
        let timestamp = own.unwrap_or(self.context.timestamp());
        let stamp = self.context.stamp.0;
        let options = &self.context.table.options;

        if timestamp < Timestamp::MIN {
            return Err(Invalid::new(format!("timestamp {} µs is reserved", timestamp.0)));
        }
        if options.timestamps == Timestamps::Any && options.purge_by == PurgeBy::DeletionTime {
            return Ok(timestamp);
        }

        if timestamp.0 > stamp.saturating_add(TIMESTAMP_AHEAD_MAX_US) {
            return Err(Invalid::new(format!(
                "timestamp {} µs is more than three days ahead of the clock ({stamp} µs); is it in microseconds? \
                 {OTHER_TIMESTAMPS}",
                timestamp.0
            )));
        }
        if let Some(unit) = coarser_unit(timestamp, self.context.stamp) {
            return Err(Invalid::new(format!(
                "timestamp {} is in {unit}, but must be in microseconds. {OTHER_TIMESTAMPS}",
                timestamp.0
            )));
        }

        let lateness_s = options.lateness_s;
        let is_late = timestamp.0 < stamp.saturating_sub(i64::from(lateness_s) * 1_000_000);
        if is_late && options.timestamps == Timestamps::Bounded {
            return Err(Invalid::new(format!(
                "timestamp {} µs is more than the table's lateness of {lateness_s} s behind the clock ({stamp} µs); \
                 older writes need a table WITH timestamps = 'any'",
                timestamp.0
            )));
        }
        Ok(timestamp)
    }

    fn validity(&self, timestamp: Timestamp, own_ttl_s: Option<u32>) -> Result<Validity, Invalid> {
        let now_s = self.now_s;
        let ttl_s = own_ttl_s.unwrap_or(self.context.table.options.default_ttl_s);
        if ttl_s == 0 {
            return Ok(Validity { timestamp, expiry: None, now_s });
        }

        let expiry_s = now_s + i64::from(ttl_s);
        if ttl_s > TTL_MAX_S || expiry_s > EXPIRY_MAX_S {
            return Err(Invalid::new(format!(
                "a time to live of {ttl_s} s is too long; the limit is {TTL_MAX_S} s, and it must end by the year 2106"
            )));
        }
        Ok(Validity { timestamp, expiry: Some((ttl_s, expiry_s)), now_s })
    }
}

impl Validity {
    fn cell(self, value: Option<Bytes>) -> Cell {
        let kind = match (value, self.expiry) {
            (None, _) => CellKind::Tombstone { ldt_s: self.now_s },
            (Some(value), Some((ttl_s, expiry_s))) => CellKind::Expiring { value, ttl_s, expiry_s },
            (Some(value), None) => CellKind::Live(value),
        };
        Cell { timestamp: self.timestamp, kind }
    }

    fn marker(self) -> Liveness {
        let kind = match self.expiry {
            Some((ttl_s, expiry_s)) => LivenessKind::Expiring { ttl_s, expiry_s },
            None => LivenessKind::Live,
        };
        Liveness { timestamp: self.timestamp, kind }
    }
}

fn column(table: &Table, id: ColumnId) -> Result<&Column, Invalid> {
    table.column_by_id(id).ok_or_else(|| Invalid::new(format!("there is no column with id {}", id.0)))
}

fn clustering_key(values: &[Bytes], table: &Table, types: &[(Type, Order)]) -> Result<ClusteringKey, Invalid> {
    if values.len() != types.len() {
        return Err(Invalid::wrong_count("clustering key", values.len(), table.clustering().map(|(column, _)| column)));
    }
    Ok(ClusteringKey::encode(values, types)?)
}

/// A column that occurs twice in a sorted list.
fn duplicate<T>(columns: &[(ColumnId, T)]) -> Option<ColumnId> {
    columns.windows(2).find(|pair| pair[0].0 == pair[1].0).map(|pair| pair[0].0)
}
