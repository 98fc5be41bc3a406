//! What clients have sent and received, in terms of cells.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::time::Span;
use crate::tables::{Column, LOCK_PARTITIONS};

/// A row, or the static columns of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub partition: i64,
    pub row: i64,
}

impl Key {
    /// The value of [`Key::row`] that stands for the static columns.
    pub const STATIC_ROW: i64 = -1;
}

/// What has a timestamp of its own: a column, with the map key, set or list element, or field number if it has any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cell(pub Column, pub i64);

impl Cell {
    pub fn of(column: Column) -> Cell {
        Cell(column, 0)
    }
}

/// The cells that a read has returned for one key. It has [`Column::Marker`] only if it has no other.
pub type Row = BTreeMap<Cell, i64>;

/// An action on each of some rows of a partition.
#[derive(Debug, Clone)]
pub struct Change {
    pub partition: i64,
    pub rows: RangeInclusive<i64>,
    pub action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Put(Cell, i64),
    /// Adds a positive amount to the counter.
    Add(i64),
    DeleteCell(Cell),
    DeleteColumn(Column),
    DeleteRow,
}

impl Action {
    pub fn on(self, key: Key) -> Change {
        Change { partition: key.partition, rows: key.row..=key.row, action: self }
    }

    pub(super) fn covers(self, cell: Cell) -> bool {
        match self {
            Action::Put(own, _) | Action::DeleteCell(own) => own == cell,
            Action::DeleteColumn(column) => column == cell.0,
            Action::DeleteRow => true,
            Action::Add(_) => false,
        }
    }

    /// The cell that gets a value.
    pub(super) fn written_cell(self) -> Option<Cell> {
        if let Action::Put(cell, _) = self { Some(cell) } else { None }
    }
}

/// The replicas that a consistency level is sure to involve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replicas {
    /// Possibly less than any quorum.
    Few,
    /// A quorum of the region with this number.
    LocalQuorum(usize),
    Quorum,
    EachQuorum,
    All,
}

impl Replicas {
    /// Whether both are quorums that have a replica in common.
    pub(super) fn meets(self, other: Replicas) -> bool {
        match (self, other) {
            (Replicas::Few, _) | (_, Replicas::Few) => false,
            (Replicas::All | Replicas::EachQuorum, _) | (_, Replicas::All | Replicas::EachQuorum) => true,
            _ => self == other,
        }
    }
}

/// The IF clause of a write to one row. All writes to such rows set [`Column::A`] or delete them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    NotExists,
    /// [`Column::A`] has this value.
    Equals(i64),
}

/// A statement, or the part of a batch for one table. It changes no cell twice, except that it may delete a collection
/// and fill it again.
#[derive(Debug, Clone)]
pub struct Write {
    pub table: String,
    /// The statement, its level and its coordinator, for reports.
    pub description: String,
    pub changes: Vec<Change>,
    pub condition: Option<Condition>,
    /// The writes that have the same number here are eventually applied to all of their rows or to none.
    pub atomic_unit: Option<i64>,
    pub replicas: Replicas,
    /// `None` if a node chooses it.
    pub timestamp: Option<i64>,
    pub ttl_s: Option<i64>,
}

impl Write {
    /// For a conditional write, this is its only key.
    pub fn first_key(&self) -> Key {
        Key { partition: self.changes[0].partition, row: *self.changes[0].rows.start() }
    }

    /// Whether it is a plain write to rows that get conditional ones too. A node may raise its timestamp.
    pub fn is_plain_on_lock(&self) -> bool {
        self.condition.is_none() && self.changes.iter().any(|change| LOCK_PARTITIONS.contains(&change.partition))
    }

    /// The value that a conditional write leaves in [`Column::A`].
    pub fn claim(&self) -> Option<i64> {
        self.changes.iter().find_map(|change| match change.action {
            Action::Put(Cell(Column::A, _), value) => Some(value),
            _ => None,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// With the timestamp that the node chose, if the answer has it.
    Acknowledged(Option<i64>),
    /// The condition did not hold, because [`Column::A`] had this value.
    Rejected(Option<i64>),
    NotApplied,
    Unknown,
}

/// The rows that a read has asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selection {
    Row(Key),
    /// At a serial level.
    SerialRow(Key),
    Partition(i64),
    /// The partitions from 0 up to this one, by IN.
    UpTo(i64),
    Table,
    /// Those with this value in [`Column::Group`], found by a filter, an index or a view.
    Group(i64),
    /// The `count` rows whose [`Column::Vector`] is nearest to a value.
    Nearest {
        to: i64,
        count: usize,
    },
}

/// A read that has succeeded, with all of its pages.
#[derive(Debug, Clone)]
pub struct Read {
    pub table: String,
    /// The statement, its level and its coordinator, for reports.
    pub description: String,
    pub selection: Selection,
    /// `None` for all columns.
    pub columns: Option<&'static [Column]>,
    /// Set if the result of `SELECT *` does not even list [`Column::Extra`] as null. Its coordinator must know all
    /// schema changes that had ended at this time.
    pub lacks_extra_since_us: Option<i64>,
    pub replicas: Replicas,
    pub span: Span,
    pub rows: BTreeMap<Key, Row>,
}
