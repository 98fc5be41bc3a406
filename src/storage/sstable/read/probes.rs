//! Asks the filters of many SSTables about partitions in token order, as a compaction does before it purges.
//!
//! Leaves are in token order too. Each is therefore read at most once, and none enters the cache. A root and one leaf
//! are held for each file that spans the current token.

use std::collections::BTreeMap;

use trefoil_model::{PartitionKey, Result, Token};
use uuid::Uuid;

use super::cursor::{Fetch, IndexCursor};
use crate::sstable::reader::Sstable;

/// The index cursors of the files whose filters are being probed.
#[derive(Default)]
pub(crate) struct PartitionProbes {
    /// By the last token and the ID of their file.
    cursors: BTreeMap<(Token, Uuid), IndexCursor>,
}

impl PartitionProbes {
    /// As [`Sstable::may_hold_partition`], but a filter that cannot be read is an error. Blocks.
    pub(crate) fn may_hold(&mut self, file: &Sstable, key: &PartitionKey) -> Result<bool> {
        let Some((_, last)) = file.stats.keys.as_ref().filter(|_| file.spans(key)) else { return Ok(false) };
        while self.cursors.first_key_value().is_some_and(|((end, _), _)| *end < key.token()) {
            self.cursors.pop_first();
        }
        let index = self.cursors.entry((last.token(), file.id)).or_insert_with(|| IndexCursor::new(Fetch::Bypass));
        file.filter_admits_partition(index, key)
    }
}
