//! A validated record: the only kind that may be logged and applied.
//!
//! **Invariant:** its bytes are a valid record, because every constructor either validates or encodes them. A replica
//! therefore validates a record's rows once, on arrival, and neither the commit log nor the memtable has to reject it.

use bytes::Bytes;

use super::mutation::view::MutationView;
use super::record::{self, HEADER_BYTES, Head, Record, RecordKind, named_anew};
use super::tag::{BATCH_PART_TAGS, PaxosTag, RAISED_TAGS, Reversal};
use crate::{ColumnId, KeyspaceId, Mutation, MutationId, Result, Stamp, TableId, Token, Vnode, VnodeBits};

const MICROS_PER_SECOND: i64 = 1_000_000;

/// An encoded record with the fields that the commit log and the store need. Clones share the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckedRecord {
    bytes: Bytes,
    mutation_at: usize,
    kind: RecordKind,
    keyspace: KeyspaceId,
    stamp: Stamp,
    table: TableId,
    token: Token,
}

impl CheckedRecord {
    /// Validates every byte of a record. Also returns the highest column ID in the mutation, which the receiver
    /// compares with the schema.
    pub fn check(bytes: Bytes) -> Result<(CheckedRecord, Option<ColumnId>)> {
        let record = CheckedRecord::trusted(bytes)?;
        let last_column = record.mutation()?.check()?;
        Ok((record, last_column))
    }

    /// Wraps a record that was validated before it was stored, and whose checksum has been verified. A fault in its
    /// rows is detected only when it is applied.
    pub fn trusted(bytes: Bytes) -> Result<CheckedRecord> {
        let Head { kind, keyspace, stamp, mutation } = Head::decode(&bytes)?;
        let mutation_at = bytes.len() - mutation.len();
        let MutationView { table, key, .. } = MutationView::new(mutation)?;
        let token = Token::of(key);
        Ok(CheckedRecord { bytes, mutation_at, kind, keyspace, stamp, table, token })
    }

    /// Encodes a record.
    pub fn encode(kind: RecordKind, keyspace: KeyspaceId, stamp: Stamp, mutation: &Mutation) -> CheckedRecord {
        let Record { bytes, mutation: encoded, .. } = Record::encode(kind, keyspace, stamp, mutation);
        let mutation_at = bytes.len() - encoded.len();
        let table = mutation.table;
        let token = mutation.key.token();
        CheckedRecord { bytes, mutation_at, kind, keyspace, stamp, table, token }
    }

    /// Encodes a record around a mutation that was encoded here, or checked before.
    pub fn around(
        name: MutationId,
        keyspace: KeyspaceId,
        stamp: Stamp,
        tag: Option<PaxosTag>,
        mutation: &[u8],
    ) -> Result<CheckedRecord> {
        let tags = tag.map(PaxosTag::encode).unwrap_or_default();
        CheckedRecord::trusted(record::around(name, keyspace, stamp, &tags, mutation))
    }

    /// As [`CheckedRecord::around`], for a part of a logged batch.
    pub fn batch_part(name: MutationId, keyspace: KeyspaceId, stamp: Stamp, mutation: &[u8]) -> Result<CheckedRecord> {
        CheckedRecord::trusted(record::around(name, keyspace, stamp, BATCH_PART_TAGS, mutation))
    }

    /// As [`CheckedRecord::around`], for a write of a revert.
    pub fn of_revert(
        name: MutationId,
        keyspace: KeyspaceId,
        stamp: Stamp,
        reversal: Reversal,
        mutation: &[u8],
    ) -> Result<CheckedRecord> {
        CheckedRecord::trusted(record::around(name, keyspace, stamp, &reversal.encode(), mutation))
    }

    /// The revert that has written it, if any.
    pub fn reversal(&self) -> Option<Reversal> {
        Reversal::find(record::tags(&self.bytes))
    }

    /// Whether it is tagged as a part of a logged batch.
    pub fn is_batch_part(&self) -> bool {
        record::tags(&self.bytes) == BATCH_PART_TAGS
    }

    /// The record with another mutation, tagged as a raised write. It needs a new mutation ID before it is logged, and
    /// cluster level 7.
    pub fn raised(&self, mutation: &[u8]) -> Result<CheckedRecord> {
        CheckedRecord::trusted(record::with_body(&self.bytes, RAISED_TAGS, mutation))
    }

    /// Whether it is tagged as a raised write.
    #[inline]
    pub fn is_raised(&self) -> bool {
        self.mutation_at > HEADER_BYTES && record::tags(&self.bytes) == RAISED_TAGS
    }

    /// The record's role in a conditional write, if it has one.
    #[inline]
    pub fn paxos_tag(&self) -> Option<PaxosTag> {
        (self.mutation_at > HEADER_BYTES).then(|| PaxosTag::find(record::tags(&self.bytes))).flatten()
    }

    /// Whether the mutation may get a mutation ID with the HLC timestamp `stamp`: none of its timestamps precedes
    /// `stamp` by more than the table's lateness. A tombstone may be purged once the reconciled watermark has passed
    /// its timestamp by the lateness (`src/storage/compaction/purge.rs`). Older data that arrived after that would be visible
    /// although it was deleted.
    pub fn may_be_named_at(&self, stamp: Stamp, lateness_s: u32) -> Result<bool> {
        let oldest = self.mutation()?.oldest()?;
        let least = stamp.0.saturating_sub(i64::from(lateness_s) * MICROS_PER_SECOND);
        Ok(oldest.is_none_or(|oldest| oldest.0 >= least))
    }

    /// The same mutation with another mutation ID and HLC timestamp. Its cells keep their timestamps.
    pub fn named_anew(&self, name: MutationId, stamp: Stamp) -> CheckedRecord {
        let bytes = named_anew(&self.bytes, self.keyspace, name, stamp);
        CheckedRecord { bytes, kind: RecordKind::Named(name), stamp, ..self.clone() }
    }

    /// The same record for another table of its keyspace. It needs a new mutation ID before it is logged.
    pub fn for_table(&self, table: TableId) -> CheckedRecord {
        let (head, mutation) = self.bytes.split_at(self.mutation_at);
        let bytes = [head, &super::mutation::for_table(mutation, table)[..]].concat().into();
        CheckedRecord { bytes, table, ..self.clone() }
    }

    /// The whole record, as it is logged and sent.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The keyspace vnode and the mutation ID, if the record has an ID.
    pub fn name(&self, bits: VnodeBits) -> Option<((KeyspaceId, Vnode), MutationId)> {
        match self.kind {
            RecordKind::Named(name) => Some((self.slice(bits), name)),
            RecordKind::Nameless { .. } => None,
        }
    }

    /// Its keyspace and the vnode of its token.
    pub fn slice(&self, bits: VnodeBits) -> (KeyspaceId, Vnode) {
        (self.keyspace, bits.vnode(self.token))
    }

    /// The record's mutation ID or, for repair data, its composer and watermark.
    pub fn kind(&self) -> RecordKind {
        self.kind
    }

    /// The keyspace of its table.
    pub fn keyspace(&self) -> KeyspaceId {
        self.keyspace
    }

    /// See [`Record::stamp`].
    pub fn stamp(&self) -> Stamp {
        self.stamp
    }

    /// The table of the mutation.
    pub fn table(&self) -> TableId {
        self.table
    }

    /// The token of its partition.
    pub fn token(&self) -> Token {
        self.token
    }

    /// The bytes of the mutation.
    pub fn encoded_mutation(&self) -> &[u8] {
        &self.bytes[self.mutation_at..]
    }

    /// A view of the encoded mutation.
    pub fn mutation(&self) -> Result<MutationView<'_>> {
        MutationView::new(&self.bytes[self.mutation_at..])
    }
}

/// Lets queue items that contain a record be logged in place, without copying the record.
impl AsRef<CheckedRecord> for CheckedRecord {
    fn as_ref(&self) -> &CheckedRecord {
        self
    }
}
