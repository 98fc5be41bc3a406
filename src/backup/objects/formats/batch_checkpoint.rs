//! The logged batches that were open on a node when it made a log chunk. A restore that searches the
//! log for open batches need not read anything before that chunk.
//!
//! ```text
//! checkpoint  valid from i64 | entries varint | (table 16 | clustering bytes | timestamp i64 | value bytes) ...
//! ```

use bytes::Bytes;
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::{ClusteringKey, Result, Stamp, TableId};
use uuid::Uuid;

const ENTRY_LEAST_BYTES: usize = 26;

/// The live entries of a node's tables of batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchCheckpoint {
    /// Every entry that the node logged before the chunk, and that is not listed, was deleted by this time.
    pub valid_from: Stamp,
    /// The entries.
    pub entries: Vec<BatchEntry>,
}

/// A live row of a table of batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchEntry {
    /// The ID of the table of batches.
    pub table: TableId,
    /// Identifies the batch.
    pub clustering: ClusteringKey,
    /// The timestamp of its cell.
    pub stamp: Stamp,
    /// The encoded parts.
    pub value: Bytes,
}

impl BatchCheckpoint {
    pub(in crate::objects) fn encode(&self) -> Vec<u8> {
        let mut out = self.valid_from.0.to_le_bytes().to_vec();
        put_varint(&mut out, self.entries.len() as u64);
        for BatchEntry { table, clustering, stamp, value } in &self.entries {
            out.extend_from_slice(table.0.as_bytes());
            put_bytes(&mut out, clustering.bytes());
            out.extend(stamp.0.to_le_bytes());
            put_bytes(&mut out, value);
        }
        out
    }

    pub(in crate::objects) fn decode(bytes: Bytes) -> Result<BatchCheckpoint> {
        let mut reader = Reader::new("checkpoint of logged batches", bytes);
        let mut checkpoint = BatchCheckpoint { valid_from: Stamp(reader.i64()?), entries: Vec::new() };
        for _ in 0..reader.count(ENTRY_LEAST_BYTES)? {
            checkpoint.entries.push(BatchEntry {
                table: TableId(Uuid::from_bytes(reader.array()?)),
                clustering: ClusteringKey::from_bytes(reader.bytes()?)?,
                stamp: Stamp(reader.i64()?),
                value: reader.bytes()?,
            });
        }
        reader.end()?;
        Ok(checkpoint)
    }
}
