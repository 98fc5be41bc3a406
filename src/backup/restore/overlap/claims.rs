//! The rows that conditional writes have changed since a removal. Their conditions did not see the old rows.
//!
//! A stored row does not show how it was written, but the log record of a Paxos commit does. The logs also show
//! the timestamps of deletions that have been purged, and the rules by which they were.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::codec::{CheckedRecord, PaxosTag, RecordKind};
use trefoil_model::{
    ClusteringKey, Error, PartitionKey, PurgeBy, Result, Table, TableId, Timestamp, Token, fingerprint,
};

/// The most rows that are remembered. Each takes about 50 bytes.
const ROWS_MAX: usize = 4_000_000;

/// The conditional writes and purge risks that the logs show since a removal.
#[derive(Debug, Default)]
pub struct Claims {
    /// The changed rows, as table, token, and a hash of the whole primary key.
    rows: BTreeSet<(TableId, Token, u64)>,
    /// The purge risk of each live table.
    pub purging: BTreeMap<TableId, PurgeRisk>,
}

/// The reasons why a table may have purged a tombstone from after the removal earlier than its present options allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PurgeRisk {
    /// The lowest timestamp of any write.
    pub earliest: Option<Timestamp>,
    /// The lowest lateness under the IDs that it had before the present one, in seconds.
    pub former_lateness_s: Option<u32>,
    /// Whether it has purged by timestamp at any time.
    pub was_by_timestamp: bool,
    /// Whether it received writes under an ID that it had before the present one.
    pub has_former_writes: bool,
}

impl PurgeRisk {
    /// The risk to assume if the logs cannot be read.
    pub const WORST: PurgeRisk = PurgeRisk {
        earliest: Some(Timestamp::MIN),
        former_lateness_s: Some(0),
        was_by_timestamp: true,
        has_former_writes: true,
    };
}

impl Claims {
    /// Notes a `version` that the table `live` has had since the removal, under any ID.
    pub fn add_version(&mut self, live: TableId, version: &Table) {
        let risk = self.purging.entry(live).or_default();
        risk.was_by_timestamp |= version.options.purge_by == PurgeBy::Timestamp;
        if version.id != live {
            let lateness_s = version.options.lateness_s;
            risk.former_lateness_s = Some(risk.former_lateness_s.map_or(lateness_s, |known| known.min(lateness_s)));
        }
    }

    /// Counts the rows of a record as rows of `table`, if it commits a conditional write.
    pub fn add(&mut self, table: TableId, record: &CheckedRecord) -> Result<()> {
        let mutation = record.mutation()?;
        if record.table() != table {
            self.purging.entry(table).or_default().has_former_writes = true;
        }
        if let (RecordKind::Named(_), Some(oldest)) = (record.kind(), mutation.oldest()?) {
            let earliest = &mut self.purging.entry(table).or_default().earliest;
            *earliest = Some(earliest.map_or(oldest, |known| known.min(oldest)));
        }
        if record.paxos_tag() != Some(PaxosTag::Commit) {
            return Ok(());
        }

        if mutation.static_row.is_some() {
            self.rows.insert((table, record.token(), hash(mutation.key, &[])));
        }
        for row in mutation.rows {
            self.rows.insert((table, record.token(), hash(mutation.key, row?.0)));
        }
        if self.rows.len() > ROWS_MAX {
            return Err(Error::invalid("undo", format!("conditional writes have changed more than {ROWS_MAX} rows")));
        }
        Ok(())
    }

    /// Whether a conditional write has changed a row. `None` is the static row.
    pub fn contains(&self, table: TableId, partition: &PartitionKey, row: Option<&ClusteringKey>) -> bool {
        let clustering = row.map_or(&[][..], |key| &key.bytes()[..]);
        self.rows.contains(&(table, partition.token(), hash(partition.bytes(), clustering)))
    }
}

/// The hash covers the partition key, because different partitions can share a token.
fn hash(partition: &[u8], clustering: &[u8]) -> u64 {
    fingerprint(&[&(partition.len() as u64).to_le_bytes()[..], partition, clustering].concat()) as u64
}
