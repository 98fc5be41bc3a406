//! The encoding of rows, on the wire and on disk.
//!
//! ```text
//! row       flags u8 | base i64 | [marker] | [deletion] | count varint | cell ... | [complex columns]
//! flags     01 marker   02 row deletion   04 complex columns   08..80 reserved, zero
//! base      the largest timestamp in the row; every other timestamp is stored as  base - timestamp  (varint)
//! marker    kind u8 (0 live, 1 expiring, 2 expired) | back varint | [ttl varint | expiry varint]
//! deletion  back varint | ldt varint
//! cell      column id (first: itself, then the difference) varint | kind u8 | [back varint] | body
//! kind      low 3 bits  0 live  1 expiring  2 expired  3 tombstone  4 counter  5 dated counter
//!           08: timestamp = base, no back
//! body      live: bytes · expiring: ttl varint, expiry varint, bytes · expired: ttl varint, expiry varint · tombstone: ldt varint
//!           · counter: count varint | shard ...
//!           · dated counter: age of its deletion | [ldt varint] | count varint | shard ...
//! shard     node varint | incarnation varint | [age of its birth, if dated] | clock varint | value zigzag varint
//! age       varint: 0 for none, else 1 + the distance back from the cell's timestamp
//! bytes     length varint | that many bytes
//!
//! complex columns   count varint | complex ...
//! complex   column id (as of cells) varint | flags u8 (01 deletion) | [deletion] | count varint | element ...
//! element   path bytes | kind u8 | [back varint] | body
//! ```
//!
//! An empty row (no marker, deletion, cell or complex column) has no encoding, nor does a complex column with neither a
//! deletion nor elements. Elements cannot be counters. Column IDs, paths and shards are in strictly ascending
//! order. Times in seconds (expiry, ldt: local deletion time) are 0..=2^32-1, and a TTL is 1..=630,720,000. A timestamp
//! difference may need all 64 bits. Kinds 6 and 7 are reserved.

pub mod inserted;
mod merge;
pub mod select;
mod shards;
pub mod values;
pub mod view;

use bytes::Bytes;

use self::view::{CellView, KindView, Part, RowView, Shards};
use super::varint::{put_bytes, put_prefixed_about, put_varint};
use crate::reconcile::{merge_rows, shadow_row};
use crate::{
    Cell, CellKind, ColumnId, Complex, Deletion, LiveColumns, Liveness, LivenessKind, Reconcile, Result, Row, Timestamp,
};

const HAS_MARKER: u8 = 0x01;
const HAS_DELETION: u8 = 0x02;
const HAS_COMPLEX: u8 = 0x04;

/// Flag of a complex column.
const COMPLEX_HAS_DELETION: u8 = 0x01;

const LIVE: u8 = 0;
const EXPIRING: u8 = 1;
const EXPIRED: u8 = 2;
const TOMBSTONE: u8 = 3;
const COUNTER: u8 = 4;
/// A counter in which a shard has a birth. Needs cluster level 7.
const DATED_COUNTER: u8 = 5;
/// A flag in the kind of a cell: its timestamp equals the base.
const BASE: u8 = 0x08;

/// The bytes that encoders reserve for a row without its cells, and for a cell without its value. They suffice unless
/// numbers are unusually long.
const ROW_USUAL_BYTES: usize = 32;
const CELL_USUAL_BYTES: usize = 12;

/// The fewest bytes of a row: flags, base, a deletion, count.
pub(super) const ROW_LEAST_BYTES: usize = 12;

/// A row in its stored form. Equal rows have equal bytes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct EncodedRow(Bytes);

impl EncodedRow {
    /// Encodes a row that is not empty.
    pub fn encode(row: &Row) -> EncodedRow {
        let mut out = Vec::with_capacity(usual_bytes(row));
        put_row(&mut out, row);
        EncodedRow(Bytes::from(out))
    }

    /// Takes bytes that were encoded elsewhere, after checking every byte of them.
    pub fn checked(bytes: Bytes) -> Result<EncodedRow> {
        RowView::check(&bytes)?;
        Ok(EncodedRow(bytes))
    }

    /// Wraps bytes that this process encoded, or whose checksum was verified. A fault in them is detected when they are
    /// decoded.
    pub fn trusted(bytes: Bytes) -> EncodedRow {
        EncodedRow(bytes)
    }

    /// Decodes the row.
    pub fn decode(&self) -> Result<Row> {
        let RowView { marker, deletion, parts, .. } = self.view()?;
        let mut row = Row { marker, deletion, cells: Vec::with_capacity(parts.cells_left()), complex: Vec::new() };
        for part in parts {
            match part? {
                Part::Cell(cell) => row.cells.push((cell.column, cell.to_cell(&self.0)?)),
                Part::Complex { column, deletion, elements } => {
                    row.complex.push((column, Complex { deletion, cells: Vec::with_capacity(elements) }));
                }
                Part::Element(path, cell) => {
                    if let Some((_, complex)) = row.complex.last_mut() {
                        complex.cells.push((self.0.slice_ref(path), cell.to_cell(&self.0)?));
                    }
                }
            }
        }
        Ok(row)
    }

    /// A view that reads the row in place, without decoding it.
    pub fn view(&self) -> Result<RowView<'_>> {
        RowView::new(&self.0)
    }

    /// As [`Row::is_visible_at`].
    pub fn is_visible_at(&self, now_s: i64) -> Result<bool> {
        is_visible_at(&self.0, now_s)
    }

    /// The row without the cells of dropped columns; `None` if nothing is left.
    ///
    /// A replica returns and compacts rows in this form. Cells of a dropped column then neither make a row visible nor
    /// make replicas differ, even if some replicas still have them on disk.
    pub fn without_dropped(self, live: &LiveColumns) -> Result<Option<EncodedRow>> {
        Ok(without_dropped(&self.0, live)?.rest_of(self))
    }

    /// The largest timestamp in the row, its deletion's included.
    pub fn newest_timestamp(&self) -> Result<Timestamp> {
        Ok(self.view()?.newest)
    }

    /// The stored form.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }
}

/// As [`Row::is_visible_at`], of an encoded row.
#[inline]
pub fn is_visible_at(row: &[u8], now_s: i64) -> Result<bool> {
    // Most rows have a marker that never expires. It directly follows the base.
    if let [flags, _, _, _, _, _, _, _, _, LIVE, ..] = row
        && flags & HAS_MARKER != 0
    {
        return Ok(true);
    }

    let view = RowView::new(row)?;
    if view.marker.is_some_and(|marker| marker.is_live_at(now_s)) {
        return Ok(true);
    }
    for part in view.parts {
        if part?.cell().is_some_and(|cell| cell.is_live_at(now_s)) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Reconcile for EncodedRow {
    fn merge(self, other: Self) -> Result<Self> {
        Ok(match merged(&self.0, &other.0)? {
            Merged::Held => self,
            Merged::Other => other,
            Merged::Both(both) => both,
        })
    }

    fn under(self, deletion: Deletion) -> Result<Option<Self>> {
        Ok(touched(&self.0, deletion)?.rest_of(self))
    }
}

/// The result of merging two versions of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Merged {
    /// The result equals the first version.
    Held,
    /// The result equals the second version.
    Other,
    /// The result was built from both versions.
    Both(EncodedRow),
}

/// Merges two encoded rows. They are decoded only for counters, and for different cells with the same timestamp.
pub fn merged(held: &[u8], other: &[u8]) -> Result<Merged> {
    if held == other {
        return Ok(Merged::Held);
    }

    let base = |row: &[u8]| row.get(1..)?.first_chunk().map(|base| i64::from_le_bytes(*base));
    let (newer, older, winner) = match base(held) >= base(other) {
        true => (held, other, Merged::Held),
        false => (other, held, Merged::Other),
    };
    if RowView::new(newer)?.prevails_over(RowView::new(older)?)? {
        return Ok(winner);
    }
    combined(held, other)
}

/// Merges two versions of a row, neither of which prevails as a whole.
fn combined(held: &[u8], other: &[u8]) -> Result<Merged> {
    let both = merge::by_timestamps(RowView::new(held)?, RowView::new(other)?, held.len() + other.len())?;
    Ok(Merged::Both(match both {
        Some(both) => both,
        None => EncodedRow::encode(&merge_rows(unpacked(held)?, unpacked(other)?)),
    }))
}

/// The effect on a row of an enclosing deletion, or of dropped columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Touch {
    /// The row is unchanged.
    Not,
    /// This part of the row is left.
    Partly(EncodedRow),
    /// Nothing is left.
    Wholly,
}

impl Touch {
    fn rest_of(self, row: EncodedRow) -> Option<EncodedRow> {
        match self {
            Touch::Not => Some(row),
            Touch::Partly(left) => Some(left),
            Touch::Wholly => None,
        }
    }
}

/// As [`EncodedRow::without_dropped`], for the bytes of a row.
pub fn without_dropped(row: &[u8], live: &LiveColumns) -> Result<Touch> {
    for part in RowView::new(row)?.parts {
        if let Part::Cell(CellView { column, .. }) | Part::Complex { column, .. } = part?
            && !live.contains(column)
        {
            let mut left = unpacked(row)?;
            left.retain_columns(live);
            return Ok(if left.is_empty() { Touch::Wholly } else { Touch::Partly(EncodedRow::encode(&left)) });
        }
    }
    Ok(Touch::Not)
}

/// Applies an enclosing deletion to an encoded row.
pub fn touched(row: &[u8], deletion: Deletion) -> Result<Touch> {
    let view = RowView::new(row)?;
    if deletion.covers(view.newest) {
        return Ok(Touch::Wholly);
    }
    if !view.is_touched_by(deletion)? {
        return Ok(Touch::Not);
    }
    Ok(shadow_row(unpacked(row)?, deletion).map_or(Touch::Wholly, |row| Touch::Partly(EncodedRow::encode(&row))))
}

fn unpacked(row: &[u8]) -> Result<Row> {
    EncodedRow(Bytes::copy_from_slice(row)).decode()
}

/// The highest column ID in an encoded row. Validates every byte, like [`RowView::check`].
pub(super) fn last_column(row: &[u8]) -> Result<Option<ColumnId>> {
    let mut last = None;
    for part in RowView::new(row)?.parts {
        match part? {
            Part::Cell(CellView { column, .. }) | Part::Complex { column, .. } => last = last.max(Some(column)),
            Part::Element(..) => {}
        }
    }
    Ok(last)
}

/// Whether an encoded row has neither a marker nor a deletion, as a static row must.
pub fn may_be_static(row: &[u8]) -> bool {
    row.first().is_some_and(|flags| flags & (HAS_MARKER | HAS_DELETION) == 0)
}

/// Estimates the length of a row's encoding. For usual rows the estimate is an upper bound.
pub(super) fn usual_bytes(row: &Row) -> usize {
    let elements = row.complex.iter().map(|(_, complex)| {
        let elements = complex.cells.iter().map(|(path, cell)| path.len() + usual_cell_bytes(cell));
        ROW_USUAL_BYTES + elements.sum::<usize>()
    });
    let cells = row.cells.iter().map(|(_, cell)| usual_cell_bytes(cell));
    ROW_USUAL_BYTES + cells.sum::<usize>() + elements.sum::<usize>()
}

fn usual_cell_bytes(cell: &Cell) -> usize {
    match &cell.kind {
        CellKind::Live(value) | CellKind::Expiring { value, .. } => CELL_USUAL_BYTES + value.len(),
        CellKind::Expired { .. } | CellKind::Tombstone { .. } => CELL_USUAL_BYTES,
        CellKind::Counter(counter) => CELL_USUAL_BYTES + counter.shards().len() * shards::SHARD_USUAL_BYTES,
    }
}

/// Appends the length and the encoding of a row that is not empty.
pub(super) fn put_prefixed_row(out: &mut Vec<u8>, row: &Row) {
    put_prefixed_about(out, usual_bytes(row) - ROW_USUAL_BYTES, |out| put_row(out, row));
}

/// Appends the encoding of a row that is not empty.
pub(super) fn put_row(out: &mut Vec<u8>, row: &Row) {
    let start = out.len();
    let base = row.newest_timestamp().expect("empty rows are dropped by whoever makes mutations and fragments");
    put_head(out, base, row.marker, row.deletion, !row.complex.is_empty());

    put_varint(out, row.cells.len() as u64);
    let mut before = 0;
    for (ColumnId(column), cell) in &row.cells {
        put_varint(out, u64::from(column - before));
        before = *column;
        put_cell(out, base, cell);
    }

    if !row.complex.is_empty() {
        put_complex_columns(out, base, &row.complex);
    }
    debug_assert_eq!(RowView::check(&out[start..]).err().map(|error| error.to_string()), None, "{row:?}");
}

/// Appends the encoding of a row that has one value without a TTL, and no marker.
pub fn put_single_value(out: &mut Vec<u8>, column: ColumnId, timestamp: Timestamp, value: &[u8]) {
    put_head(out, timestamp, None, None, false);
    put_varint(out, 1);
    put_varint(out, u64::from(column.0));
    out.push(LIVE | BASE);
    put_bytes(out, value);
}

/// Appends everything before the number of cells.
fn put_head(
    out: &mut Vec<u8>,
    base: Timestamp,
    marker: Option<Liveness>,
    deletion: Option<Deletion>,
    has_complex: bool,
) {
    let flag = |set: bool, flag: u8| if set { flag } else { 0 };
    out.push(
        flag(marker.is_some(), HAS_MARKER) | flag(deletion.is_some(), HAS_DELETION) | flag(has_complex, HAS_COMPLEX),
    );
    out.extend_from_slice(&base.0.to_le_bytes());

    if let Some(marker) = &marker {
        put_marker(out, base, marker);
    }
    if let Some(deletion) = &deletion {
        put_deletion(out, base, deletion);
    }
}

fn put_complex_columns(out: &mut Vec<u8>, base: Timestamp, columns: &[(ColumnId, Complex)]) {
    put_varint(out, columns.len() as u64);
    let mut before = 0;
    for (ColumnId(column), complex) in columns {
        put_varint(out, u64::from(column - before));
        before = *column;
        put_complex_head(out, base, complex.deletion, complex.cells.len());
        for (path, cell) in &complex.cells {
            put_bytes(out, path);
            put_cell(out, base, cell);
        }
    }
}

/// Appends everything between the ID of a complex column and its elements.
fn put_complex_head(out: &mut Vec<u8>, base: Timestamp, deletion: Option<Deletion>, elements: usize) {
    match &deletion {
        Some(deletion) => {
            out.push(COMPLEX_HAS_DELETION);
            put_deletion(out, base, deletion);
        }
        None => out.push(0),
    }
    put_varint(out, elements as u64);
}

/// Appends the distance from `timestamp` to `base`. As an unsigned 64-bit number it is exact, even if it exceeds an
/// i64.
fn put_back(out: &mut Vec<u8>, base: Timestamp, timestamp: Timestamp) {
    put_varint(out, base.0.wrapping_sub(timestamp.0) as u64);
}

fn put_deletion(out: &mut Vec<u8>, base: Timestamp, deletion: &Deletion) {
    put_back(out, base, deletion.timestamp);
    put_varint(out, deletion.ldt_s as u64);
}

fn put_marker(out: &mut Vec<u8>, base: Timestamp, marker: &Liveness) {
    let (code, expiry) = match marker.kind {
        LivenessKind::Live => (LIVE, None),
        LivenessKind::Expiring { ttl_s, expiry_s } => (EXPIRING, Some((ttl_s, expiry_s))),
        LivenessKind::Expired { ttl_s, expiry_s } => (EXPIRED, Some((ttl_s, expiry_s))),
    };

    out.push(code);
    put_back(out, base, marker.timestamp);
    if let Some((ttl_s, expiry_s)) = expiry {
        put_expiry(out, ttl_s, expiry_s);
    }
}

fn put_cell(out: &mut Vec<u8>, base: Timestamp, cell: &Cell) {
    let kind = match cell.kind {
        CellKind::Live(ref value) => KindView::Live(value),
        CellKind::Expiring { ref value, ttl_s, expiry_s } => KindView::Expiring { value, ttl_s, expiry_s },
        CellKind::Expired { ttl_s, expiry_s } => KindView::Expired { ttl_s, expiry_s },
        CellKind::Tombstone { ldt_s } => KindView::Tombstone { ldt_s },
        CellKind::Counter(ref counter) => KindView::Counter(Shards { bytes: &[], is_dated: shards::is_dated(counter) }),
    };
    put_cell_view(out, base, cell.timestamp, kind);
    if let CellKind::Counter(counter) = &cell.kind {
        shards::put(out, counter, cell.timestamp);
    }
}

#[inline]
fn put_cell_view(out: &mut Vec<u8>, base: Timestamp, timestamp: Timestamp, kind: KindView<'_>) {
    let code = match kind {
        KindView::Live(_) => LIVE,
        KindView::Expiring { .. } => EXPIRING,
        KindView::Expired { .. } => EXPIRED,
        KindView::Tombstone { .. } => TOMBSTONE,
        KindView::Counter(Shards { is_dated: false, .. }) => COUNTER,
        KindView::Counter(Shards { is_dated: true, .. }) => DATED_COUNTER,
    };
    if timestamp == base {
        out.push(code | BASE);
    } else {
        out.push(code);
        put_back(out, base, timestamp);
    }

    match kind {
        KindView::Live(value) => put_bytes(out, value),
        KindView::Expiring { value, ttl_s, expiry_s } => {
            put_expiry(out, ttl_s, expiry_s);
            put_bytes(out, value);
        }
        KindView::Expired { ttl_s, expiry_s } => put_expiry(out, ttl_s, expiry_s),
        KindView::Tombstone { ldt_s } => put_varint(out, ldt_s as u64),
        KindView::Counter(shards) => out.extend_from_slice(shards.bytes),
    }
}

fn put_expiry(out: &mut Vec<u8>, ttl_s: u32, expiry_s: i64) {
    put_varint(out, u64::from(ttl_s));
    put_varint(out, expiry_s as u64);
}
