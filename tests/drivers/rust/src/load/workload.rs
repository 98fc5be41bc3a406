//! The operations: prepared writes, conditional writes, reads of one row, wide reads, and queries by an index.

use std::cell::Cell;
use std::rc::Rc;

use scylla::client::session::Session;
use scylla::serialize::row::SerializeRow;
use scylla::statement::Consistency;
use scylla::statement::prepared::PreparedStatement;
use serde::Deserialize;

use super::pace::Operations;
use super::texts;
use super::wide::{self, NEWEST_ROWS, Series};
use crate::Result;

/// Values are slices of this many random bytes, so that they hardly compress.
const POOL_BYTES: usize = 4 << 20;

/// The rows of a range, and of a vector search.
const RANGE_ROWS: i64 = 100;
pub(super) const NEAREST_ROWS: i64 = 10;

/// A table with the rows 0 to `keys - 1`. The plain layout is `key bigint PRIMARY KEY, value blob`.
#[derive(Deserialize)]
pub(super) struct Table {
    name: String,
    keys: i64,
    value_bytes: usize,
    layout: Layout,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Layout {
    Plain,
    /// The indexed column `tag` repeats the key.
    Indexed,
    /// The value is an indexed vector of floats.
    Vectors,
    /// A time series; see [`Series`].
    Series,
    /// Rows of many columns; see [`wide::wide_row`].
    Columns,
    /// Rows of compressible text; see [`texts`].
    Texts,
    /// The table of `trefoil bench --columns N`, for reads. The values are not decoded, so a read costs little here.
    Blobs,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Write,
    Read,
    /// Half reads, half writes.
    Mixed,
    /// Updates with IF EXISTS, which all apply.
    Conditional,
    /// Reads of one row by its tag.
    Lookup,
    /// Reads of the rows in a range of tags.
    Range,
    /// Vector searches. They run at ONE, as Cassandra's always do.
    Nearest,
    /// Reads of the newest rows of a partition of a time series.
    Newest,
    /// Reads of a whole time series, in pages of the driver's default size.
    Scan,
}

pub(super) struct Workload {
    session: Rc<Session>,
    write: PreparedStatement,
    select: PreparedStatement,
    table: Table,
    kind: Kind,
    pool: Vec<u8>,
    /// The key of the last conditional write.
    last_key: Cell<i64>,
}

impl Workload {
    pub(super) async fn prepare(session: Rc<Session>, table: Table, kind: Kind) -> Result<Rc<Workload>> {
        let write = match (kind, table.layout) {
            (Kind::Conditional, _) => format!("UPDATE {} SET value = ? WHERE key = ? IF EXISTS", table.name),
            (_, Layout::Indexed) => format!("INSERT INTO {} (key, value, tag) VALUES (?, ?, ?)", table.name),
            (_, Layout::Plain | Layout::Vectors) => format!("INSERT INTO {} (key, value) VALUES (?, ?)", table.name),
            (_, Layout::Series) => {
                format!("INSERT INTO {} (key, time, reading, status, note) VALUES (?, ?, ?, ?, ?)", table.name)
            }
            (_, Layout::Columns) => wide::wide_insert(&table.name),
            (_, Layout::Texts) => texts::insert(&table.name),
            (_, Layout::Blobs) => format!("INSERT INTO {} (key, c1) VALUES (?, ?)", table.name),
        };
        let write = session.prepare(write).await?;
        let clause = match kind {
            Kind::Lookup => "WHERE tag = ?".to_owned(),
            Kind::Range => "WHERE tag >= ? AND tag < ?".to_owned(),
            Kind::Nearest => format!("ORDER BY value ANN OF ? LIMIT {NEAREST_ROWS}"),
            Kind::Newest => format!("WHERE key = ? LIMIT {NEWEST_ROWS}"),
            Kind::Scan => String::new(),
            Kind::Write | Kind::Read | Kind::Mixed | Kind::Conditional => "WHERE key = ?".to_owned(),
        };
        let columns = match table.layout {
            Layout::Plain | Layout::Indexed | Layout::Vectors => "key, value",
            Layout::Series => "key, time, reading, status, note",
            Layout::Columns | Layout::Texts | Layout::Blobs => "*",
        };
        let mut select = session.prepare(format!("SELECT {columns} FROM {} {clause}", table.name)).await?;
        if let Kind::Nearest = kind {
            select.set_consistency(Consistency::One);
        }
        if let Layout::Blobs = table.layout {
            select.set_use_cached_result_metadata(true);
        }
        let mut pool = vec![0; POOL_BYTES + table.value_bytes];
        rand::fill(pool.as_mut_slice());
        let last_key = Cell::new(rand::random_range(0..table.keys));
        Ok(Rc::new(Workload { session, write, select, table, kind, pool, last_key }))
    }

    fn random_value(&self) -> &[u8] {
        &self.pool[rand::random_range(0..POOL_BYTES)..][..self.table.value_bytes]
    }

    fn random_vector(&self) -> Vec<f32> {
        self.random_value().iter().step_by(size_of::<f32>()).map(|byte| f32::from(*byte) - 127.5).collect()
    }

    async fn write(&self, key: i64) -> Result<()> {
        match self.table.layout {
            Layout::Plain | Layout::Blobs => {
                self.session.execute_unpaged(&self.write, (key, self.random_value())).await?
            }
            Layout::Indexed => self.session.execute_unpaged(&self.write, (key, self.random_value(), key)).await?,
            Layout::Vectors => self.session.execute_unpaged(&self.write, (key, self.random_vector())).await?,
            Layout::Series => self.session.execute_unpaged(&self.write, Series(self.table.keys).row(key)).await?,
            Layout::Columns => self.session.execute_unpaged(&self.write, Vec::from_iter(wide::wide_row(key))).await?,
            Layout::Texts => return texts::write(&self.session, &self.write, key).await,
        };
        Ok(())
    }

    /// A query that finds too few rows is cheap, so it must not count as a success.
    async fn read_rows(&self, values: impl SerializeRow, expected: i64) -> Result<()> {
        let found = self.session.execute_unpaged(&self.select, values).await?.into_rows_result()?.rows_num();
        match found as i64 == expected.min(self.table.keys) {
            true => Ok(()),
            false => Err(format!("a query of {} found {found} rows instead of {expected}", self.table.name).into()),
        }
    }

    /// A write that does not apply is cheap, so it must not count as a success.
    async fn write_if_exists(&self, key: i64) -> Result<()> {
        let rows = self.session.execute_unpaged(&self.write, (self.random_value(), key)).await?.into_rows_result()?;
        match rows.single_row::<(bool,)>()? {
            (true,) => Ok(()),
            (false,) => Err(format!("the update of key {key} of {} was not applied", self.table.name).into()),
        }
    }

    /// A read that finds nothing is cheap, so it must not count as a success.
    async fn read(&self, key: i64) -> Result<()> {
        if let Layout::Columns = self.table.layout {
            return wide::read_wide_row(&self.session, &self.select, key).await;
        }
        if let Layout::Texts = self.table.layout {
            return texts::read(&self.session, &self.select, key).await;
        }
        if let Layout::Blobs = self.table.layout {
            return self.read_rows((key,), 1).await;
        }
        let rows = self.session.execute_unpaged(&self.select, (key,)).await?.into_rows_result()?;
        match rows.maybe_first_row::<(i64, &[u8])>()? {
            Some((found, value)) if found == key && value.len() == self.table.value_bytes => Ok(()),
            _ => Err(format!("key {key} of {} is missing or has a wrong value", self.table.name).into()),
        }
    }
}

impl Operations for Workload {
    fn keys(&self) -> i64 {
        self.table.keys
    }

    /// A random key. Conditional writes take the keys in turn, so that they contend only if the keys are few.
    fn next_key(&self) -> i64 {
        if let Kind::Conditional = self.kind {
            self.last_key.set((self.last_key.get() + 1) % self.table.keys);
            return self.last_key.get();
        }
        rand::random_range(0..self.table.keys)
    }

    async fn operate(&self, key: i64) -> Result<()> {
        match self.kind {
            Kind::Write => self.write(key).await,
            Kind::Mixed if rand::random() => self.write(key).await,
            Kind::Read | Kind::Mixed | Kind::Lookup => self.read(key).await,
            Kind::Range => {
                let first = key.min(self.table.keys - RANGE_ROWS);
                self.read_rows((first, first + RANGE_ROWS), RANGE_ROWS).await
            }
            Kind::Nearest => self.read_rows((self.random_vector(),), NEAREST_ROWS).await,
            Kind::Conditional => self.write_if_exists(key).await,
            Kind::Newest => Series(self.table.keys).read_newest(&self.session, &self.select, key).await,
            Kind::Scan => Series(self.table.keys).scan(&self.session, &self.select).await,
        }
    }
}
