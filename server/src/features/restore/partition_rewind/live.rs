//! The present rows of one partition, read page by page.

use trefoil_backup::restore::partitions::{KeyedRow, WriteTimes, visible};
use trefoil_cluster::coordinator::{Consistency, PagingState};
use trefoil_cluster::requests::TableView;
use trefoil_model::{LiveColumns, PartitionKey, Row};
use trefoil_proto::v1;

use super::Session;
use crate::coordinate::PartitionPage;
use crate::features::restore::session::RETRY_MAX;

/// Yields the static row first, then the others in clustering order.
pub(super) struct LiveRows<'a> {
    session: &'a Session,
    table: &'a TableView,
    key: &'a PartitionKey,
    level: &'a dyn Fn() -> Consistency,
    page: std::vec::IntoIter<KeyedRow>,
    paging: Option<PagingState>,
    is_last_page: bool,
    /// Whether the partition has had a visible row so far.
    pub(super) has_rows: bool,
    /// The write times of the cells and deletions that were read so far.
    pub(super) times: WriteTimes,
}

impl<'a> LiveRows<'a> {
    pub(super) fn new(
        session: &'a Session,
        table: &'a TableView,
        key: &'a PartitionKey,
        level: &'a dyn Fn() -> Consistency,
    ) -> LiveRows<'a> {
        let page = Vec::new().into_iter();
        let times = WriteTimes::default();
        LiveRows { session, table, key, level, page, paging: None, is_last_page: false, has_rows: false, times }
    }

    fn read_page(&mut self) -> Result<(), v1::Error> {
        let read = || self.session.lane.read(self.table, self.key, self.paging.clone(), (self.level)());
        let PartitionPage { page, times, .. } = self.session.retrying(RETRY_MAX, read)?;

        let columns = LiveColumns::of(&self.table.table);
        let now_s = page.now_s;
        let mut rows: Vec<KeyedRow> = Vec::with_capacity(page.rows.len() + 1);
        for result in page.rows {
            // Every result repeats the static row.
            if !std::mem::replace(&mut self.has_rows, true) {
                let static_row = result.static_row.and_then(|row| visible(Row::clone(&row), &columns, now_s));
                rows.extend(static_row.map(|row| (None, row)));
            }
            if let (Some(key), Some(row)) = (result.clustering, visible(result.row, &columns, now_s)) {
                rows.push((Some(key), row));
            }
        }

        self.times = self.times.union(times);
        self.is_last_page = page.next.is_none();
        (self.page, self.paging) = (rows.into_iter(), page.next);
        Ok(())
    }
}

impl Iterator for LiveRows<'_> {
    type Item = Result<KeyedRow, v1::Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.page.as_slice().is_empty() && !self.is_last_page {
            if let Err(error) = self.read_page() {
                return Some(Err(error));
            }
        }
        self.page.next().map(Ok)
    }
}
