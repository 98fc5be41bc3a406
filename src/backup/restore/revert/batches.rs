//! Groups the sorted records by partition, and the partitions into batches of limited size.

use trefoil_model::codec::{CheckedRecord, PaxosTag, Reversal};
use trefoil_model::{PartitionKey, Result, Token};

use super::scope::Scope;
use super::selects;
use super::spool::Sorted;
use crate::restore::partitions::Backdating;

/// The most records of one partition that matter to a revert, in bytes.
pub(super) const PARTITION_BYTES_MAX: usize = 128 << 20;

/// The approximate memory overhead of a record, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 128;

/// The approximate memory of one slice of a scope, in bytes.
const SLICE_BYTES: usize = 128;

/// The number of partitions that are compared at once. They share the memory for decoded rows.
const PARTITIONS_AT_ONCE: usize = 16;

/// The records of one partition since the base backup, except plain writes to rows that are not reverted.
pub struct PartitionLog {
    pub(super) key: PartitionKey,
    /// The records. Empty if they exceed `PARTITION_BYTES_MAX`.
    pub(super) records: Vec<CheckedRecord>,
    /// Whether one of the records depends on a read of a row, or belongs to another revert.
    pub(super) may_have_races: bool,
    /// Whether a write to any of its rows was dated long before its arrival.
    pub(super) has_lagging_writes: bool,
    pub(super) scope: Scope,
    bytes: usize,
    /// The budget of its batch, in bytes.
    memory_bytes: usize,
}

/// The partitions that have a selected mutation, in token order.
pub struct Batches {
    reversal: Reversal,
    records: Sorted,
    memory_bytes: usize,
}

impl PartitionLog {
    /// The partition key.
    pub fn key(&self) -> &PartitionKey {
        &self.key
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.bytes > PARTITION_BYTES_MAX
    }

    /// The memory for its decoded rows. It grows with the records, which are scanned again whenever it is full.
    pub(super) fn decoded_bytes_max(&self) -> usize {
        (self.memory_bytes / PARTITIONS_AT_ONCE).max(self.bytes / 2)
    }

    fn add(&mut self, record: CheckedRecord) {
        self.bytes += record.bytes().len() + RECORD_OVERHEAD_BYTES;
        if self.is_too_large() { self.records = Vec::new() } else { self.records.push(record) }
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
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(token) = self.records.next_token().filter(|_| bytes < self.memory_bytes) {
            for partition in self.partitions_of(token)? {
                if Some(token) > after {
                    bytes += partition.bytes + partition.scope.slices().len() * SLICE_BYTES;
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

    /// A token's selected records come first, so each partition's scope is complete when its other records arrive.
    fn partitions_of(&mut self, token: Token) -> Result<Vec<PartitionLog>> {
        let mut partitions: Vec<PartitionLog> = Vec::new();
        while let Some(record) = self.records.next_of(token)? {
            let key = record.mutation()?.key;
            let is_selected = selects(&self.reversal, &record)?;
            let index = match partitions.binary_search_by(|known| known.key.bytes()[..].cmp(key)) {
                Ok(index) => index,
                Err(_) if !is_selected => continue,
                Err(index) => {
                    partitions.insert(index, self.empty_log(PartitionKey::with_token(token, key.to_vec().into())));
                    index
                }
            };

            let partition = &mut partitions[index];
            partition.has_lagging_writes = partition.has_lagging_writes || Backdating::lags(&record)?;
            if is_selected {
                partition.scope.add(&record)?;
            } else {
                partition.scope.join();
            }

            // Marks and conditions concern the whole partition.
            let is_tagged = record.reversal().is_some() || record.paxos_tag() == Some(PaxosTag::Commit);
            if is_selected || is_tagged || partition.scope.is_touched_by(&record)? {
                partition.may_have_races = partition.may_have_races || self.may_race(&record)?;
                partition.add(record);
            }
        }

        for partition in &mut partitions {
            partition.scope.join();
        }
        Ok(partitions)
    }

    fn empty_log(&self, key: PartitionKey) -> PartitionLog {
        PartitionLog {
            key,
            records: Vec::new(),
            may_have_races: false,
            has_lagging_writes: false,
            scope: Scope::default(),
            bytes: 0,
            memory_bytes: self.memory_bytes,
        }
    }
}
