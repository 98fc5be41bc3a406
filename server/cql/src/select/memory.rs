//! Runs a SELECT over rows in memory, such as those of a system table.

use bytes::Bytes;
use trefoil::coordinator::{ResultRow, Start};
use trefoil::model::{Cell, CellKind, ClusteringKey, Direction, PartitionKey, Row, RowPosition, Slice, Timestamp};

use super::page::{Page, Taken, Usage};
use super::plan::Select;
use super::scope::covers;
use crate::execution::{Options, Rows};
use crate::{Error, Result};

impl Select {
    /// Returns one page of the statement for a table that holds `rows`. They come in any order, each with one value for
    /// every column in the table's order. The table has no static columns.
    pub fn run_in_memory(&self, rows: Vec<Vec<Option<Bytes>>>, options: &Options) -> Result<Rows> {
        let (mut page, cursor) = Page::start(self, options)?;
        let Some(cursor) = cursor else { return page.finish(self, options, None) };
        let direction = self.order.direction;
        let mut stored = rows.into_iter().map(|values| self.stored_row(values)).collect::<Result<Vec<_>>>()?;
        stored.retain(|row| row.clustering.as_ref().is_some_and(|key| is_in_slices(key, &page.scope.slices)));
        stored.sort_by(|left, right| {
            left.partition.cmp(&right.partition).then_with(|| direction.order(left.clustering.cmp(&right.clustering)))
        });
        let mut selected = Vec::new();
        for (at, target) in page.scope.targets.iter().enumerate().skip(cursor.target) {
            let is_unread = |row: &ResultRow| at > cursor.target || is_after(row, &cursor.start, direction);
            selected.extend(stored.iter().filter(|row| covers(target, &row.partition) && is_unread(row)).cloned());
        }
        let (meter, now_s, mut rows) = (options.meter(), options.now_us / 1_000_000, &selected[..]);
        // This cannot yield, so all rows share the time of one step.
        loop {
            let mut usage = Usage::default();
            match page.take_all(self, &options.context(&meter), rows, now_s, true, &mut usage)? {
                Taken::PageFull(next) => return page.finish(self, options, next),
                Taken::All => return page.finish(self, options, None),
                Taken::Until(_) => rows = &rows[usage.rows as usize..],
            }
        }
    }

    /// A row as a read would return it, except that every collection is one cell.
    fn stored_row(&self, mut values: Vec<Option<Bytes>>) -> Result<ResultRow> {
        let (table, clustering_types) = (self.table(), self.restrictions.clustering_types());
        let partition_len = self.restrictions.partition_len();
        let key_len = partition_len + clustering_types.len();
        let key: Vec<Bytes> = values.iter_mut().take(key_len).filter_map(Option::take).collect();
        if key.len() != key_len {
            return Err(Error::server(format!("a row of {}.{} lacks its key", self.keyspace(), table.name)));
        }
        let cell = |value| Cell { timestamp: Timestamp(0), kind: CellKind::Live(value) };
        let mut cells: Vec<_> =
            table.columns.iter().zip(values).filter_map(|(column, value)| Some((column.id, cell(value?)))).collect();
        cells.sort_by_key(|(id, _)| *id);
        Ok(ResultRow {
            partition: PartitionKey::encode(&key[..partition_len], table.partition_types())?,
            clustering: Some(ClusteringKey::encode(&key[partition_len..], clustering_types)?),
            static_row: None,
            row: Row { cells, ..Row::default() },
        })
    }
}

fn is_in_slices(key: &ClusteringKey, slices: &[Slice]) -> bool {
    slices.iter().any(|slice| slice.start.bytes() < key.bytes() && key.bytes() < slice.end.bytes())
}

fn is_after(row: &ResultRow, start: &Start, direction: Direction) -> bool {
    match start {
        Start::Beginning => true,
        Start::Behind(token) => row.partition.token() > *token,
        Start::Resume(resume) => {
            let position = row.clustering.clone().map_or(RowPosition::End, RowPosition::After);
            let by_partition = row.partition.cmp(&resume.position.partition);
            by_partition.then_with(|| position.compare(&resume.position.row, direction)).is_gt()
        }
    }
}
