//! Lets replicas leave out the rows and the collection elements that a result does not need.
//!
//! **Invariant:** digests cover all data that decides the result. So a narrowed row keeps its deletions and one live
//! cell, and a row that is not visible is not narrowed. If the narrowed rows of the replicas are equal, then merging
//! the replicas would give those rows too.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::{Entries, Trust, put_entry};
use trefoil_model::codec::row::is_visible_at;
use trefoil_model::codec::row::select::{Selector, put_selected};
use trefoil_model::codec::row::view::{CellView, Part, RowView};
use trefoil_model::decimal::has_decimal;
use trefoil_model::value::{compare_numerically, validate};
use trefoil_model::{
    ColumnId, Error, Fragment, LiveColumns, Page, PartitionHeader, Result, Stream, Table, Type, wire_struct,
};

/// The parts of partitions and columns that a result needs, if it does not need them in full.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Narrowing {
    /// If set, only this many matching rows are needed from the start of each partition.
    pub rows_per_partition: Option<u32>,
    /// A column that occurs here is needed only in these elements. No predicate may test it.
    pub elements: Vec<ElementRange>,
}

/// The elements of a non-frozen set or map between two keys, inclusive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElementRange {
    /// The column.
    pub column: ColumnId,
    /// The lowest key; `None` if the range is open at that end.
    pub first: Option<Bytes>,
    /// The highest key; `None` if the range is open at that end.
    pub last: Option<Bytes>,
}

wire_struct!(Narrowing { rows_per_partition, elements });
wire_struct!(ElementRange { column, first, last });

impl Narrowing {
    /// The maximum number of element ranges of a search. A replica compares each element with each of them.
    pub const RANGES_MAX: usize = 16;
}

impl ElementRange {
    /// The size of the range's keys, in bytes.
    pub fn key_bytes(&self) -> usize {
        self.first.iter().chain(&self.last).map(Bytes::len).sum()
    }
}

/// The needed parts of rows, checked against their table.
pub(super) struct NeededParts {
    /// Ascending; `None` for all.
    columns: Option<Vec<ColumnId>>,
    ranges: Vec<(ColumnId, Keys)>,
}

enum Keys {
    /// For types whose equal keys have equal bytes.
    One(Bytes),
    Between(Type, Option<Bytes>, Option<Bytes>),
}

/// The needed parts, and one more cell or element.
struct WithCell<'a>(&'a NeededParts, ColumnId, Option<&'a [u8]>);

impl NeededParts {
    pub(super) fn new(table: &Table, columns: Option<&[u32]>, ranges: &[ElementRange]) -> Result<NeededParts> {
        let invalid = |reason: &str| Error::invalid("range of elements", reason);
        if ranges.len() > Narrowing::RANGES_MAX {
            return Err(invalid("there are too many"));
        }

        let check = |ElementRange { column, first, last }: &ElementRange| {
            let key = match table.column_by_id(*column).map(|column| &column.ty) {
                Some(Type::Set { element: key, frozen: false } | Type::Map { key, frozen: false, .. }) => key,
                _ => return Err(invalid("its column is no set or map")),
            };
            first.iter().chain(last).try_for_each(|bound| validate(key, bound))?;

            // All NaNs are one key, and so are 2.5 and 2.50.
            let has_one_encoding = !matches!(**key, Type::Float | Type::Double) && !has_decimal(key);
            Ok(match first {
                Some(only) if first == last && has_one_encoding => (*column, Keys::One(only.clone())),
                _ => (*column, Keys::Between(Type::clone(key), first.clone(), last.clone())),
            })
        };

        // A column that the table does not have must not keep a narrowed row visible.
        let all = || table.columns.iter().map(|column| column.id).collect::<BTreeSet<_>>().into_iter().collect();
        let listed = columns.map(|ids| ids.iter().copied().map(ColumnId).collect());
        Ok(NeededParts {
            columns: listed.or_else(|| (!ranges.is_empty()).then(all)),
            ranges: ranges.iter().map(check).collect::<Result<_>>()?,
        })
    }

    pub(super) fn is_everything(&self) -> bool {
        self.columns.is_none() && self.ranges.is_empty()
    }

    /// The page whose digest replicas compare. Without ranges the page is left unchanged, because hashing is cheaper
    /// than copying.
    pub(super) fn narrow(&self, page: Page, live: &LiveColumns, now_s: i64) -> Result<Page> {
        if self.ranges.is_empty() {
            return Ok(page);
        }

        let mut entries = Entries::new(page.entries, Trust::Trusted);
        let mut out = Vec::new();
        while let Some(mut fragment) = entries.next()? {
            if let Fragment::Row(_, row) | Fragment::Partition(PartitionHeader { static_row: Some(row), .. }) =
                &mut fragment
                && let Some(narrowed) = self.narrow_row(row.bytes(), live, now_s)?
            {
                *row = EncodedRow::trusted(narrowed.into());
            }
            put_entry(&mut out, &fragment);
        }
        Ok(Page { entries: out.into(), end: page.end })
    }

    /// The encoded row with only its needed parts, and one live cell if that keeps it visible. `None` if the row is not
    /// visible.
    fn narrow_row(&self, row: &[u8], live: &LiveColumns, now_s: i64) -> Result<Option<Vec<u8>>> {
        let mut out = Vec::new();
        put_selected(&mut out, row, self)?;
        if !out.is_empty() && is_visible_at(&out, now_s)? {
            return Ok(Some(out));
        }

        let counts = |cell: &CellView<'_>| cell.is_live_at(now_s) && live.contains(cell.column);
        for part in RowView::new(row)?.parts {
            let with_cell = match part? {
                Part::Cell(cell) if counts(&cell) => WithCell(self, cell.column, None),
                Part::Element(path, cell) if counts(&cell) => WithCell(self, cell.column, Some(path)),
                _ => continue,
            };
            out.clear();
            put_selected(&mut out, row, &with_cell)?;
            return Ok(Some(out));
        }
        Ok(None)
    }
}

impl Selector for NeededParts {
    #[inline]
    fn wants_column(&self, column: ColumnId) -> bool {
        self.columns.as_deref().wants_column(column)
    }

    #[inline]
    fn wants_element(&self, column: ColumnId, path: &[u8]) -> bool {
        let mut is_narrowed = false;
        for (_, keys) in self.ranges.iter().filter(|(id, _)| *id == column) {
            is_narrowed = true;
            if keys.contain(path) {
                return true;
            }
        }
        !is_narrowed
    }
}

impl Keys {
    #[inline]
    fn contain(&self, path: &[u8]) -> bool {
        match self {
            // The last byte tells most keys apart, without a call.
            Keys::One(key) => key.last() == path.last() && key[..] == *path,
            Keys::Between(ty, first, last) => {
                first.as_ref().is_none_or(|first| compare_numerically(ty, first, path).is_le())
                    && last.as_ref().is_none_or(|last| compare_numerically(ty, path, last).is_le())
            }
        }
    }
}

impl Selector for WithCell<'_> {
    fn wants_column(&self, column: ColumnId) -> bool {
        column == self.1 || self.0.wants_column(column)
    }

    fn wants_element(&self, column: ColumnId, path: &[u8]) -> bool {
        (column, Some(path)) == (self.1, self.2) || (self.0.wants_column(column) && self.0.wants_element(column, path))
    }
}
