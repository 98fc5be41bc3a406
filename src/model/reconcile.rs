//! Conflict resolution: a total order over stored fields, in which the greater version wins.
//!
//! Fields are compared from top to bottom:
//!
//! | # | cells and row markers | why |
//! |---|---|---|
//! | 1 | timestamp | last write wins |
//! | 2 | class: tombstone > expiring = expired > live | must not depend on when one looks |
//! | 3 | tombstone: local deletion time; expiring, expired: expiry | the longest-living evidence |
//! | 4 | expiring, expired: smaller ttl | it was written later |
//! | 5 | expired > expiring | both are dead whenever an expired one exists; makes the order total |
//! | 6 | value bytes, unsigned, a prefix is smaller | arbitrary but deterministic |
//!
//! Two counters are merged shard by shard ([`super::Counter::merge`]). Any other cell acts on a counter like a
//! deletion: it removes the shards that were born up to its timestamp, and wins if none is left.
//!
//! A deletion shadows everything in its scope that is not strictly newer. Scopes nest: partition, range, row, complex
//! column, cell.
//!
//! The maximum under a total order is commutative, associative and idempotent. The current time is never used, so the
//! result does not depend on when compaction ran (tests `b001_*`).

use std::cmp::Ordering;

use super::cell::{Cell, CellKind, Deletion, Liveness, LivenessKind};
use super::complex::Complex;
use super::counter::Counter;
use super::merge::Reconcile;
use super::row::Row;
use crate::Result;

/// Compares two cells of one column: the greater wins, unless one is a counter.
pub fn compare_cells(a: &Cell, b: &Cell) -> Ordering {
    let is_no_counter = |cell: &Cell| !matches!(cell.kind, CellKind::Counter(_));
    let by_time = a.timestamp.cmp(&b.timestamp).then_with(|| compare_kinds(&a.kind, &b.kind));
    is_no_counter(a).cmp(&is_no_counter(b)).then(by_time)
}

fn compare_kinds(a: &CellKind, b: &CellKind) -> Ordering {
    use CellKind::{Counter, Expired, Expiring, Live, Tombstone};
    match (a, b) {
        (Counter(a), Counter(b)) => a.cmp(b),
        (Counter(_), _) => Ordering::Less,
        (_, Counter(_)) => Ordering::Greater,
        (Tombstone { ldt_s: a }, Tombstone { ldt_s: b }) => a.cmp(b),
        (Tombstone { .. }, _) => Ordering::Greater,
        (_, Tombstone { .. }) => Ordering::Less,
        (Live(a), Live(b)) => a.cmp(b),
        (_, Live(_)) => Ordering::Greater,
        (Live(_), _) => Ordering::Less,
        (Expired { ttl_s: ta, expiry_s: ea }, Expired { ttl_s: tb, expiry_s: eb }) => ea.cmp(eb).then(tb.cmp(ta)),
        (Expired { ttl_s: ta, expiry_s: ea }, Expiring { ttl_s: tb, expiry_s: eb, .. }) => {
            ea.cmp(eb).then(tb.cmp(ta)).then(Ordering::Greater)
        }
        (Expiring { ttl_s: ta, expiry_s: ea, .. }, Expired { ttl_s: tb, expiry_s: eb }) => {
            ea.cmp(eb).then(tb.cmp(ta)).then(Ordering::Less)
        }
        (Expiring { value: va, ttl_s: ta, expiry_s: ea }, Expiring { value: vb, ttl_s: tb, expiry_s: eb }) => {
            ea.cmp(eb).then(tb.cmp(ta)).then_with(|| va.cmp(vb))
        }
    }
}

/// Compares two row markers: the greater wins. The order is that of cells without value bytes.
pub fn compare_markers(a: &Liveness, b: &Liveness) -> Ordering {
    a.timestamp.cmp(&b.timestamp).then_with(|| marker_rank(a).cmp(&marker_rank(b)))
}

/// The sort key of a marker: (class, expiry, smaller TTL first, expired over expiring). The larger wins.
fn marker_rank(marker: &Liveness) -> (u8, i64, std::cmp::Reverse<u32>, u8) {
    match marker.kind {
        LivenessKind::Live => (0, 0, std::cmp::Reverse(0), 0),
        LivenessKind::Expiring { ttl_s, expiry_s } => (1, expiry_s, std::cmp::Reverse(ttl_s), 0),
        LivenessKind::Expired { ttl_s, expiry_s } => (1, expiry_s, std::cmp::Reverse(ttl_s), 1),
    }
}

/// Returns the cell that wins, or the merge of a counter with the other cell.
pub fn merge_cells(a: Cell, b: Cell) -> Cell {
    match (a.kind, b.kind) {
        (CellKind::Counter(left), CellKind::Counter(right)) => {
            left.merge(right).into_cell(a.timestamp.max(b.timestamp))
        }
        (CellKind::Counter(counter), kind) => delete_shards(counter, Cell { kind, ..b }),
        (kind, CellKind::Counter(counter)) => delete_shards(counter, Cell { kind, ..a }),
        (left, right) => {
            let a = Cell { kind: left, ..a };
            let b = Cell { kind: right, ..b };
            if compare_cells(&a, &b) == Ordering::Less { b } else { a }
        }
    }
}

/// Merges a counter with a tombstone. No write puts a value into a counter column, but a peer may send one.
fn delete_shards(counter: Counter, other: Cell) -> Cell {
    let timestamp = other.timestamp;
    let ldt_s = if let CellKind::Tombstone { ldt_s } = other.kind { ldt_s } else { 0 };
    counter.after(Deletion { timestamp, ldt_s }).map_or(other, |left| left.into_cell(timestamp))
}

/// The deletion that wins: the later one, at equal timestamps the one with the larger local deletion time.
pub fn merge_deletions(a: Option<Deletion>, b: Option<Deletion>) -> Option<Deletion> {
    a.max(b)
}

pub(crate) fn merge_markers(a: Option<Liveness>, b: Option<Liveness>) -> Option<Liveness> {
    match (a, b) {
        (Some(a), Some(b)) => Some(if compare_markers(&a, &b) == Ordering::Less { b } else { a }),
        (a, b) => a.or(b),
    }
}

/// Merges two versions of one row, and removes the data that the winning row deletion covers.
pub fn merge_rows(a: Row, b: Row) -> Row {
    let marker = merge_markers(a.marker, b.marker);
    let deletion = merge_deletions(a.deletion, b.deletion);
    let cells = merge_lists(a.cells, b.cells, |a, b| Some(merge_cells(a, b)));
    let complex = merge_lists(a.complex, b.complex, merge_complex);
    let row = Row { marker, deletion: None, cells, complex };
    match deletion {
        Some(deletion) => Row { deletion: Some(deletion), ..without_covered(row, deletion) },
        None => row,
    }
}

/// Merges two versions of one complex column. Returns `None` only if both were empty.
fn merge_complex(a: Complex, b: Complex) -> Option<Complex> {
    let deletion = merge_deletions(a.deletion, b.deletion);
    let cells = merge_lists(a.cells, b.cells, |a, b| Some(merge_cells(a, b)));
    Complex { deletion: None, cells }.under_own(deletion)
}

/// Merges two lists that ascend by column ID or path.
fn merge_lists<K: Ord, V>(a: Vec<(K, V)>, b: Vec<(K, V)>, merge: impl Fn(V, V) -> Option<V>) -> Vec<(K, V)> {
    if a.is_empty() || b.is_empty() {
        return if a.is_empty() { b } else { a };
    }

    let mut merged = Vec::with_capacity(a.len().max(b.len()));
    let mut a = a.into_iter().peekable();
    let mut b = b.into_iter().peekable();
    loop {
        let order = match (a.peek(), b.peek()) {
            (Some((a, _)), Some((b, _))) => a.cmp(b),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return merged,
        };

        match order {
            Ordering::Less => merged.extend(a.next()),
            Ordering::Greater => merged.extend(b.next()),
            Ordering::Equal => {
                if let (Some((key, left)), Some((_, right))) = (a.next(), b.next()) {
                    merged.extend(merge(left, right).map(|value| (key, value)));
                }
            }
        }
    }
}

fn without_covered(mut row: Row, deletion: Deletion) -> Row {
    row.marker = row.marker.filter(|marker| !deletion.covers(marker.timestamp));
    row.cells.retain_mut(|(_, cell)| cell.shadow(deletion));
    if !row.complex.is_empty() {
        let left = row.complex.into_iter().filter_map(|(id, complex)| Some((id, complex.under(deletion)?)));
        row.complex = left.collect();
    }
    row
}

/// Applies the deletion of an enclosing range or partition to a row. Cells, marker and row deletion survive only if
/// strictly later. Returns `None` if nothing is left.
pub fn shadow_row(row: Row, deletion: Deletion) -> Option<Row> {
    let mut row = without_covered(row, deletion);
    row.deletion = row.deletion.filter(|own| !deletion.covers(own.timestamp));
    (!row.is_empty()).then_some(row)
}

/// The row as of `now_s`: every cell that has expired by then becomes [`CellKind::Expired`] and loses its value.
/// Merging before or after gives the same result.
pub fn expire_row(mut row: Row, now_s: i64) -> Row {
    if let Some(marker) = &mut row.marker
        && let LivenessKind::Expiring { ttl_s, expiry_s } = marker.kind
        && expiry_s <= now_s
    {
        marker.kind = LivenessKind::Expired { ttl_s, expiry_s };
    }

    for cell in row.all_cells_mut() {
        if let CellKind::Expiring { ttl_s, expiry_s, .. } = cell.kind
            && expiry_s <= now_s
        {
            cell.kind = CellKind::Expired { ttl_s, expiry_s };
        }
    }
    row
}

/// The parts of `whole` that `own` lacks, cell by cell and element by element: merging them into `own` gives `whole`.
/// `whole` must be the merge of `own` with other versions, with enclosing deletions applied. The result is empty if
/// nothing is lacking.
pub fn lacking(whole: &Row, own: &Row) -> Row {
    let cells = lacking_cells(&whole.cells, &own.cells);
    let complex = whole.complex.iter().filter_map(|(column, complex)| {
        let lacking = match own.complex(*column) {
            Some(own) => lacking_elements(complex, own),
            None => complex.clone(),
        };
        (!lacking.is_empty()).then_some((*column, lacking))
    });

    Row {
        marker: whole.marker.filter(|marker| Some(*marker) != own.marker),
        deletion: whole.deletion.filter(|deletion| Some(*deletion) != own.deletion),
        cells,
        complex: complex.collect(),
    }
}

fn lacking_elements(whole: &Complex, own: &Complex) -> Complex {
    let deletion = whole.deletion.filter(|deletion| Some(*deletion) != own.deletion);
    Complex { deletion, cells: lacking_cells(&whole.cells, &own.cells) }
}

/// The cells of `whole` that are missing or different in `own`. Both lists ascend by key.
fn lacking_cells<K: Ord + Clone>(whole: &[(K, Cell)], own: &[(K, Cell)]) -> Vec<(K, Cell)> {
    let mut own = own.iter().peekable();
    let lacks = |(key, cell): &&(K, Cell)| {
        while own.next_if(|(other, _)| other < key).is_some() {}
        own.next_if(|(other, _)| other == key).is_none_or(|(_, other)| other != cell)
    };
    whole.iter().filter(lacks).cloned().collect()
}

impl Reconcile for Row {
    fn merge(self, other: Self) -> Result<Self> {
        Ok(merge_rows(self, other))
    }

    fn under(self, deletion: Deletion) -> Result<Option<Self>> {
        Ok(shadow_row(self, deletion))
    }
}

#[cfg(test)]
pub(super) mod tests;
