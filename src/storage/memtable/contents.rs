//! Counts the partitions and rows of a memtable, for a table's statistics.

use trefoil_model::{PartitionKey, Token};

use super::Memtable;
use super::arena::Arena;
use super::partition::Partition;

/// The number of partitions visited per acquisition of a shard's lock.
const BATCH_PARTITIONS: usize = 256;

/// The statistics of a memtable's partitions with selected tokens.
#[derive(Default)]
pub(crate) struct MemtableContents {
    pub(crate) partitions: u64,
    pub(crate) rows: u64,
    /// The first and the last token.
    pub(crate) tokens: Option<(Token, Token)>,
    /// The large partitions, with their approximate sizes in bytes.
    pub(crate) large: Vec<(PartitionKey, u64)>,
}

impl MemtableContents {
    /// Counts a partition, and returns its size in bytes.
    fn count(&mut self, token: Token, partition: &Partition, arena: &Arena) -> u64 {
        let (rows, bytes) = partition.size(arena);
        let (first, last) = self.tokens.unwrap_or((token, token));
        self.tokens = Some((first.min(token), last.max(token)));
        self.partitions += 1;
        self.rows += rows;
        bytes
    }
}

impl Memtable {
    /// Counts the partitions whose tokens are wanted, and lists those of at least `large_bytes`.
    pub(crate) fn contents(&self, is_wanted: impl Fn(Token) -> bool, large_bytes: u64) -> MemtableContents {
        let mut contents = MemtableContents::default();
        if self.is_empty() {
            return contents;
        }

        for lock in &self.shards {
            let count = lock.read().partitions.len();
            for start in (0..count).step_by(BATCH_PARTITIONS) {
                let shard = lock.read();
                for (token, key, partition) in shard.partitions.starting_at(start).take(BATCH_PARTITIONS) {
                    if !is_wanted(token) {
                        continue;
                    }
                    let bytes = contents.count(token, partition, &shard.arena);
                    if bytes >= large_bytes {
                        contents.large.push((shard.arena.partition_key(token, key), bytes));
                    }
                }
            }

            let shard = lock.read();
            for (key, partition) in shard.partitions.collided().filter(|(key, _)| is_wanted(key.token())) {
                let bytes = contents.count(key.token(), partition, &shard.arena);
                if bytes >= large_bytes {
                    contents.large.push((key.clone(), bytes));
                }
            }
        }
        contents
    }
}
