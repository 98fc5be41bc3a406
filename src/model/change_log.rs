//! The layout of a change log: the internal table in which replicas keep the recent writes of one table.
//!
//! It has one partition per vnode, ordered by mutation ID. A row holds a part of the mutation, and its timestamp
//! is the HLC timestamp of the write. So all replicas derive equal rows. Rows have no TTL: whole files expire.
//!
//! A record without a mutation ID leaves a *note*: the same rows under an ID of [`NOTE_ORIGIN`]. Notes differ between
//! replicas, and are read only after a gap.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use bytes::Bytes;
use uuid::Uuid;

use super::key::KEY_END;
use super::ordered::COMPONENT;
use super::{
    ClusteringKey, Column, ColumnId, ColumnKind, CompactionOptions, MutationId, NodeId, Order, PartitionKey, Scaling,
    Slice, Stamp, Table, TableId, TableOptions, Token, Type, VnodeBits,
};
use crate::Result;

/// Changes are stored this many seconds longer than their retention.
pub const MARGIN_S: u32 = 3_600;

/// The only regular column, and the last one.
pub const VALUE_COLUMN: ColumnId = ColumnId(6);

/// The maximum number of bytes of a mutation in one row.
pub const PART_BYTES: usize = 64 << 10;

/// The origin in the IDs of notes, which no node has. Their incarnation is the record's HLC timestamp.
pub const NOTE_ORIGIN: NodeId = NodeId(u32::MAX);

/// The number of time windows that a change log spans.
const WINDOWS: u32 = 24;

const TARGET_SIZE_MIB: u32 = 256;

/// Separates the name of the source table from its ID.
const NAME_INFIX: &str = "$changes$";

const KEY_BYTES: usize = 29;

/// One write in a change log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Its mutation ID.
    pub id: MutationId,
    /// Its HLC timestamp.
    pub stamp: Stamp,
    /// The encoded mutation; not validated.
    pub mutation: Bytes,
}

/// The ID of the note of a record.
pub fn note_id(stamp: Stamp, mutation: &[u8]) -> MutationId {
    MutationId { sequence: Token::of(mutation).0 as u64, ..first_note(stamp) }
}

/// The lowest ID that a note from this HLC timestamp on can have.
pub fn first_note(stamp: Stamp) -> MutationId {
    MutationId { origin: NOTE_ORIGIN, incarnation: stamp.0.max(0) as u64, sequence: 0 }
}

/// The change log of `source`. For the store, its name ends with the ID of `source`, and its lateness is
/// the age up to which it keeps rows.
pub fn table(id: TableId, source: &Table) -> Table {
    let lateness_s = source.options.changes_kept_s().saturating_add(MARGIN_S);
    let window_s = NonZeroU32::new(lateness_s / WINDOWS);
    let compaction =
        CompactionOptions::new(vec![Scaling::Tiered(8)], TARGET_SIZE_MIB, window_s).expect("the constants are valid");

    let column = |id, name: &str, ty, kind| Column { id: ColumnId(id), name: name.to_owned(), ty, kind };
    let ascending = ColumnKind::Clustering(Order::Ascending);
    Table {
        id,
        keyspace: source.keyspace,
        name: format!("{}{NAME_INFIX}{}", source.name, source.id),
        version: 1,
        columns: vec![
            column(1, "key", Type::Blob, ColumnKind::PartitionKey),
            column(2, "origin", Type::Int, ascending),
            column(3, "incarnation", Type::BigInt, ascending),
            column(4, "sequence", Type::BigInt, ascending),
            column(5, "part", Type::Int, ascending),
            column(VALUE_COLUMN.0, "value", Type::Blob, ColumnKind::Regular),
        ],
        options: TableOptions { lateness_s, compaction, ..TableOptions::default() },
    }
}

/// The table whose writes the change log of this name holds.
pub fn source_of(name: &str) -> Option<TableId> {
    Uuid::parse_str(name.rsplit_once(NAME_INFIX)?.1).ok().map(TableId)
}

/// The partition of each vnode: the lowest number whose four bytes hash into it.
pub fn partitions(bits: VnodeBits) -> Vec<PartitionKey> {
    let mut keys: Vec<Option<PartitionKey>> = vec![None; bits.count() as usize];
    let mut missing = keys.len();
    let mut number = 0_u32;
    while missing > 0 {
        let bytes = number.to_be_bytes();
        let key = &mut keys[bits.vnode(Token::of(&bytes)).0 as usize];
        if key.is_none() {
            *key = Some(PartitionKey::from_bytes(Bytes::copy_from_slice(&bytes)));
            missing -= 1;
        }
        number += 1;
    }
    keys.into_iter().flatten().collect()
}

/// The clustering key of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartKey {
    /// The ID of the mutation.
    pub id: MutationId,
    /// The index of this part of the mutation, from 0.
    pub part: u16,
    /// The number of parts of the mutation.
    pub parts: u16,
}

impl PartKey {
    /// Encodes the key as order-preserving bytes.
    pub fn encode(self) -> [u8; KEY_BYTES] {
        let mut key = [COMPONENT; KEY_BYTES];
        key[1..5].copy_from_slice(&self.id.origin.0.to_be_bytes());
        key[6..14].copy_from_slice(&self.id.incarnation.to_be_bytes());
        key[15..23].copy_from_slice(&self.id.sequence.to_be_bytes());
        key[24..26].copy_from_slice(&self.part.to_be_bytes());
        key[26..28].copy_from_slice(&self.parts.to_be_bytes());
        key[28] = KEY_END;
        key
    }

    /// `None` unless [`PartKey::encode`] wrote these bytes.
    pub fn decode(key: &[u8]) -> Option<PartKey> {
        if key.len() != KEY_BYTES {
            return None;
        }

        let number =
            |from: usize, to: usize| key[from..to].iter().fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte));
        let origin = NodeId(number(1, 5) as u32);
        let id = MutationId { origin, incarnation: number(6, 14), sequence: number(15, 23) };
        let decoded = PartKey { id, part: number(24, 26) as u16, parts: number(26, 28) as u16 };
        (decoded.encode().as_slice() == key).then_some(decoded)
    }
}

/// The rows of these mutation IDs.
pub fn rows_of(ids: &RangeInclusive<MutationId>) -> Result<Slice> {
    let key = |id: MutationId, part: u16| {
        ClusteringKey::from_bytes(Bytes::copy_from_slice(&PartKey { id, part, parts: part }.encode()))
    };
    Ok(Slice { start: key(*ids.start(), 0)?.before(), end: key(*ids.end(), u16::MAX)?.after() })
}
