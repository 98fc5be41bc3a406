//! Learns the size of the candidates of an index or a view, and decides how many to read at once, and which columns.

use std::sync::Arc;

use trefoil_model::{Cell, ColumnId, ColumnKind, Row, Table, Type};

use super::Filter;
use crate::coordinator::ResultRow;
use crate::requests::operation::ResultPage;

/// The maximum number of concurrent reads of one search.
const READS_MAX: u64 = 128;

/// This many reads may run at a time even if their rows are large, or of unknown size.
const READS_MIN: u64 = 16;

/// Rows of more bytes than this are worth a filter that leaves out their unneeded columns.
const LARGE_ROW_BYTES: u64 = 4 << 10;

/// The bytes that a cell counts besides its value.
const CELL_OVERHEAD_BYTES: usize = 16;

/// Statistics on the results of the finished reads of one page.
#[derive(Default)]
pub(super) struct RowSizes {
    reads: u64,
    bytes: u64,
    has_large_rows: bool,
}

impl RowSizes {
    /// The number of reads to run at once. Reads beyond the end of the page would take memory and be discarded.
    pub(super) fn reads_max(&self, page_bytes: u32) -> usize {
        let fitting = u64::from(page_bytes) * self.reads / self.bytes.max(1);
        fitting.clamp(READS_MIN, READS_MAX) as usize
    }

    /// The filter that reads only the `needed` columns; `None` where an ordinary read is cheaper.
    pub(super) fn projection(&self, table: &Table, needed: Option<&[ColumnId]>) -> Option<Arc<Filter>> {
        let needed = needed?;
        let may_be_large = table.columns.iter().any(|column| {
            matches!(column.ty, Type::Blob | Type::Vector { .. })
                && matches!(column.kind, ColumnKind::Static | ColumnKind::Regular)
                && !needed.contains(&column.id)
        });
        (may_be_large || self.has_large_rows)
            .then(|| Arc::new(Filter { columns: Some(needed.to_vec()), ..Filter::default() }))
    }

    /// Records the size of a read's result. If its rows are large, `page.bytes` is reduced to the size of the `needed`
    /// columns. Otherwise the first reads would fill every page, and no later read would get to leave out the other
    /// columns.
    pub(super) fn record(&mut self, page: &mut ResultPage, needed: Option<&[ColumnId]>) {
        self.reads += 1;
        self.bytes += page.bytes;
        if page.bytes <= LARGE_ROW_BYTES * page.rows.len().max(1) as u64 {
            return;
        }

        self.has_large_rows = true;
        if let Some(needed) = needed {
            let bytes: usize = page.rows.iter().map(|row| needed_bytes(row, needed, page.now_s)).sum();
            page.bytes = page.bytes.min(bytes as u64);
        }
    }
}

fn needed_bytes(result: &ResultRow, needed: &[ColumnId], now_s: i64) -> usize {
    let of_cell = |cell: &Cell| CELL_OVERHEAD_BYTES + cell.value_at(now_s).map_or(0, |value| value.len());
    let of_row = |row: &Row| -> usize {
        let simple = needed.iter().filter_map(|id| row.cell(*id)).map(of_cell);
        let elements = needed.iter().filter_map(|id| row.complex(*id)).flat_map(|column| &column.cells);
        simple.chain(elements.map(|(path, cell)| path.len() + of_cell(cell))).sum()
    };

    let key = result.partition.bytes().len() + result.clustering.as_ref().map_or(0, |key| key.bytes().len());
    key + of_row(&result.row) + result.static_row.as_deref().map_or(0, of_row)
}
