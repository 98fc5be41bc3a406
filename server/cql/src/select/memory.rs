//! Runs a SELECT over computed rows, those of a system table. Only the parts that the page needs are computed, one at a
//! time.

use std::time::Duration;

use bytes::Bytes;
use trefoil_cluster::coordinator::{ResultRow, Start};
use trefoil_model::{
    Bound, Cell, CellKind, ClusteringKey, Direction, PartitionKey, Row, RowPosition, Slice, Timestamp,
};

use super::page::{Page, Taken, Usage};
use super::plan::Select;
use super::row::StoredRows;
use super::scope::{Cursor, covers};
use crate::execution::{Options, Rows};
use crate::{Error, Result};

/// After this much CPU time a page ends where it can, even if it is short.
const PAGE_CPU: Duration = Duration::from_secs(1);

/// A page that cannot end early fails after this much CPU time.
const PAGE_CPU_MAX: Duration = Duration::from_secs(10);

/// Rows in any order, each with one value for every column in the table's order.
type Values = Vec<Vec<Option<Bytes>>>;

/// All rows of a table whose keys begin with the same values.
pub struct Part<'a> {
    /// The shared values: the partition key, and a prefix of the clustering key.
    pub key: Vec<Bytes>,
    /// Computes the rows.
    pub rows: Box<dyn Fn() -> Result<Values> + 'a>,
}

/// A part that a page may need, with its partition and the position from which to read it.
type Needed<'a> = (&'a Part<'a>, PartitionKey, Start);

impl Select {
    /// Returns one page of the statement for a table that consists of `rows`. The table has no static columns.
    pub fn run_in_memory(&self, rows: Values, options: &Options) -> Result<Rows> {
        let key_len = self.restrictions.partition_len() + self.restrictions.clustering_types().len();
        let parts = rows.into_iter().map(|row| Part {
            key: row.iter().take(key_len).flatten().cloned().collect(),
            rows: Box::new(move || Ok(vec![row.clone()])),
        });
        self.run_on_parts(&parts.collect::<Vec<_>>(), options)
    }

    /// As `run_in_memory`, for a table that consists of `parts`, in any order.
    pub fn run_on_parts(&self, parts: &[Part<'_>], options: &Options) -> Result<Rows> {
        let (mut page, cursor) = Page::start(self, options)?;
        let Some(cursor) = cursor else { return page.finish(self, options, None) };

        let cpu_time = || options.cpu_clock.map_or(Duration::ZERO, |clock| clock());
        let needed = self.needed(parts, &page, &cursor)?;
        let began = cpu_time();
        for (at, (part, partition, start)) in needed.iter().enumerate() {
            if page.is_done_with(partition) {
                continue;
            }
            if cpu_time().saturating_sub(began) > PAGE_CPU_MAX {
                return Err(Error::invalid(format!(
                    "the query on {}.{} takes more than {PAGE_CPU_MAX:?} of CPU time; restrict its key, or page it",
                    self.keyspace(),
                    self.table().name
                )));
            }

            let stored = self.rows_of(part, &page.scope.slices, start)?;
            let is_last = at + 1 == needed.len();
            let meter = options.meter();
            let now_s = options.now_us / 1_000_000;
            let mut rows = &stored[..];
            loop {
                let mut usage = Usage::default();
                match page.take_all(
                    self,
                    &options.context(&meter),
                    StoredRows::Decoded(rows),
                    now_s,
                    is_last,
                    &mut usage,
                )? {
                    Taken::PageFull(next) => return page.finish(self, options, next),
                    Taken::All => break,
                    Taken::Until(_) => rows = &rows[usage.rows as usize..],
                }
            }

            if let Some(last) = stored.last().filter(|_| !is_last && cpu_time().saturating_sub(began) > PAGE_CPU)
                && let Some(next) = page.early_end(&page.skip(self, page.cursor_after(last))?)
            {
                return page.finish(self, options, Some(next));
            }
        }

        page.finish(self, options, None)
    }

    /// The partitions of a statement that is not a scan.
    pub fn named_partitions(&self, options: &Options) -> Result<Vec<PartitionKey>> {
        let meter = options.meter();
        let keys = self.restrictions.partition_keys(&options.context(&meter))?;
        Ok(keys.into_iter().collect())
    }

    /// The parts that may have rows of the page's scope after `cursor`, in the order of the result.
    fn needed<'a>(&self, parts: &'a [Part<'a>], page: &Page, cursor: &Cursor) -> Result<Vec<Needed<'a>>> {
        let direction = self.order.direction;
        let types = self.restrictions.clustering_types();
        let mut located = Vec::new();
        for part in parts {
            let (partition, prefix) = part.key.split_at(self.restrictions.partition_len().min(part.key.len()));
            let partition = PartitionKey::encode(partition, self.table().partition_types())?;
            let first = Bound::before(prefix, types)?;
            let last = Bound::after(prefix, types)?;
            if page.scope.slices.iter().any(|slice| slice.start < last && first < slice.end) {
                let end = RowPosition::At(if direction == Direction::Forward { last } else { first });
                located.push((partition, end, part));
            }
        }
        located.sort_by(|left, right| left.0.cmp(&right.0).then_with(|| left.1.compare(&right.1, direction)));

        let mut needed = Vec::new();
        for (at, target) in page.scope.targets.iter().enumerate().skip(cursor.target) {
            let start = if at == cursor.target { &cursor.start } else { &Start::Beginning };
            let unread =
                located.iter().filter(|(key, end, _)| covers(target, key) && is_after(key, end, start, direction));
            needed.extend(unread.map(|(key, _, part)| (*part, key.clone(), start.clone())));
        }
        Ok(needed)
    }

    /// The rows of a part that lie in `slices` and after `start`, in the order of the result.
    fn rows_of(&self, part: &Part<'_>, slices: &[Slice], start: &Start) -> Result<Vec<ResultRow>> {
        let direction = self.order.direction;
        let mut rows = (part.rows)()?.into_iter().map(|values| self.stored_row(values)).collect::<Result<Vec<_>>>()?;
        rows.retain(|row| {
            let key = row.clustering.clone().filter(|key| is_in_slices(key, slices));
            key.is_some_and(|key| is_after(&row.partition, &RowPosition::After(key), start, direction))
        });
        rows.sort_by(|left, right| direction.order(left.clustering.cmp(&right.clustering)));
        Ok(rows)
    }

    /// A row as a read would return it, except that every collection is one cell.
    fn stored_row(&self, mut values: Vec<Option<Bytes>>) -> Result<ResultRow> {
        let table = self.table();
        let clustering_types = self.restrictions.clustering_types();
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

fn is_after(partition: &PartitionKey, position: &RowPosition, start: &Start, direction: Direction) -> bool {
    match start {
        Start::Beginning => true,
        Start::Behind(token) => partition.token() > *token,
        Start::Resume(resume) => {
            let by_partition = partition.cmp(&resume.position.partition);
            by_partition.then_with(|| position.compare(&resume.position.row, direction)).is_gt()
        }
    }
}
