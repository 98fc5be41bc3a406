//! The manifest of a complete backup.
//!
//! ```text
//! head   backup 16 | name | tag | scope | began at i64 | cut i64 | state bytes
//!        | parts varint | (node u32 | bytes varint | hash 32 | files varint | file bytes varint) ...
//!        | log chunks varint | (node u32 | number u64 | bytes varint | hash 32) ...
//!        | absent varint | (node u32 | why) ...
//! scope  00 all   01 keyspace u32   02 table 16
//! ```

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::{Keyspace, KeyspaceId, NodeId, Result, Stamp, TableId};
use uuid::Uuid;

use super::object::{Kind, damaged, open_bare, seal};
use crate::objects::layout;

const PART_LEAST_BYTES: usize = 39;
const PIECE_LEAST_BYTES: usize = 45;
const ABSENT_LEAST_BYTES: usize = 5;

/// The tables that a backup covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Everything.
    All,
    /// One keyspace.
    Keyspace(KeyspaceId),
    /// One table.
    Table(TableId),
}

impl Scope {
    /// Whether a backup with this scope holds all of `other`, according to `state`.
    pub fn covers(self, other: Scope, state: &ClusterState) -> bool {
        match (self, other) {
            (Scope::All, _) => true,
            (Scope::Keyspace(id), Scope::Table(table)) => {
                state.schema().table(table).is_some_and(|table| table.keyspace == id)
            }
            (scope, other) => scope == other,
        }
    }

    /// The keyspaces that the scope covers, entirely or in part.
    pub fn keyspaces(self, state: &ClusterState) -> impl Iterator<Item = &Keyspace> {
        let concerned = move |keyspace: &&Keyspace| match self {
            Scope::All => true,
            Scope::Keyspace(id) => keyspace.id == id,
            Scope::Table(table) => state.schema().table(table).is_some_and(|table| table.keyspace == keyspace.id),
        };
        state.schema().keyspaces().map(|keyspace| &**keyspace).filter(concerned)
    }

    pub(super) fn put(self, out: &mut Vec<u8>) {
        match self {
            Scope::All => out.push(0),
            Scope::Keyspace(id) => {
                out.push(1);
                out.extend(id.0.to_le_bytes());
            }
            Scope::Table(id) => {
                out.push(2);
                out.extend(id.0.as_bytes());
            }
        }
    }

    pub(in crate::objects) fn read(reader: &mut Reader) -> Result<Scope> {
        match reader.u8()? {
            0 => Ok(Scope::All),
            1 => Ok(Scope::Keyspace(KeyspaceId(reader.u32()?))),
            2 => Ok(Scope::Table(TableId(Uuid::from_bytes(reader.array()?)))),
            kind => Err(reader.corrupt(format!("unknown scope {kind}")).into()),
        }
    }
}

/// The length and hash of an object, as a manifest lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listed {
    /// The length in bytes.
    pub bytes: u64,
    /// Its SHA-256.
    pub hash: [u8; 32],
}

impl Listed {
    /// The length and hash of these bytes.
    pub fn of(bytes: &[u8]) -> Listed {
        Listed { bytes: bytes.len() as u64, hash: Sha256::of(bytes) }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.bytes);
        out.extend(self.hash);
    }

    pub(in crate::objects) fn read(reader: &mut Reader) -> Result<Listed> {
        Ok(Listed { bytes: reader.varint()?, hash: reader.array()? })
    }
}

/// A manifest's entry for one node's part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedPart {
    /// The node that made the part.
    pub node: NodeId,
    /// The length and hash of the part's object.
    pub object: Listed,
    /// The number of files that the part lists.
    pub files: u64,
    /// The total size of these files, in bytes.
    pub file_bytes: u64,
}

/// A manifest's entry for a log chunk that the cut needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedChunk {
    /// The node whose log the chunk belongs to.
    pub node: NodeId,
    /// The chunk's number.
    pub number: u64,
    /// The length and hash of the chunk's object.
    pub object: Listed,
}

/// A node that did not take part in a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Absent {
    /// The node.
    pub node: NodeId,
    /// Why the node did not take part.
    pub reason: String,
}

/// A complete backup. Its log chunks and the files that its parts list hold the effect of every mutation up to the cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// The cluster.
    pub cluster: Uuid,
    /// The backup.
    pub backup: Uuid,
    /// The backup's name, which may be empty.
    pub name: String,
    /// The tag, which says what the backup is kept for. It may be empty.
    pub tag: String,
    /// The tables that it covers.
    pub scope: Scope,
    /// When the backup began.
    pub began_at: Stamp,
    /// The consistent cut. The backup holds every mutation with an HLC timestamp at or before it.
    pub cut: Stamp,
    /// The state of the cluster at the cut.
    pub state: Bytes,
    /// The part of each node that took part, in ascending order of nodes.
    pub parts: Vec<ListedPart>,
    /// The log chunks that the cut needs, in ascending order of node and number.
    pub chunks: Vec<ListedChunk>,
    /// Nodes that did not take part.
    pub absent: Vec<Absent>,
}

impl Manifest {
    /// The object's key.
    pub fn key(&self) -> String {
        layout::backup(self.backup)
    }

    /// Encodes the manifest as an object.
    pub fn encode(&self) -> Bytes {
        let mut out = self.backup.as_bytes().to_vec();
        put_bytes(&mut out, self.name.as_bytes());
        put_bytes(&mut out, self.tag.as_bytes());
        self.scope.put(&mut out);
        out.extend(self.began_at.0.to_le_bytes());
        out.extend(self.cut.0.to_le_bytes());
        put_bytes(&mut out, &self.state);

        put_varint(&mut out, self.parts.len() as u64);
        for part in &self.parts {
            out.extend(part.node.0.to_le_bytes());
            part.object.put(&mut out);
            put_varint(&mut out, part.files);
            put_varint(&mut out, part.file_bytes);
        }

        put_varint(&mut out, self.chunks.len() as u64);
        for chunk in &self.chunks {
            out.extend(chunk.node.0.to_le_bytes());
            out.extend(chunk.number.to_le_bytes());
            chunk.object.put(&mut out);
        }

        put_varint(&mut out, self.absent.len() as u64);
        for Absent { node, reason } in &self.absent {
            out.extend(node.0.to_le_bytes());
            put_bytes(&mut out, reason.as_bytes());
        }

        seal(Kind::Manifest, self.cluster, &out, &[])
    }

    /// Reads what [`Manifest::encode`] wrote, from the object at `key`.
    pub fn decode(key: &str, bytes: &Bytes) -> Result<Manifest> {
        let (cluster, mut reader) = open_bare(Kind::Manifest, key, bytes)?;
        let reader = &mut reader;
        let manifest = Manifest {
            cluster,
            backup: Uuid::from_bytes(reader.array()?),
            name: reader.text()?,
            tag: reader.text()?,
            scope: Scope::read(reader)?,
            began_at: Stamp(reader.i64()?),
            cut: Stamp(reader.i64()?),
            state: reader.bytes()?,
            parts: (0..reader.count(PART_LEAST_BYTES)?).map(|_| read_part(reader)).collect::<Result<_>>()?,
            chunks: (0..reader.count(PIECE_LEAST_BYTES)?).map(|_| read_chunk(reader)).collect::<Result<_>>()?,
            absent: (0..reader.count(ABSENT_LEAST_BYTES)?).map(|_| read_absent(reader)).collect::<Result<_>>()?,
        };
        reader.end()?;

        let parts_ascend = manifest.parts.is_sorted_by(|one, next| one.node < next.node);
        let place = |chunk: &ListedChunk| (chunk.node, chunk.number);
        if key != manifest.key() {
            return Err(damaged(Kind::Manifest, key, "the content does not match the key"));
        }
        if !parts_ascend || !manifest.chunks.is_sorted_by(|one, next| place(one) < place(next)) {
            return Err(damaged(Kind::Manifest, key, "parts or log chunks are not in ascending order"));
        }
        Ok(manifest)
    }

    /// The total size of the objects that it lists, in bytes.
    pub fn bytes(&self) -> u64 {
        let parts = self.parts.iter().map(|part| part.object.bytes + part.file_bytes).sum::<u64>();
        parts + self.chunks.iter().map(|chunk| chunk.object.bytes).sum::<u64>()
    }

    /// The number of objects that it lists. A file that several nodes have counts once for each.
    pub fn objects(&self) -> u64 {
        let parts = self.parts.iter().map(|part| 1 + part.files).sum::<u64>();
        parts + self.chunks.len() as u64
    }
}

fn read_part(reader: &mut Reader) -> Result<ListedPart> {
    let node = NodeId(reader.u32()?);
    let object = Listed::read(reader)?;
    Ok(ListedPart { node, object, files: reader.varint()?, file_bytes: reader.varint()? })
}

fn read_chunk(reader: &mut Reader) -> Result<ListedChunk> {
    Ok(ListedChunk { node: NodeId(reader.u32()?), number: reader.u64()?, object: Listed::read(reader)? })
}

fn read_absent(reader: &mut Reader) -> Result<Absent> {
    Ok(Absent { node: NodeId(reader.u32()?), reason: reader.text()? })
}
