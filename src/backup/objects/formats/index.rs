//! The index of complete backups, which makes listing them a single request. It is derived entirely from the manifests.
//!
//! ```text
//! head   entries varint | (backup 16 | name | tag | scope | began at i64 | cut i64 | bytes varint | objects varint | absent varint) ...
//! ```

use bytes::Bytes;
use trefoil_model::codec::varint::{put_bytes, put_varint};
use trefoil_model::cold::ColdSort;
use trefoil_model::{Result, Stamp};
use uuid::Uuid;

use super::manifest::{Manifest, Scope};
use super::object::{Kind, damaged, open_bare, seal};
use crate::objects::layout;

const ENTRY_LEAST_BYTES: usize = 38;

/// The list of all complete backups, ordered by their cuts, oldest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Index {
    /// The cluster.
    pub cluster: Uuid,
    /// The backups.
    pub entries: Vec<IndexEntry>,
}

/// The summary of one complete backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexEntry {
    /// The backup.
    pub backup: Uuid,
    /// The backup's name.
    pub name: String,
    /// The tag, which says what the backup is kept for.
    pub tag: String,
    /// The tables that it covers.
    pub scope: Scope,
    /// When the backup began.
    pub began_at: Stamp,
    /// The consistent cut. The backup holds every mutation with an HLC timestamp at or before it.
    pub cut: Stamp,
    /// The total size of the objects that it lists, in bytes.
    pub bytes: u64,
    /// The number of objects that it lists.
    pub objects: u64,
    /// The number of nodes that did not take part.
    pub absent: u64,
}

impl IndexEntry {
    /// The index entry for a manifest.
    pub fn of(manifest: &Manifest) -> IndexEntry {
        IndexEntry {
            backup: manifest.backup,
            name: manifest.name.clone(),
            tag: manifest.tag.clone(),
            scope: manifest.scope,
            began_at: manifest.began_at,
            cut: manifest.cut,
            bytes: manifest.bytes(),
            objects: manifest.objects(),
            absent: manifest.absent.len() as u64,
        }
    }
}

impl Index {
    /// Inserts a backup in order, replacing any earlier entry of it.
    pub fn add(&mut self, entry: IndexEntry) {
        self.entries.retain(|known| known.backup != entry.backup);
        self.entries.push(entry);
        self.entries.cold_sort_by_key(|entry| (entry.cut, entry.backup));
    }

    /// Encodes the index as an object.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put_varint(&mut out, self.entries.len() as u64);
        for entry in &self.entries {
            out.extend(entry.backup.as_bytes());
            put_bytes(&mut out, entry.name.as_bytes());
            put_bytes(&mut out, entry.tag.as_bytes());
            entry.scope.put(&mut out);
            out.extend(entry.began_at.0.to_le_bytes());
            out.extend(entry.cut.0.to_le_bytes());
            put_varint(&mut out, entry.bytes);
            put_varint(&mut out, entry.objects);
            put_varint(&mut out, entry.absent);
        }
        seal(Kind::Index, self.cluster, &out, &[])
    }

    /// Reads what [`Index::encode`] wrote.
    pub fn decode(bytes: &Bytes) -> Result<Index> {
        let (cluster, mut reader) = open_bare(Kind::Index, layout::INDEX, bytes)?;
        let reader = &mut reader;

        let mut entries = Vec::new();
        for _ in 0..reader.count(ENTRY_LEAST_BYTES)? {
            entries.push(IndexEntry {
                backup: Uuid::from_bytes(reader.array()?),
                name: reader.text()?,
                tag: reader.text()?,
                scope: Scope::read(reader)?,
                began_at: Stamp(reader.i64()?),
                cut: Stamp(reader.i64()?),
                bytes: reader.varint()?,
                objects: reader.varint()?,
                absent: reader.varint()?,
            });
        }
        reader.end()?;

        if !entries.is_sorted_by(|one, next| (one.cut, one.backup) < (next.cut, next.backup)) {
            return Err(damaged(Kind::Index, layout::INDEX, "backups are not in ascending order"));
        }
        Ok(Index { cluster, entries })
    }
}
