//! The rows of a statement's result, as they arrive in one buffer.

use std::sync::Arc;

use bytes::Bytes;

use super::{Heading, Row, Values};
use crate::error::{Error, Result};

/// The values of a page; see [`trefoil_proto::v1::ExecuteResponse::packed_rows`].
pub(super) struct PackedRows {
    pub(super) heading: Arc<Heading>,
    pub(super) bytes: Bytes,
    /// The offset in `bytes` of each value's length prefix.
    offsets: Vec<u32>,
}

impl PackedRows {
    /// The value with this index in the page; `None` if it is null.
    #[inline]
    pub(super) fn value(&self, index: usize) -> Option<&[u8]> {
        split_value(&self.bytes[self.offsets[index] as usize..])?.0
    }
}

/// The first value, and the bytes after it; `None` if they end too early.
#[inline]
fn split_value(bytes: &[u8]) -> Option<(Option<&[u8]>, &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let Ok(length) = usize::try_from(i32::from_be_bytes(*length)) else { return Some((None, rest)) };
    rest.split_at_checked(length).map(|(value, rest)| (Some(value), rest))
}

/// Checks the lengths, and returns rows that share the buffer.
pub(crate) fn unpack(heading: &Arc<Heading>, bytes: Bytes) -> Result<Vec<Row>> {
    let truncated = || Error::Column { column: String::new(), reason: "the response ends within a row".to_owned() };
    let width = heading.columns.len().max(1);

    let mut offsets = Vec::with_capacity(bytes.len() / 16);
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        offsets.push(u32::try_from(bytes.len() - rest.len()).map_err(|_| truncated())?);
        rest = split_value(rest).ok_or_else(truncated)?.1;
    }
    if !offsets.len().is_multiple_of(width) {
        return Err(truncated());
    }

    let firsts = (0..offsets.len()).step_by(width);
    let page = Arc::new(PackedRows { heading: heading.clone(), bytes, offsets });
    Ok(firsts.map(|first| Row(Values::Packed { page: page.clone(), first })).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use trefoil_model::Type;
    use trefoil_proto::convert::value::{null, raw};

    use super::*;

    #[test]
    fn packed_rows_equal_separate_ones_and_must_be_whole() {
        let heading = Arc::new(Heading::of_columns(vec![("a".to_owned(), Type::Text), ("b".to_owned(), Type::Int)]));
        let bytes = Bytes::from_static(b"\0\0\0\x02hi\xff\xff\xff\xff\0\0\0\0\0\0\0\x04\0\0\0\x07");
        let rows = unpack(&heading, bytes.clone()).unwrap();
        assert_eq!(rows[0], Row::of_values(&heading, vec![raw("hi".into()), null()]).unwrap());
        assert_ne!(rows[0], rows[1]);

        let typed: Vec<(String, Option<i32>)> = rows.into_iter().map(|row| row.into_typed().unwrap()).collect();
        assert_eq!(typed, [("hi".to_owned(), None), (String::new(), Some(7))]);

        let whole: Vec<usize> = (0..bytes.len()).filter(|end| unpack(&heading, bytes.slice(..*end)).is_ok()).collect();
        assert_eq!(whole, [0, 10]);
    }
}
