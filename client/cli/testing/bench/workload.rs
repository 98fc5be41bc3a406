//! One tenant's table, and single operations on it.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use trefoil_driver::{Client, Error as ClientError};
use trefoil_meta::cql;

use super::verify::Verifier;
use crate::cluster::ring::change::retried;
use crate::terminal::error::{Error, Result};

/// The size of the pool of random bytes from which values are sliced.
const POOL_BYTES: usize = 4 << 20;

/// Reads in flight while rows are read back.
const READ_BACK_IN_FLIGHT: usize = 64;

/// A read or write of the row with this key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Write(u64),
    Read(u64),
}

/// Rows to read and write: a `key bigint`, and blobs.
pub struct Workload {
    pub client: Client,
    /// The tenant's name, and its fraction of the load.
    pub name: String,
    pub share: f64,
    pub table: String,
    pub keys: u64,
    pub columns: Vec<String>,
    pub value_bytes: usize,
    /// The random bytes from [`pool`].
    pub pool: Bytes,
    pub verifier: Option<Verifier>,
}

/// The names of this many value columns.
pub fn column_names(columns: u32) -> Vec<String> {
    if columns == 1 { vec!["value".to_owned()] } else { (1..=columns).map(|number| format!("c{number}")).collect() }
}

/// Random bytes for rows of this size.
pub fn pool(row_bytes: usize) -> Bytes {
    let mut pool = vec![0; POOL_BYTES + row_bytes];
    rand::fill(pool.as_mut_slice());
    pool.into()
}

impl Workload {
    /// Creates the table through `admin`, unless it exists.
    pub async fn create_table(&self, admin: &Client, durability: &str) -> Result<()> {
        let table = &self.table;
        let columns = self.columns.join(" blob, ");
        let text = format!(
            "CREATE KEYSPACE IF NOT EXISTS bench;
             CREATE TABLE IF NOT EXISTS {table} (key bigint PRIMARY KEY, {columns} blob)
             WITH durability = '{durability}';"
        );

        let statements = cql::parse(&text).map_err(|error| Error::Statements { file: "bench".to_owned(), error })?;
        for statement in &statements {
            retried(|| admin.apply(statement)).await?;
        }
        Ok(())
    }

    /// Runs one operation.
    pub async fn operate(&self, operation: Operation) -> Result<(), ClientError> {
        match operation {
            Operation::Write(key) => self.write(key).await,
            Operation::Read(key) => self.read(key).await,
        }
    }

    async fn write(&self, key: u64) -> Result<(), ClientError> {
        let verified = self.verifier.as_ref().map(|verifier| (verifier, verifier.next_write(key)));
        let (source, mut begin) = match &verified {
            Some((_, (_, values))) => (values, 0),
            None => (&self.pool, rand::random_range(0..POOL_BYTES)),
        };

        let mut write = self.client.insert(&self.table).key("key", key as i64);
        for column in &self.columns {
            write = write.value(column, source.slice(begin..begin + self.value_bytes));
            begin += self.value_bytes;
        }
        write.send().await?;

        if let Some((verifier, (version, _))) = verified {
            verifier.acknowledge(key, version);
        }
        Ok(())
    }

    async fn read(&self, key: u64) -> Result<(), ClientError> {
        let verified = self.verifier.as_ref().map(|verifier| (verifier, verifier.acknowledged(key)));
        let row = self.client.select(&self.table).key("key", key as i64).one().await?;
        if let Some((verifier, expected)) = verified {
            let values = row.map(|row| self.columns.iter().map(|column| row.bytes(column)).collect());
            let values: Option<Vec<_>> = Option::<Result<_, ClientError>>::transpose(values)?;
            verifier.check(key, expected, values.as_deref());
        }
        Ok(())
    }

    /// With `--verify`, checks every row that has an acknowledged write. After a failed read the remaining rows count
    /// as unread, because each might take a whole timeout.
    pub async fn read_back(&self) {
        let Some(verifier) = &self.verifier else { return };
        let failure = std::cell::OnceCell::new();
        let check = async |key| {
            if failure.get().is_none() {
                let Err(error) = self.read(key).await else { return };
                let _ = failure.set(error);
            }
            if let Some(error) = failure.get() {
                verifier.unread(key, error);
            }
        };

        let written = (0..self.keys).filter(|key| verifier.acknowledged(*key) > 0);
        stream::iter(written).map(check).buffer_unordered(READ_BACK_IN_FLIGHT).count().await;
    }
}
