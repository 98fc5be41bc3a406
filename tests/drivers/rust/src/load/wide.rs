//! The tables of the wide reads: a time series, and rows of many columns.
//!
//! Every value follows from its row's key, so that each answer is checked in full.

use std::ops::ControlFlow;

use scylla::client::session::Session;
use scylla::deserialize::row::ColumnIterator;
use scylla::response::PagingState;
use scylla::statement::prepared::PreparedStatement;
use scylla::value::CqlTimestamp;

use crate::Result;

/// The rows of each partition of the time series, and how many of them a read of the newest returns.
const PARTITION_ROWS: i64 = 200;
pub(super) const NEWEST_ROWS: i64 = 100;

const FIRST_TIME_MS: i64 = 1_700_000_000_000;
const INTERVAL_MS: i64 = 60_000;
const NOTES: [&str; 4] = ["within the usual range", "calibrated", "battery is low, replace it this month", "restarted"];

/// The columns of a wide row, its key included.
const COLUMNS: i64 = 100;

/// A row of the time series: key, time, reading, status and note.
type Sample<'a> = (i64, CqlTimestamp, f64, i32, &'a str);

/// A time series with this many rows. They are numbered in the order in which its sensors would write them.
#[derive(Clone, Copy)]
pub(super) struct Series(pub(super) i64);

impl Series {
    fn partitions(self) -> i64 {
        self.0 / PARTITION_ROWS
    }

    pub(super) fn row(self, number: i64) -> Sample<'static> {
        sample(number % self.partitions(), number / self.partitions())
    }

    /// Reads the newest rows of the partition that has the row with this number.
    pub(super) async fn read_newest(self, session: &Session, select: &PreparedStatement, number: i64) -> Result<()> {
        let key = number % self.partitions();
        let result = session.execute_unpaged(select, (key,)).await?.into_rows_result()?;
        let mut rows = result.rows::<Sample>()?;
        for step in (PARTITION_ROWS - NEWEST_ROWS..PARTITION_ROWS).rev() {
            expect(rows.next().transpose()?, Some(sample(key, step)))?;
        }
        expect(rows.next().transpose()?, None)
    }

    /// Reads the whole table, page by page. Each partition must come once, with all its rows, the newest first.
    pub(super) async fn scan(self, session: &Session, select: &PreparedStatement) -> Result<()> {
        let mut rows_left = vec![PARTITION_ROWS; usize::try_from(self.partitions())?];
        let mut paging = ControlFlow::Continue(PagingState::start());
        while let ControlFlow::Continue(state) = paging {
            let (page, next) = session.execute_single_page(select, (), state).await?;
            for row in page.into_rows_result()?.rows::<Sample>()? {
                let row = row?;
                let left = rows_left.get_mut(usize::try_from(row.0)?).ok_or("a scan found a key that nobody wrote")?;
                *left -= 1;
                expect(Some(row), (*left >= 0).then(|| sample(row.0, *left)))?;
            }
            paging = next.into_paging_control_flow();
        }
        match rows_left.iter().sum::<i64>() {
            0 => Ok(()),
            missed => Err(format!("a scan missed {missed} rows").into()),
        }
    }
}

fn sample(key: i64, step: i64) -> Sample<'static> {
    let noise = noise(key, step).unsigned_abs() >> 32;
    let time = CqlTimestamp(FIRST_TIME_MS + step * INTERVAL_MS);
    (key, time, noise as f64 / 1e8, (noise % 7) as i32, NOTES[noise as usize % NOTES.len()])
}

fn expect(found: Option<Sample<'_>>, expected: Option<Sample<'_>>) -> Result<()> {
    if found == expected { Ok(()) } else { Err(format!("expected the row {expected:?}, found {found:?}").into()) }
}

/// The statement that writes a [`wide_row`].
pub(super) fn wide_insert(table: &str) -> String {
    let names: String = (1..COLUMNS).map(|column| format!(", c{column:02}")).collect();
    format!("INSERT INTO {table} (key{names}) VALUES (?{})", ", ?".repeat(COLUMNS as usize - 1))
}

/// The values of a wide row, in the order of `SELECT *`.
pub(super) fn wide_row(key: i64) -> impl Iterator<Item = i64> {
    std::iter::once(key).chain((1..COLUMNS).map(move |column| noise(key, column)))
}

pub(super) async fn read_wide_row(session: &Session, select: &PreparedStatement, key: i64) -> Result<()> {
    let result = session.execute_unpaged(select, (key,)).await?.into_rows_result()?;
    let mut columns = result.single_row::<ColumnIterator>()?;
    for (at, expected) in wide_row(key).enumerate() {
        let found = columns.next().transpose()?.and_then(|column| column.slice);
        if found.is_none_or(|value| value.as_slice() != expected.to_be_bytes()) {
            return Err(format!("column {at} of the wide row {key} is missing or has a wrong value").into());
        }
    }
    Ok(())
}

/// A number that looks random, so that values hardly compress.
pub(super) fn noise(key: i64, index: i64) -> i64 {
    let mixed = (key << 16 | index).wrapping_mul(0x2545_f491_4f6c_dd1d);
    (mixed ^ mixed >> 29).wrapping_mul(0x5851_f42d_4c95_7f2d)
}
