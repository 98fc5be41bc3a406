//! The section of a part that says which SSTables it supplies to other replicas, and which it borrows from them.
//!
//! ```text
//! sharing      supplied varint | (slice | watermarks) ... | borrowed varint | (slice | supplier u32 | watermarks) ...
//!              | own tables varint | table 16 ... | files varint | (file 16 | supplier u32) ... | snapshot position
//! slice        keyspace varint | vnode varint          watermarks   reconciled i64 | purged i64
//! ```
//!
//! A borrowed vnode's copy is its supplier's SSTables plus the borrower's own log. The borrower's part lists those
//! SSTables like its own, so it needs nothing else of the supplier, and whatever keeps a part's files keeps them too.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{KeyspaceId, NodeId, Result, Stamp, TableId, Vnode};
use trefoil_storage::commitlog::Position;
use trefoil_storage::received::Slice;
use uuid::Uuid;

/// The smallest item of any list of the section.
const ITEM_LEAST_BYTES: usize = 16;

/// A supplier's watermarks of one vnode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermarks {
    /// The reconciled watermark before its snapshot. Every mutation up to it is in the SSTables.
    pub reconciled: Stamp,
    /// The purge watermark after its snapshot; not above `reconciled`.
    pub purged: Stamp,
}

/// The SSTables and vnodes that a part shares with the parts of other replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sharing {
    /// The vnodes that other replicas may borrow.
    pub supplied: BTreeMap<Slice, Watermarks>,
    /// The vnodes of which the node's own SSTables must not be read, each with its supplier.
    pub borrowed: BTreeMap<Slice, (NodeId, Watermarks)>,
    /// The tables that are not borrowed in any vnode. Internal tables never are, and are not listed.
    pub own_tables: BTreeSet<TableId>,
    /// The supplier of each of the part's SSTables that is borrowed.
    pub suppliers: BTreeMap<Uuid, NodeId>,
    /// If anything is borrowed: the log position of the node's own SSTables. The part's position is earlier.
    pub snapshot_position: Position,
}

impl Watermarks {
    /// Whether a record of another replica's log must not be merged with the supplier's SSTables. They have it, or
    /// have purged it together with its tombstone. Log positions cannot tell, because they are per node.
    pub fn supersede(&self, record: &CheckedRecord) -> bool {
        match record.kind() {
            RecordKind::Named(_) => record.stamp() <= self.reconciled,
            RecordKind::Nameless { known_through, .. } => known_through < self.purged,
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.reconciled.0.to_le_bytes());
        out.extend(self.purged.0.to_le_bytes());
    }

    fn read(reader: &mut Reader) -> Result<Watermarks> {
        Ok(Watermarks { reconciled: Stamp(reader.i64()?), purged: Stamp(reader.i64()?) })
    }
}

impl Sharing {
    /// The supplier of a vnode of `table`, or of its ordinary tables, if that is borrowed.
    pub fn supplier(&self, slice: Slice, table: Option<TableId>) -> Option<(NodeId, Watermarks)> {
        let is_own = table.is_some_and(|table| table.is_internal() || self.own_tables.contains(&table));
        self.borrowed.get(&slice).copied().filter(|_| !is_own)
    }

    /// Encodes the section, which is empty if nothing is shared.
    pub(in crate::objects) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if *self == Sharing::default() {
            return out;
        }

        put_varint(&mut out, self.supplied.len() as u64);
        for (slice, watermarks) in &self.supplied {
            put_slice(&mut out, *slice);
            watermarks.put(&mut out);
        }

        put_varint(&mut out, self.borrowed.len() as u64);
        for (slice, (supplier, watermarks)) in &self.borrowed {
            put_slice(&mut out, *slice);
            out.extend(supplier.0.to_le_bytes());
            watermarks.put(&mut out);
        }

        put_varint(&mut out, self.own_tables.len() as u64);
        for table in &self.own_tables {
            out.extend_from_slice(table.0.as_bytes());
        }

        put_varint(&mut out, self.suppliers.len() as u64);
        for (file, supplier) in &self.suppliers {
            out.extend_from_slice(file.as_bytes());
            out.extend(supplier.0.to_le_bytes());
        }

        self.snapshot_position.put(&mut out);
        out
    }

    pub(in crate::objects) fn read(reader: &mut Reader) -> Result<Sharing> {
        let supplied = ascending(reader, |reader| Ok((read_slice(reader)?, Watermarks::read(reader)?)))?;
        let borrowed =
            ascending(reader, |reader| Ok((read_slice(reader)?, (NodeId(reader.u32()?), Watermarks::read(reader)?))))?;
        let own_tables = ascending(reader, |reader| Ok((TableId(Uuid::from_bytes(reader.array()?)), ())))?;
        let suppliers = ascending(reader, |reader| Ok((Uuid::from_bytes(reader.array()?), NodeId(reader.u32()?))))?;
        let own_tables = own_tables.into_keys().collect();
        Ok(Sharing { supplied, borrowed, own_tables, suppliers, snapshot_position: Position::read(reader)? })
    }
}

fn put_slice(out: &mut Vec<u8>, (keyspace, vnode): Slice) {
    put_varint(out, u64::from(keyspace.0));
    put_varint(out, u64::from(vnode.0));
}

fn read_slice(reader: &mut Reader) -> Result<Slice> {
    Ok((KeyspaceId(reader.varint_u32()?), Vnode(reader.varint_u32()?)))
}

fn ascending<K: Ord, V>(reader: &mut Reader, item: impl Fn(&mut Reader) -> Result<(K, V)>) -> Result<BTreeMap<K, V>> {
    let mut items: BTreeMap<K, V> = BTreeMap::new();
    for _ in 0..reader.count(ITEM_LEAST_BYTES)? {
        let (key, value) = item(reader)?;
        if items.last_key_value().is_some_and(|(last, _)| *last >= key) {
            return Err(reader.corrupt("shared vnodes, tables or files are not in ascending order").into());
        }
        items.insert(key, value);
    }
    Ok(items)
}
