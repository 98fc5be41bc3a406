//! Groups the sorted records by partition, and the partitions into batches of limited size.

use super::spool::Sorted;
use crate::Result;
use crate::codec::{CheckedRecord, PaxosTag, Reversal};
use crate::model::{PartitionKey, Token};

/// The most records of one partition, in bytes. They take several times as much while they are compared.
pub(super) const PARTITION_BYTES_MAX: usize = 128 << 20;

/// About what a record takes in memory besides its bytes.
const RECORD_OVERHEAD_BYTES: usize = 128;

/// The records of one partition since the base backup.
pub struct PartitionLog {
    pub(super) key: PartitionKey,
    /// Empty if they exceed the limit.
    pub(super) records: Vec<CheckedRecord>,
    /// Whether one of them has read a row, or is of another revert.
    pub(super) may_have_races: bool,
    bytes: usize,
    is_selected: bool,
}

/// The partitions that have a selected mutation, in token order.
pub struct Batches {
    reversal: Reversal,
    records: Sorted,
    memory_bytes: usize,
}

impl PartitionLog {
    /// Its key.
    pub fn key(&self) -> &PartitionKey {
        &self.key
    }

    fn add(&mut self, record: CheckedRecord) {
        self.bytes += record.bytes().len() + RECORD_OVERHEAD_BYTES;
        if self.bytes > PARTITION_BYTES_MAX { self.records = Vec::new() } else { self.records.push(record) }
    }
}

impl Batches {
    pub(super) fn new(reversal: Reversal, records: Sorted, memory_bytes: usize) -> Batches {
        Batches { reversal, records, memory_bytes }
    }

    /// How much of [`super::Collector::bytes`] was read.
    pub fn bytes_read(&self) -> u64 {
        self.records.bytes_read
    }

    /// The next partitions with a token above `after`, ascending; none at the end. No token spans two batches.
    pub fn next_batch(&mut self, after: Option<Token>) -> Result<Vec<PartitionLog>> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(token) = self.records.next_token().filter(|_| bytes < self.memory_bytes) {
            for partition in self.partitions_of(token)? {
                if partition.is_selected && Some(token) > after {
                    bytes += partition.bytes;
                    batch.push(partition);
                }
            }
        }
        Ok(batch)
    }

    fn may_race(&self, record: &CheckedRecord) -> Result<bool> {
        match record.reversal() {
            Some(other) => Ok(other != self.reversal),
            None => Ok(record.paxos_tag() == Some(PaxosTag::Commit) || record.mutation()?.has_removal_mark()?),
        }
    }

    fn partitions_of(&mut self, token: Token) -> Result<Vec<PartitionLog>> {
        let mut partitions: Vec<PartitionLog> = Vec::new();
        while let Some(record) = self.records.next_of(token)? {
            let key = record.mutation()?.key;
            let index = partitions.binary_search_by(|known| known.key.bytes()[..].cmp(key)).unwrap_or_else(|index| {
                let key = PartitionKey::with_token(token, key.to_vec().into());
                let log =
                    PartitionLog { key, records: Vec::new(), may_have_races: false, bytes: 0, is_selected: false };
                partitions.insert(index, log);
                index
            });

            let partition = &mut partitions[index];
            partition.is_selected = partition.is_selected || self.reversal.selects(&record)?;
            partition.may_have_races = partition.may_have_races || self.may_race(&record)?;
            partition.add(record);
        }
        Ok(partitions)
    }
}
