//! An incremental parser for encoded rows. Decoding, validating and inspecting all use it, so the format is parsed in
//! one place.
//!
//! **Invariant:** if a [`RowView`] is read to the end without an error, its bytes are exactly the encoder's output for
//! that row.
//!
//! Its steps are always inlined: a `Result` is large, and returning one costs more than parsing a field.

use bytes::Bytes;

use super::super::varint::Cursor;
use super::{
    BASE, COMPLEX_HAS_DELETION, COUNTER, DATED_COUNTER, EXPIRED, EXPIRING, HAS_COMPLEX, HAS_DELETION, HAS_MARKER, LIVE,
    TOMBSTONE, inserted,
};
use crate::time::{EXPIRY_MAX_S, TTL_MAX_S};
use crate::{Cell, CellKind, ColumnId, Deletion, Liveness, LivenessKind, Result, Timestamp};

pub use super::shards::Shards;

/// The fewest bytes of a cell or an element: column id or length of the path, kind, one byte of body.
const CELL_LEAST_BYTES: usize = 3;
/// The fewest bytes of a complex column: column id, flags, a deletion, count.
const COMPLEX_LEAST_BYTES: usize = 5;

/// The parsed head of an encoded row, and an iterator over the rest.
#[derive(Debug, Clone)]
pub struct RowView<'a> {
    /// The largest timestamp in the row.
    pub newest: Timestamp,
    /// The row marker.
    pub marker: Option<Liveness>,
    /// The row deletion.
    pub deletion: Option<Deletion>,
    /// The cells and complex columns, not yet read.
    pub parts: Parts<'a>,
}

/// The cells of a row, ascending by column, and then its complex columns, each followed by its elements. After an error
/// it yields nothing more.
#[derive(Debug, Clone)]
pub struct Parts<'a> {
    cursor: Cursor<'a>,
    times: Times,
    /// The column of the last cell, or of the complex column that is being read.
    column: Option<u32>,
    /// The path of its last element.
    path: Option<&'a [u8]>,
    stage: Stage,
    /// The number of cells or elements that remain in this stage.
    left: usize,
}

/// The section of the row that is being read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The cells. `complex_follow` says whether complex columns follow them.
    Cells { complex_follow: bool },
    /// The elements of a complex column, which `columns_left` further complex columns follow.
    Elements { columns_left: usize },
    /// The row has ended, or an error has occurred.
    Done,
}

/// One part of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part<'a> {
    /// A cell.
    Cell(CellView<'a>),
    /// A complex column begins.
    Complex {
        /// The column's ID.
        column: ColumnId,
        /// As in [`crate::Complex`].
        deletion: Option<Deletion>,
        /// How many elements follow.
        elements: usize,
    },
    /// An element of the complex column that began last, with its path.
    Element(&'a [u8], CellView<'a>),
}

impl<'a> Part<'a> {
    /// The cell or element, if it is one.
    pub fn cell(&self) -> Option<&CellView<'a>> {
        match self {
            Part::Cell(cell) | Part::Element(_, cell) => Some(cell),
            Part::Complex { .. } => None,
        }
    }
}

/// One cell, its value still in the row's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CellView<'a> {
    /// The cell's column.
    pub column: ColumnId,
    /// The timestamp, which decides between versions.
    pub timestamp: Timestamp,
    /// The contents, as in [`CellKind`].
    pub kind: KindView<'a>,
}

/// A borrowed [`CellKind`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of CellKind")]
pub enum KindView<'a> {
    /// See [`CellKind::Live`].
    Live(&'a [u8]),
    /// See [`CellKind::Expiring`].
    Expiring { value: &'a [u8], ttl_s: u32, expiry_s: i64 },
    /// See [`CellKind::Expired`].
    Expired { ttl_s: u32, expiry_s: i64 },
    /// See [`CellKind::Tombstone`].
    Tombstone { ldt_s: i64 },
    /// See [`CellKind::Counter`]: its encoded shards.
    Counter(Shards<'a>),
}

/// Turns differences from the base into timestamps, and checks that the encoder could have written them.
#[derive(Debug, Clone)]
struct Times {
    base: Timestamp,
    /// The timestamp of the row's deletion. Everything else in the row must be later.
    floor: Option<Timestamp>,
    /// The timestamp of the current complex column's deletion, which is later than the row's.
    column_floor: Option<Timestamp>,
    /// Whether any part has had the base as its timestamp. If none does, the base is not the largest timestamp.
    base_borne: bool,
}

impl Times {
    #[inline(always)]
    fn read(cursor: &mut Cursor<'_>) -> Result<Times> {
        let base = Timestamp(cursor.i64()?);
        if base < Timestamp::MIN {
            return Err(cursor.corrupt("timestamp underflow").into());
        }
        Ok(Times { base, floor: None, column_floor: None, base_borne: false })
    }

    /// The base itself.
    #[inline(always)]
    fn newest(&mut self, cursor: &Cursor<'_>) -> Result<Timestamp> {
        self.base_borne = true;
        self.above_floor(cursor, self.base)
    }

    /// Reads a timestamp that is stored as its distance from the base.
    #[inline(always)]
    fn back(&mut self, cursor: &mut Cursor<'_>) -> Result<Timestamp> {
        let back = cursor.varint()?;
        // The base is not below the smallest timestamp, so the difference is exact although it may exceed an i64.
        let most = self.base.0.wrapping_sub(Timestamp::MIN.0) as u64;
        if back > most {
            return Err(cursor.corrupt("timestamp underflow").into());
        }
        self.base_borne |= back == 0;
        self.above_floor(cursor, Timestamp(self.base.0.wrapping_sub(back as i64)))
    }

    #[inline(always)]
    fn above_floor(&self, cursor: &Cursor<'_>, timestamp: Timestamp) -> Result<Timestamp> {
        match self.floor {
            Some(floor) if timestamp <= floor => {
                Err(cursor.corrupt("the row contains data shadowed by its own deletion").into())
            }
            _ if self.column_floor.is_some_and(|floor| timestamp <= floor) => {
                Err(cursor.corrupt("a column contains data shadowed by its own deletion").into())
            }
            _ => Ok(timestamp),
        }
    }
}

impl<'a> RowView<'a> {
    /// Parses the fields before the cells.
    #[inline(always)]
    pub fn new(bytes: &'a [u8]) -> Result<RowView<'a>> {
        let mut cursor = Cursor::new("row", bytes);
        let flags = cursor.u8()?;
        if flags & !(HAS_MARKER | HAS_DELETION | HAS_COMPLEX) != 0 {
            return Err(cursor.corrupt(format!("unknown flags {flags:02x}")).into());
        }

        let mut times = Times::read(&mut cursor)?;
        let marker = if flags & HAS_MARKER != 0 { Some(read_marker(&mut cursor, &mut times)?) } else { None };
        let deletion = if flags & HAS_DELETION != 0 { Some(read_deletion(&mut cursor, &mut times)?) } else { None };
        if let Some(deletion) = deletion {
            if marker.is_some_and(|marker| deletion.covers(marker.timestamp)) {
                return Err(cursor.corrupt("the row contains data shadowed by its own deletion").into());
            }
            times.floor = Some(deletion.timestamp);
        }

        let left = cursor.count(CELL_LEAST_BYTES)?;
        let newest = times.base;
        let stage = Stage::Cells { complex_follow: flags & HAS_COMPLEX != 0 };
        let parts = Parts { cursor, times, column: None, path: None, stage, left };
        Ok(RowView { newest, marker, deletion, parts })
    }

    /// Validates every byte of an encoded row.
    pub fn check(bytes: &[u8]) -> Result<()> {
        RowView::new(bytes)?.parts.try_for_each(|part| part.map(drop))
    }

    /// A cheap test of whether merging `other` into this row would change nothing: everything in `other` is also in
    /// this row, with a later timestamp. Returns false if `other` has complex columns or counters, unless this row's
    /// deletion covers it.
    #[inline(always)]
    pub fn prevails_over(self, other: RowView<'_>) -> Result<bool> {
        if other.deletion > self.deletion {
            return Ok(false);
        }
        if self.deletion.is_some_and(|deletion| deletion.covers(other.newest)) {
            return Ok(true);
        }

        let is_later = |ours: Liveness, theirs: Liveness| ours.timestamp > theirs.timestamp;
        let marker = other.marker.is_none_or(|theirs| self.marker.is_some_and(|ours| is_later(ours, theirs)));
        if !marker || self.newest <= other.newest {
            return Ok(false);
        }

        let mut ours = self.parts;
        for theirs in other.parts {
            let Part::Cell(theirs) = theirs? else { return Ok(false) };
            let ours = loop {
                match ours.next().transpose()? {
                    Some(Part::Cell(ours)) if ours.column < theirs.column => {}
                    Some(Part::Cell(ours)) if ours.column == theirs.column => break ours,
                    _ => return Ok(false),
                }
            };
            let counts = |cell: &CellView<'_>| matches!(cell.kind, KindView::Counter(_));
            if ours.timestamp <= theirs.timestamp || counts(&ours) || counts(&theirs) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The largest timestamp in an encoded row, without parsing the rest.
    #[inline]
    pub(crate) fn newest_of(bytes: &[u8]) -> Result<Timestamp> {
        Ok(Timestamp(Cursor::new("row", bytes.get(1..).unwrap_or_default()).i64()?))
    }

    /// The timestamps of the marker, the deletions, the cells and the elements.
    pub fn timestamps(self) -> impl Iterator<Item = Result<Timestamp>> {
        let head = [self.marker.map(|marker| marker.timestamp), self.deletion.map(|deletion| deletion.timestamp)];
        let of_part = |part: Part<'_>| match part {
            Part::Cell(cell) | Part::Element(_, cell) => Some(cell.timestamp),
            Part::Complex { deletion, .. } => deletion.map(|deletion| deletion.timestamp),
        };
        head.into_iter().flatten().map(Ok).chain(self.parts.filter_map(move |part| part.map(of_part).transpose()))
    }

    /// The lowest timestamp in the row; `None` if the row is empty.
    pub fn oldest(self) -> Result<Option<Timestamp>> {
        self.timestamps().try_fold(None, |oldest, next| Ok(oldest.into_iter().chain([next?]).min()))
    }

    /// Whether an enclosing deletion covers anything in the row.
    pub fn is_touched_by(self, deletion: Deletion) -> Result<bool> {
        if let Some(own) = self.deletion {
            // Everything in the row is later than its own deletion. If that deletion is not covered, nothing is.
            return Ok(deletion.covers(own.timestamp));
        }
        if self.marker.is_some_and(|marker| deletion.covers(marker.timestamp)) {
            return Ok(true);
        }

        for part in self.parts {
            let covered = match part? {
                Part::Cell(cell) | Part::Element(_, cell) => cell.is_touched_by(deletion)?,
                Part::Complex { deletion: own, .. } => own.is_some_and(|own| deletion.covers(own.timestamp)),
            };
            if covered {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[inline(always)]
fn read_marker(cursor: &mut Cursor<'_>, times: &mut Times) -> Result<Liveness> {
    let code = cursor.u8()?;
    let timestamp = times.back(cursor)?;
    let kind = match code {
        LIVE => LivenessKind::Live,
        EXPIRING => {
            let (ttl_s, expiry_s) = read_expiry(cursor)?;
            LivenessKind::Expiring { ttl_s, expiry_s }
        }
        EXPIRED => {
            let (ttl_s, expiry_s) = read_expiry(cursor)?;
            LivenessKind::Expired { ttl_s, expiry_s }
        }
        _ => return Err(cursor.corrupt(format!("unknown row marker kind {code:02x}")).into()),
    };
    Ok(Liveness { timestamp, kind })
}

#[inline(always)]
fn read_deletion(cursor: &mut Cursor<'_>, times: &mut Times) -> Result<Deletion> {
    Ok(Deletion { timestamp: times.back(cursor)?, ldt_s: read_seconds(cursor)? })
}

#[inline(always)]
fn read_expiry(cursor: &mut Cursor<'_>) -> Result<(u32, i64)> {
    let ttl_s = cursor.varint_u32()?;
    if !(1..=TTL_MAX_S).contains(&ttl_s) {
        return Err(cursor.corrupt(format!("TTL of {ttl_s} s is outside the range 1 to {TTL_MAX_S}")).into());
    }
    Ok((ttl_s, read_seconds(cursor)?))
}

/// An expiry or local deletion time.
#[inline(always)]
pub(in crate::codec) fn read_seconds(cursor: &mut Cursor<'_>) -> Result<i64> {
    let seconds = cursor.varint_of_five()?;
    match i64::try_from(seconds) {
        Ok(seconds) if seconds <= EXPIRY_MAX_S => Ok(seconds),
        _ => Err(cursor.corrupt(format!("time of {seconds} s since 1970 exceeds the limit of {EXPIRY_MAX_S}")).into()),
    }
}

impl<'a> Parts<'a> {
    /// The number of remaining cells, without the elements of complex columns.
    pub fn cells_left(&self) -> usize {
        if matches!(self.stage, Stage::Cells { .. }) { self.left } else { 0 }
    }

    /// Skips the next elements of the current column while their paths meet a condition. It does not validate them.
    #[inline]
    pub fn skip_elements_while(&mut self, mut is_skipped: impl FnMut(&[u8]) -> bool) -> Result<()> {
        while self.left > 0 && matches!(self.stage, Stage::Elements { .. }) {
            let mut cursor = self.cursor.clone();
            if !is_skipped(cursor.bytes()?) {
                break;
            }

            let code = cursor.u8()?;
            let (numbers, has_value) = match code & !BASE {
                LIVE => (0, true),
                EXPIRING => (2, true),
                EXPIRED => (2, false),
                _ => (1, false),
            };
            for _ in 0..numbers + u8::from(code & BASE == 0) {
                cursor.varint()?;
            }
            if has_value {
                cursor.bytes()?;
            }

            self.times.base_borne |= code & BASE != 0;
            self.cursor = cursor;
            self.left -= 1;
        }
        Ok(())
    }

    /// The fast path for the next cell: a live value with the row's base timestamp. `None` for any other cell, or if no
    /// cell is left.
    #[inline]
    fn usual_cell(&mut self) -> Option<CellView<'a>> {
        let (step, value, rest) = inserted::split_cell(self.cursor.ahead())?;
        if self.left == 0 || self.times.floor.is_some() || !matches!(self.stage, Stage::Cells { .. }) {
            return None;
        }

        let column = self.column.unwrap_or(0).checked_add(step)?;
        let len = self.cursor.remaining() - rest.len();
        self.cursor.take(len).ok()?;

        self.left -= 1;
        self.column = Some(column);
        self.times.base_borne = true;
        Some(CellView { column: ColumnId(column), timestamp: self.times.base, kind: KindView::Live(value) })
    }

    /// Whether the row ends here in the usual way: after its cells, without complex columns.
    #[inline]
    fn has_ended(&self) -> bool {
        self.left == 0
            && self.stage == (Stage::Cells { complex_follow: false })
            && self.times.base_borne
            && self.cursor.remaining() == 0
    }

    /// Reads the next part; `None` at the end of the row.
    #[inline(always)]
    fn advance(&mut self) -> Result<Option<Part<'a>>> {
        match self.stage {
            Stage::Done => Ok(None),
            Stage::Cells { .. } if self.left > 0 => {
                self.left -= 1;
                let column = self.next_column()?;
                self.cell(column).map(|cell| Some(Part::Cell(cell)))
            }
            Stage::Elements { .. } if self.left > 0 => {
                self.left -= 1;
                self.element().map(Some)
            }
            Stage::Cells { complex_follow: true } => {
                let columns = self.cursor.count(COMPLEX_LEAST_BYTES)?;
                if columns == 0 {
                    return Err(self
                        .cursor
                        .corrupt("the row is flagged as having complex columns but has none")
                        .into());
                }
                self.column = None;
                self.complex(columns - 1).map(Some)
            }
            Stage::Elements { columns_left } if columns_left > 0 => self.complex(columns_left - 1).map(Some),
            Stage::Cells { .. } | Stage::Elements { .. } => {
                self.stage = Stage::Done;
                self.end().map(|()| None)
            }
        }
    }

    /// Reads the head of a complex column, which `columns_left` further ones follow.
    fn complex(&mut self, columns_left: usize) -> Result<Part<'a>> {
        let column = self.next_column()?;
        let flags = self.cursor.u8()?;
        if flags & !COMPLEX_HAS_DELETION != 0 {
            return Err(self.cursor.corrupt(format!("unknown column flags {flags:02x}")).into());
        }

        self.times.column_floor = None;
        let has_deletion = flags & COMPLEX_HAS_DELETION != 0;
        let deletion = if has_deletion { Some(read_deletion(&mut self.cursor, &mut self.times)?) } else { None };
        self.times.column_floor = deletion.map(|deletion| deletion.timestamp);
        let elements = self.cursor.count(CELL_LEAST_BYTES)?;
        if elements == 0 && !has_deletion {
            return Err(self.cursor.corrupt("a complex column has neither a deletion nor elements").into());
        }

        self.path = None;
        self.left = elements;
        self.stage = Stage::Elements { columns_left };
        Ok(Part::Complex { column, deletion, elements })
    }

    #[inline(always)]
    fn element(&mut self) -> Result<Part<'a>> {
        let path = self.cursor.bytes()?;
        if self.path.is_some_and(|before| before >= path) {
            return Err(self.cursor.corrupt("cell paths are not in ascending order").into());
        }
        self.path = Some(path);

        let cell = self.cell(ColumnId(self.column.unwrap_or_default()))?;
        if matches!(cell.kind, KindView::Counter(_)) {
            return Err(self.cursor.corrupt("a complex column contains a counter").into());
        }
        Ok(Part::Element(path, cell))
    }

    #[inline(always)]
    fn cell(&mut self, column: ColumnId) -> Result<CellView<'a>> {
        let code = self.cursor.u8()?;
        let timestamp = if code & BASE != 0 { self.times.newest(&self.cursor)? } else { self.read_before_base()? };
        let cursor = &mut self.cursor;

        let kind = match code & !BASE {
            LIVE => KindView::Live(cursor.bytes()?),
            EXPIRING => {
                let (ttl_s, expiry_s) = read_expiry(cursor)?;
                KindView::Expiring { value: cursor.bytes()?, ttl_s, expiry_s }
            }
            EXPIRED => {
                let (ttl_s, expiry_s) = read_expiry(cursor)?;
                KindView::Expired { ttl_s, expiry_s }
            }
            TOMBSTONE => KindView::Tombstone { ldt_s: read_seconds(cursor)? },
            kind @ (COUNTER | DATED_COUNTER) => {
                KindView::Counter(Shards::skim(cursor, kind == DATED_COUNTER, timestamp, self.times.floor)?)
            }
            kind => return Err(cursor.corrupt(format!("unknown cell kind {kind:02x}")).into()),
        };
        Ok(CellView { column, timestamp, kind })
    }

    #[inline(always)]
    fn next_column(&mut self) -> Result<ColumnId> {
        let step = self.cursor.varint_u32()?;
        let column = match self.column {
            None => Some(step),
            Some(before) if step > 0 => before.checked_add(step),
            Some(_) => None,
        };
        self.column = column;
        column.map(ColumnId).ok_or_else(|| self.cursor.corrupt("column IDs are not in ascending order").into())
    }

    #[inline(always)]
    fn read_before_base(&mut self) -> Result<Timestamp> {
        let timestamp = self.times.back(&mut self.cursor)?;
        if timestamp == self.times.base {
            return Err(self.cursor.corrupt("a cell has the row's base timestamp but not the flag for it").into());
        }
        Ok(timestamp)
    }

    fn end(&self) -> Result<()> {
        if !self.times.base_borne {
            return Err(self.cursor.corrupt("nothing in the row has the row's base timestamp").into());
        }
        self.cursor.end()
    }
}

impl<'a> Iterator for Parts<'a> {
    type Item = Result<Part<'a>>;

    #[inline(always)]
    fn next(&mut self) -> Option<Result<Part<'a>>> {
        if self.has_ended() {
            return None;
        }
        match self.usual_cell() {
            Some(cell) => Some(Ok(Part::Cell(cell))),
            None => self.next_of_any_kind(),
        }
    }
}

impl<'a> Parts<'a> {
    fn next_of_any_kind(&mut self) -> Option<Result<Part<'a>>> {
        let part = self.advance();
        if part.is_err() {
            self.stage = Stage::Done;
        }
        part.transpose()
    }
}

impl CellView<'_> {
    /// Whether it has a value at `now_s`.
    #[inline]
    pub fn is_live_at(&self, now_s: i64) -> bool {
        match self.kind {
            KindView::Live(_) | KindView::Counter(_) => true,
            KindView::Expiring { expiry_s, .. } => now_s < expiry_s,
            KindView::Expired { .. } | KindView::Tombstone { .. } => false,
        }
    }

    /// Whether an enclosing deletion removes the cell, or a part of its counter.
    fn is_touched_by(&self, deletion: Deletion) -> Result<bool> {
        match self.kind {
            KindView::Counter(shards) => shards.is_touched_by(self.timestamp, deletion),
            _ => Ok(deletion.covers(self.timestamp)),
        }
    }

    /// The deletion of this cell alone: a tombstone, or the one after which a counter was incremented again.
    pub fn deletion(&self) -> Option<Deletion> {
        match self.kind {
            KindView::Tombstone { ldt_s } => Some(Deletion { timestamp: self.timestamp, ldt_s }),
            KindView::Counter(shards) => shards.deletion(self.timestamp),
            KindView::Live(_) | KindView::Expiring { .. } | KindView::Expired { .. } => None,
        }
    }

    /// Builds the cell. Its value is a slice of `row`, which must be the bytes that the view borrows.
    #[inline]
    pub fn to_cell(&self, row: &Bytes) -> Result<Cell> {
        let kind = match self.kind {
            KindView::Live(value) => CellKind::Live(row.slice_ref(value)),
            KindView::Expiring { value, ttl_s, expiry_s } => {
                CellKind::Expiring { value: row.slice_ref(value), ttl_s, expiry_s }
            }
            KindView::Expired { ttl_s, expiry_s } => CellKind::Expired { ttl_s, expiry_s },
            KindView::Tombstone { ldt_s } => CellKind::Tombstone { ldt_s },
            KindView::Counter(shards) => CellKind::Counter(shards.decode(self.timestamp)?),
        };
        Ok(Cell { timestamp: self.timestamp, kind })
    }
}
