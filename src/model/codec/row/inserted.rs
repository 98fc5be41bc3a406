//! Parses the rows that a single INSERT without TTL leaves, which are most rows, without the state of [`super::view`].
//!
//! Such a row has a marker that never expires and fewer than 128 values, all with the same timestamp.

use super::{BASE, HAS_MARKER, LIVE};
use crate::{ColumnId, Timestamp};

/// Whether the bytes are such a row. If so, `each` has seen all its values; otherwise it may have seen some.
#[inline]
pub fn visit<'a>(row: &'a [u8], mut each: impl FnMut(ColumnId, &'a [u8])) -> bool {
    let Some((_, count, mut cells)) = split_head(row) else { return false };
    let mut column = 0;
    for _ in 0..count {
        let Some((step, value, rest)) = split_cell(cells) else { return false };
        column += step;
        each(ColumnId(column), value);
        cells = rest;
    }
    cells.is_empty()
}

/// Whether the bytes are such a row.
#[inline]
pub fn matches(row: &[u8]) -> bool {
    visit(row, |_, _| {})
}

/// The timestamp, the number of cells and their bytes, if a row begins like such a row.
#[inline]
fn split_head(row: &[u8]) -> Option<(Timestamp, usize, &[u8])> {
    let ([HAS_MARKER, base @ .., LIVE, 0, count @ 0..0x80], cells) = row.split_first_chunk::<12>()? else {
        return None;
    };
    let base = Timestamp(i64::from_le_bytes(*base));
    (base >= Timestamp::MIN).then_some((base, usize::from(*count), cells))
}

/// The difference to the previous column, the value and the remaining bytes, if the next cell is of such a row.
#[inline]
pub(super) fn split_cell(cells: &[u8]) -> Option<(u32, &[u8], &[u8])> {
    const KIND: u8 = LIVE | BASE;
    let (step, len, rest) = match cells {
        [step @ 1..0x80, KIND, len @ 0..0x80, rest @ ..] => (step, usize::from(*len), rest),
        [step @ 1..0x80, KIND, low @ 0x80..=0xff, high @ 1..0x80, rest @ ..] => {
            (step, usize::from(low & 0x7f) | usize::from(*high) << 7, rest)
        }
        _ => return None,
    };
    let (value, rest) = rest.split_at_checked(len)?;
    Some((u32::from(*step), value, rest))
}
