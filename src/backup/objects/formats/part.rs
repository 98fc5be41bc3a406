//! One node's part of a backup: its SSTables, commit log position and received sets.
//!
//! ```text
//! head   backup 16 | node u32 | vnode bits u8 | made at i64 | position | first chunk u64 | highest HLC i64
//!        | tables varint | table ... | files varint | (file, suffix u32, 0: none) ... | sets varint | set ... | state bytes
//!        | sections
//! ```

use bytes::Bytes;
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::{KeyspaceId, NodeId, Result, Stamp, Vnode, VnodeBits};
use trefoil_storage::commitlog::Position;
use trefoil_storage::received::{ReceivedSet, ReceivedSets};
use trefoil_storage::snapshot::TableInfo;
use trefoil_storage::sstable::SstableMeta;
use uuid::Uuid;

use super::object::{Kind, damaged, open_versioned, seal};
use super::sections::PartSections;
use crate::objects::layout;

const TABLE_LEAST_BYTES: usize = 22;
const FILE_LEAST_BYTES: usize = 85;
const SET_LEAST_BYTES: usize = 3;

/// The first version that ends with [`PartSections`].
const VERSION_WITH_SECTIONS: u32 = 2;

/// One node's part of a backup: its files, and the log position from which the files may lack records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The cluster.
    pub cluster: Uuid,
    /// The backup.
    pub backup: Uuid,
    /// The node that made the part.
    pub node: NodeId,
    /// The number of the cluster's vnodes.
    pub vnode_bits: VnodeBits,
    /// When the part was made, by the node's clock.
    pub made_at: Stamp,
    /// Every record of these tables that ends at or before this position of the node's log is in the files.
    pub position: Position,
    /// The number of the node's first log chunk that may hold records which the files lack.
    pub first_chunk: u64,
    /// No record in the files has a later HLC timestamp.
    pub highest: Stamp,
    /// The tables, ascending by id.
    pub tables: Vec<TableInfo>,
    /// The files, ascending by id. They include index files, whose `table` is none of `tables`.
    pub files: Vec<StoredFile>,
    /// The node's received sets for the tables' keyspaces. The files hold all of these mutations that belong to the
    /// tables.
    pub received: ReceivedSets,
    /// The state of the cluster as the node knew it.
    pub state: Bytes,
    /// The token bounds, the sharing and the index files. A part of version 1 has none.
    pub sections: PartSections,
}

/// A file of a part, and its location in the bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredFile {
    /// The file's metadata.
    pub meta: SstableMeta,
    /// The suffix of its key, if any.
    pub suffix: Option<u32>,
}

impl StoredFile {
    /// The object's key.
    pub fn key(&self) -> String {
        layout::file(&self.meta.hash, self.suffix)
    }
}

impl Part {
    /// The object's key.
    pub fn key(&self) -> String {
        layout::part(self.backup, self.node)
    }

    /// Encodes the part as an object.
    pub fn encode(&self) -> Bytes {
        let mut out = self.backup.as_bytes().to_vec();
        out.extend(self.node.0.to_le_bytes());
        out.push(self.vnode_bits.bits());
        out.extend(self.made_at.0.to_le_bytes());
        self.position.put(&mut out);
        out.extend(self.first_chunk.to_le_bytes());
        out.extend(self.highest.0.to_le_bytes());

        put_varint(&mut out, self.tables.len() as u64);
        for table in &self.tables {
            table.put(&mut out);
        }

        put_varint(&mut out, self.files.len() as u64);
        for file in &self.files {
            file.meta.put(&mut out);
            out.extend(file.suffix.unwrap_or(0).to_le_bytes());
        }

        put_sets(&mut out, &self.received);
        put_bytes(&mut out, &self.state);
        self.sections.put(&mut out);
        seal(Kind::Part, self.cluster, &out, &[])
    }

    /// Reads what [`Part::encode`] wrote, from the object at `key`.
    pub fn decode(key: &str, bytes: &Bytes) -> Result<Part> {
        let (cluster, version, mut reader) = open_versioned(Kind::Part, key, bytes)?;
        let reader = &mut reader;
        let part = Part {
            cluster,
            backup: Uuid::from_bytes(reader.array()?),
            node: NodeId(reader.u32()?),
            vnode_bits: read_vnode_bits(reader)?,
            made_at: Stamp(reader.i64()?),
            position: Position::read(reader)?,
            first_chunk: reader.u64()?,
            highest: Stamp(reader.i64()?),
            tables: (0..reader.count(TABLE_LEAST_BYTES)?).map(|_| TableInfo::read(reader)).collect::<Result<_>>()?,
            files: (0..reader.count(FILE_LEAST_BYTES)?).map(|_| read_file(reader)).collect::<Result<_>>()?,
            received: read_sets(reader)?,
            state: reader.bytes()?,
            sections: if version >= VERSION_WITH_SECTIONS {
                PartSections::read(reader)?
            } else {
                PartSections::default()
            },
        };

        reader.end()?;
        part.check(key)?;
        Ok(part)
    }

    fn check(&self, key: &str) -> Result<()> {
        let refuse = |reason: &str| Err(damaged(Kind::Part, key, reason));
        let knows = |file: &StoredFile| self.tables.binary_search_by_key(&file.meta.table, |table| table.id).is_ok();
        if key != self.key() {
            return refuse("the content does not match the key");
        }

        let tables_ascend = self.tables.is_sorted_by(|one, next| one.id < next.id);
        if !tables_ascend || !self.files.is_sorted_by(|one, next| one.meta.id < next.meta.id) {
            return refuse("tables or files are not in ascending order");
        }
        if !self.files.iter().all(|file| knows(file) || self.sections.index_files.contains_key(&file.meta.id)) {
            return refuse("a listed file belongs to an unlisted table");
        }

        let is_sstable = |id: &Uuid| self.file(*id).map(knows);
        let is_pair = |(index, sstable)| is_sstable(index) == Some(false) && is_sstable(sstable) == Some(true);
        if !self.sections.index_files.iter().all(is_pair) {
            return refuse("an index file or its SSTable is not listed");
        }
        Ok(())
    }

    pub(crate) fn file(&self, id: Uuid) -> Option<&StoredFile> {
        self.files.binary_search_by_key(&id, |file| file.meta.id).ok().map(|at| &self.files[at])
    }

    /// The total size of its files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.meta.bytes).sum()
    }
}

fn read_file(reader: &mut Reader) -> Result<StoredFile> {
    let meta = SstableMeta::read(reader)?;
    let suffix = Some(reader.u32()?).filter(|suffix| *suffix != 0);
    Ok(StoredFile { meta, suffix })
}

pub(super) fn read_vnode_bits(reader: &mut Reader) -> Result<VnodeBits> {
    let bits = reader.u8()?;
    VnodeBits::new(bits).ok_or_else(|| reader.corrupt(format!("too many vnode bits: {bits}")).into())
}

pub(super) fn put_sets(out: &mut Vec<u8>, sets: &ReceivedSets) {
    put_varint(out, sets.len() as u64);
    for ((keyspace, vnode), set) in sets {
        put_varint(out, u64::from(keyspace.0));
        put_varint(out, u64::from(vnode.0));
        set.encode(out);
    }
}

pub(super) fn read_sets(reader: &mut Reader) -> Result<ReceivedSets> {
    let mut sets = ReceivedSets::new();
    for _ in 0..reader.count(SET_LEAST_BYTES)? {
        let place = (KeyspaceId(reader.varint_u32()?), Vnode(reader.varint_u32()?));
        if sets.last_key_value().is_some_and(|(last, _)| *last >= place) {
            return Err(reader.corrupt("received sets are not in ascending order").into());
        }
        sets.insert(place, ReceivedSet::decode(reader)?);
    }
    Ok(sets)
}
