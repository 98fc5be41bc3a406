//! The rows that conditional writes have changed since a removal. Their conditions did not see the old rows.
//!
//! A stored row does not show how it was written, but the log record of a Paxos commit does.

use std::collections::BTreeSet;

use crate::codec::{CheckedRecord, PaxosTag};
use crate::model::{ClusteringKey, PartitionKey, TableId, Token, fingerprint};
use crate::{Error, Result};

/// The most rows that are remembered. Each takes about 50 bytes.
const ROWS_MAX: usize = 4_000_000;

/// Rows, by table and by the hashes of their keys.
#[derive(Debug, Default)]
pub struct Claims(BTreeSet<(TableId, Token, u64)>);

impl Claims {
    /// Counts the rows of a record as rows of `table`, if it commits a conditional write. Static columns count only if
    /// the write has no other rows.
    pub fn add(&mut self, table: TableId, record: &CheckedRecord) -> Result<()> {
        if record.paxos_tag() != Some(PaxosTag::Commit) {
            return Ok(());
        }

        let mutation = record.mutation()?;
        if mutation.rows.is_empty() && mutation.static_row.is_some() {
            self.0.insert((table, record.token(), hash(&[])));
        }
        for row in mutation.rows {
            self.0.insert((table, record.token(), hash(row?.0)));
        }
        if self.0.len() > ROWS_MAX {
            return Err(Error::invalid("undo", format!("conditional writes have changed more than {ROWS_MAX} rows")));
        }
        Ok(())
    }

    /// Whether a conditional write has changed a row. `None` is the static row.
    pub fn contains(&self, table: TableId, partition: &PartitionKey, row: Option<&ClusteringKey>) -> bool {
        self.0.contains(&(table, partition.token(), hash(row.map_or(&[][..], |key| &key.bytes()[..]))))
    }
}

fn hash(clustering: &[u8]) -> u64 {
    fingerprint(clustering) as u64
}
