//! Decides what a revert writes to one row, cell by cell.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_model::reconcile::{merge_rows, shadow_row};
use trefoil_model::{Cell, CellKind, ColumnId, Complex, Deletion, Liveness, LivenessKind, Row, Timestamp};

/// A row marker is removed by one that expired this long ago, in seconds. Consumers of changes may have slow clocks.
const MARKER_EXPIRED_S: i64 = 3_600;

/// A column, and the path of an element in it.
type Place<'a> = (ColumnId, Option<&'a Bytes>);

/// A row as some of its mutations leave it.
#[derive(Default, Clone)]
pub(super) struct Version {
    pub(super) row: Row,
    /// The deletion of its range or partition.
    pub(super) cover: Option<Deletion>,
}

/// The value that a reader sees in a cell, and the timestamp of the value or deletion that decides it.
#[derive(PartialEq)]
struct Decided<T> {
    timestamp: Option<Timestamp>,
    value: Option<T>,
}

impl Version {
    pub(super) fn with(&self, other: &Version) -> Version {
        let row = merge_rows(self.row.clone(), other.row.clone());
        let cover = self.cover.max(other.cover);
        match cover {
            Some(deletion) => Version { row: shadow_row(row, deletion).unwrap_or_default(), cover },
            None => Version { row, cover },
        }
    }

    fn deleted_at(&self) -> Option<Timestamp> {
        self.cover.max(self.row.deletion).map(|deletion| deletion.timestamp)
    }

    fn marker(&self, now_s: i64) -> Decided<LivenessKind> {
        let marker = self.row.marker;
        let value = marker.filter(|marker| marker.is_live_at(now_s)).map(|marker| marker.kind);
        Decided { timestamp: self.deleted_at().max(marker.map(|marker| marker.timestamp)), value }
    }

    fn cell(&self, (column, path): Place<'_>, now_s: i64) -> Decided<&CellKind> {
        let complex = self.row.complex(column);
        let cell = match path {
            None => self.row.cell(column),
            Some(path) => complex.and_then(|complex| {
                complex.cells.binary_search_by(|(other, _)| other.cmp(path)).ok().map(|index| &complex.cells[index].1)
            }),
        };

        let cleared_at = complex.and_then(|complex| complex.deletion).map(|deletion| deletion.timestamp);
        let timestamp = self.deleted_at().max(cleared_at).max(cell.map(|cell| cell.timestamp));
        Decided { timestamp, value: cell.filter(|cell| cell.is_live_at(now_s)).map(|cell| &cell.kind) }
    }
}

/// The versions of one row that a revert compares.
pub(super) struct Versions {
    /// The row without the mutations that are removed.
    pub(super) wanted: Version,
    /// The removed mutations alone.
    pub(super) removed: Version,
    /// The selected mutations alone. Only the cells that they touch are written.
    pub(super) selected: Version,
    /// The row with all mutations.
    pub(super) actual: Version,
    /// The row with the mutations that a quorum is known to have. The live row lies between this and `actual`.
    pub(super) certain: Version,
}

impl Versions {
    /// The row whose write makes every quorum show `wanted`. It is empty if they all do.
    pub(super) fn compensation(&self, now_s: i64) -> Row {
        let mut row = Row::default();
        if let Some((timestamp, kind)) = self.decide(|version| version.marker(now_s)) {
            // A row deletion would hide older cells too.
            let expired = LivenessKind::Expired { ttl_s: 1, expiry_s: (now_s - MARKER_EXPIRED_S).max(1) };
            row.marker = Some(Liveness { timestamp, kind: kind.unwrap_or(expired) });
        }

        let cells = [&self.wanted, &self.actual, &self.certain].into_iter().flat_map(|version| version.row.all_cells());
        let places: BTreeSet<Place<'_>> = cells.map(|(place, _)| (place.column, place.path)).collect();
        for (column, path) in places {
            let Some((timestamp, kind)) = self.decide(|version| version.cell((column, path), now_s)) else { continue };
            let cell = Cell { timestamp, kind: kind.cloned().unwrap_or(CellKind::Tombstone { ldt_s: now_s }) };
            match (path.cloned(), row.complex.last_mut()) {
                (None, _) => row.cells.push((column, cell)),
                (Some(path), Some((last, complex))) if *last == column => complex.cells.push((path, cell)),
                (Some(path), _) => row.complex.push((column, Complex { deletion: None, cells: vec![(path, cell)] })),
            }
        }
        row
    }

    /// The timestamp and the value to write to one cell, if any.
    fn decide<'a, T: PartialEq>(&'a self, of: impl Fn(&'a Version) -> Decided<T>) -> Option<(Timestamp, Option<T>)> {
        let removed_at = of(&self.selected).timestamp.and(of(&self.removed).timestamp)?;
        let wanted = of(&self.wanted);
        let actual = of(&self.actual);
        let certain = of(&self.certain);
        let is_settled = certain == actual || (certain.value.is_none() && actual.value.is_none());
        if is_settled && actual.value == wanted.value {
            return None;
        }

        // A later write that no quorum has is repeated as it is, or the removed value could stay visible.
        let later = wanted.timestamp.filter(|timestamp| *timestamp > removed_at);
        Some((later.unwrap_or(Timestamp(removed_at.0.saturating_add(1))), wanted.value))
    }
}
