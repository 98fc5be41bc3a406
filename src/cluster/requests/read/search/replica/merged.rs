//! Walks a replica's merged rows without decoding them, to nominate past stale entries of an index or a view.
//!
//! **Invariant:** a key is left out only for the one cell that is looked up. The cell that wins among the asked
//! replicas also wins on the replica that holds it, so that replica nominates its key.

use std::iter::Peekable;

use trefoil_model::codec::entry::view::{EntryView, EntryViews};
use trefoil_model::{PageEnd, ReadCommand, ReadCost, Result, RowPosition, Token};
use trefoil_storage::index::{HEADER, KeyRef};
use trefoil_storage::store::{Access, Store};

use super::{READ_WORK_ROWS, ROW_WORK_BYTES};
use crate::requests::read::search::command::end_of;
use crate::requests::read::search::position::Position;

/// Consecutive reads, page by page.
pub(super) struct MergedScan<'a, I: Iterator> {
    store: &'a Store,
    access: Access,
    reads: Peekable<I>,
    /// Whether the rest of a partition is skipped when a page ends in it.
    pub(super) skips_rows: bool,
    /// The work done so far, in rows.
    pub(super) work: u64,
    pub(super) cost: ReadCost,
}

impl<'a, I: Iterator<Item = ReadCommand>> MergedScan<'a, I> {
    pub(super) fn new(store: &'a Store, access: Access, reads: I) -> Self {
        MergedScan { store, access, reads: reads.peekable(), skips_rows: false, work: 0, cost: ReadCost::default() }
    }

    /// Visits the headers and rows of the next page, and returns the position reached.
    pub(super) fn step(
        &mut self,
        limit_rows: u32,
        mut visit: impl FnMut(KeyRef<'_>, Option<&[u8]>) -> Result<()>,
    ) -> Result<Position> {
        let Some(read) = self.reads.peek_mut() else { return Ok(Position::End) };
        read.limit_rows = limit_rows;
        let (page, cost) = self.store.read_with_cost(read, self.access)?;

        let mut header = KeyRef::before(Token(i64::MIN));
        let mut entries = 0_u64;
        for entry in EntryViews::new(&page.entries) {
            entries += 1;
            match entry? {
                EntryView::Partition { key, static_row, .. } => {
                    header = KeyRef { token: Token::of(key), partition: key, row: HEADER };
                    visit(header, static_row)?;
                }
                EntryView::Row(key, row) => visit(KeyRef { row: key, ..header }, Some(row))?,
                EntryView::Change(..) => {}
            }
        }
        self.work += u64::from(READ_WORK_ROWS) + entries.max(cost.rows) + (page.entries.len() / ROW_WORK_BYTES) as u64;
        self.cost += cost;

        if let PageEnd::At(end) = &page.end {
            let mut end = end.clone();
            if self.skips_rows && end.partition.bytes()[..] == *header.partition {
                end.row = RowPosition::End;
            }
            read.after = Some(end.clone());
            return Ok(Position::At(end));
        }
        let end = end_of(&read.target);
        self.reads.next();
        Ok(if self.reads.peek().is_some() { end } else { Position::End })
    }
}
