//! The operations: prepared writes and reads of one row, on the table and keys that `trefoil bench` uses.

use std::rc::Rc;

use scylla::client::session::Session;
use scylla::statement::prepared::PreparedStatement;
use serde::Deserialize;

use crate::Result;

/// Values are slices of this many random bytes, so that they hardly compress.
const POOL_BYTES: usize = 4 << 20;

/// A table of `key bigint PRIMARY KEY, value blob`, with the keys 0 to `keys - 1`.
#[derive(Deserialize)]
pub(super) struct Table {
    name: String,
    keys: i64,
    value_bytes: usize,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Write,
    Read,
    /// Half reads, half writes.
    Mixed,
}

pub(super) struct Workload {
    session: Rc<Session>,
    insert: PreparedStatement,
    select: PreparedStatement,
    table: Table,
    kind: Kind,
    pool: Vec<u8>,
}

impl Workload {
    pub(super) async fn prepare(session: Rc<Session>, table: Table, kind: Kind) -> Result<Rc<Workload>> {
        let insert = session.prepare(format!("INSERT INTO {} (key, value) VALUES (?, ?)", table.name)).await?;
        let select = session.prepare(format!("SELECT key, value FROM {} WHERE key = ?", table.name)).await?;
        let mut pool = vec![0; POOL_BYTES + table.value_bytes];
        rand::fill(pool.as_mut_slice());
        Ok(Rc::new(Workload { session, insert, select, table, kind, pool }))
    }

    pub(super) fn keys(&self) -> i64 {
        self.table.keys
    }

    pub(super) fn random_key(&self) -> i64 {
        rand::random_range(0..self.table.keys)
    }

    pub(super) async fn operate(&self, key: i64) -> Result<()> {
        match self.kind {
            Kind::Write => self.write(key).await,
            Kind::Mixed if rand::random() => self.write(key).await,
            Kind::Read | Kind::Mixed => self.read(key).await,
        }
    }

    async fn write(&self, key: i64) -> Result<()> {
        let value = &self.pool[rand::random_range(0..POOL_BYTES)..][..self.table.value_bytes];
        self.session.execute_unpaged(&self.insert, (key, value)).await?;
        Ok(())
    }

    /// A read that finds nothing is cheap, so it must not count as a success.
    async fn read(&self, key: i64) -> Result<()> {
        let rows = self.session.execute_unpaged(&self.select, (key,)).await?.into_rows_result()?;
        match rows.maybe_first_row::<(i64, &[u8])>()? {
            Some((found, value)) if found == key && value.len() == self.table.value_bytes => Ok(()),
            _ => Err(format!("key {key} of {} is missing or has a wrong value", self.table.name).into()),
        }
    }
}
