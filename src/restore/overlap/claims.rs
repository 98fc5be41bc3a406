//! The rows that conditional writes have changed since a removal. Their conditions did not see the old rows.
//!
//! A stored row does not show how it was written, but the log record of a Paxos commit does. The logs also show
//! the timestamps of deletions that have been purged.

use std::collections::{BTreeMap, BTreeSet};

use crate::codec::{CheckedRecord, PaxosTag, RecordKind};
use crate::model::{ClusteringKey, PartitionKey, TableId, Timestamp, Token, fingerprint};
use crate::{Error, Result};

/// The most rows that are remembered. Each takes about 50 bytes.
const ROWS_MAX: usize = 4_000_000;

/// What the logs show of the writes since a removal.
#[derive(Debug, Default)]
pub struct Claims {
    /// By table and by the hashes of their keys.
    rows: BTreeSet<(TableId, Token, u64)>,
    /// The lowest timestamp of any write, by table.
    pub earliest: BTreeMap<TableId, Timestamp>,
}

impl Claims {
    /// Counts the rows of a record as rows of `table`, if it commits a conditional write.
    pub fn add(&mut self, table: TableId, record: &CheckedRecord) -> Result<()> {
        let mutation = record.mutation()?;
        if let (RecordKind::Named(_), Some(oldest)) = (record.kind(), mutation.oldest()?) {
            self.earliest.entry(table).and_modify(|known| *known = oldest.min(*known)).or_insert(oldest);
        }
        if record.paxos_tag() != Some(PaxosTag::Commit) {
            return Ok(());
        }

        if mutation.static_row.is_some() {
            self.rows.insert((table, record.token(), hash(&[])));
        }
        for row in mutation.rows {
            self.rows.insert((table, record.token(), hash(row?.0)));
        }
        if self.rows.len() > ROWS_MAX {
            return Err(Error::invalid("undo", format!("conditional writes have changed more than {ROWS_MAX} rows")));
        }
        Ok(())
    }

    /// Whether a conditional write has changed any row of a table.
    pub fn has_table(&self, table: TableId) -> bool {
        self.rows.range((table, Token(i64::MIN), 0)..).next().is_some_and(|(first, ..)| *first == table)
    }

    /// Whether a conditional write has changed a row. `None` is the static row.
    pub fn contains(&self, table: TableId, partition: &PartitionKey, row: Option<&ClusteringKey>) -> bool {
        self.rows.contains(&(table, partition.token(), hash(row.map_or(&[][..], |key| &key.bytes()[..]))))
    }
}

fn hash(clustering: &[u8]) -> u64 {
    fingerprint(clustering) as u64
}
