//! The envelope shared by all backup objects other than SSTables.
//!
//! ```text
//! object   magic "TRFLBKP1" | version u32 | kind u8 | cluster 16 | length of the head u64 | head | sha256 of all before
//!          | body | sha256 of all before, if there is a body
//! ```
//!
//! The header ("head") can be read and verified without the body. Each kind of object has its own version.

use std::path::PathBuf;

use bytes::Bytes;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::codec::varint::Reader;
use trefoil_model::{Corrupt, Error, Result};
use uuid::Uuid;

use super::manifest::Listed;

const MAGIC: &[u8; 8] = b"TRFLBKP1";
const VERSION_OLDEST: u32 = 1;
/// The size of the fields that precede the head.
const PREFACE_BYTES: usize = 8 + 4 + 1 + 16 + 8;
const HASH_BYTES: usize = 32;
/// An upper bound on the size of a head.
const HEAD_BYTES_MAX: u64 = 1 << 31;

/// The kind of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// One node's part of a backup.
    Part = 1,
    /// A chunk of a node's log.
    LogChunk = 2,
    /// The manifest of a complete backup.
    Manifest = 3,
    /// The index of all complete backups.
    Index = 4,
    /// The record of a backup that has been started.
    Intent = 5,
    /// A prune run's list of objects marked for deletion.
    DeletionList = 6,
    /// The prune lease.
    Lease = 7,
    /// The hold of a restore, or the marker of a load.
    Hold = 8,
}

impl Kind {
    /// The version that is written.
    fn version(self) -> u32 {
        match self {
            Kind::Part | Kind::LogChunk => 2,
            Kind::Manifest | Kind::Index | Kind::Intent => 1,
            Kind::DeletionList | Kind::Lease | Kind::Hold => 1,
        }
    }

    /// The newest version that is read.
    fn newest(self) -> u32 {
        match self {
            Kind::LogChunk => 5,
            Kind::Hold => super::origin::MARKER_VERSION,
            _ => self.version(),
        }
    }

    /// The name that messages use.
    pub(in crate::objects) fn name(self) -> &'static str {
        match self {
            Kind::Part => "backup part",
            Kind::LogChunk => "log chunk",
            Kind::Manifest => "backup manifest",
            Kind::Index => "backup index",
            Kind::Intent => "backup intent",
            Kind::DeletionList => "list of objects marked for deletion",
            Kind::Lease => "prune lease",
            Kind::Hold => "restore hold",
        }
    }
}

/// An object's head, and the cluster that the object belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    /// The cluster that wrote the object.
    pub cluster: Uuid,
    pub(in crate::objects) version: u32,
    pub(in crate::objects) bytes: Bytes,
    /// The offset at which the body begins.
    body: usize,
}

/// The result of reading a head from the first bytes of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HeadRead {
    /// The complete head.
    Whole(Head),
    /// At least this many bytes of the object are needed.
    Needs(u64),
}

/// Encodes an object in the version that is written by default.
pub(super) fn seal(kind: Kind, cluster: Uuid, head: &[u8], body: &[u8]) -> Bytes {
    seal_as(kind, kind.version(), cluster, head, body)
}

/// Like `seal`, in a given version.
pub(super) fn seal_as(kind: Kind, version: u32, cluster: Uuid, head: &[u8], body: &[u8]) -> Bytes {
    seal_listed(kind, version, cluster, head, body).0
}

/// Like `seal_as`, but also returns the object's length and hash, without a second pass over it.
pub(super) fn seal_listed(kind: Kind, version: u32, cluster: Uuid, head: &[u8], body: &[u8]) -> (Bytes, Listed) {
    let mut out = Vec::with_capacity(PREFACE_BYTES + head.len() + body.len() + 2 * HASH_BYTES);
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&version.to_le_bytes());
    out.push(kind as u8);
    out.extend_from_slice(cluster.as_bytes());
    out.extend_from_slice(&(head.len() as u64).to_le_bytes());

    let mut hash = Sha256::new();
    hash.update(&out);
    for section in [head].into_iter().chain(Some(body).filter(|body| !body.is_empty())) {
        hash.update(section);
        let so_far = hash.clone().finish();
        hash.update(so_far);
        out.extend_from_slice(section);
        out.extend_from_slice(&so_far);
    }

    let listed = Listed { bytes: out.len() as u64, hash: hash.finish() };
    (out.into(), listed)
}

/// Reads and verifies the head of the object at `key`. `bytes` may be only the beginning of the object.
pub(super) fn read_head(kind: Kind, key: &str, bytes: &Bytes) -> Result<HeadRead> {
    if bytes.len() < PREFACE_BYTES {
        return Ok(HeadRead::Needs(PREFACE_BYTES as u64));
    }

    let mut reader = Reader::new(kind.name(), bytes.slice(..PREFACE_BYTES));
    if reader.array::<8>()? != *MAGIC {
        return Err(damaged(kind, key, "bad magic number, expected TRFLBKP1"));
    }

    let version = reader.u32()?;
    if !(VERSION_OLDEST..=kind.newest()).contains(&version) {
        let file = PathBuf::from(key);
        let newest = kind.newest();
        return Err(Error::Version { what: kind.name(), file, found: version, oldest: VERSION_OLDEST, newest });
    }

    let found = reader.u8()?;
    if found != kind as u8 {
        return Err(damaged(kind, key, &format!("unexpected object kind {found}")));
    }

    let cluster = Uuid::from_bytes(reader.array()?);
    let length = reader.u64()?;
    if length > HEAD_BYTES_MAX {
        return Err(damaged(kind, key, &format!("header length {length} exceeds the limit")));
    }

    let end = PREFACE_BYTES + length as usize;
    if bytes.len() < end + HASH_BYTES {
        return Ok(HeadRead::Needs((end + HASH_BYTES) as u64));
    }
    if bytes[end..end + HASH_BYTES] != Sha256::of(&bytes[..end]) {
        return Err(damaged(kind, key, "header checksum mismatch"));
    }
    Ok(HeadRead::Whole(Head { cluster, version, bytes: bytes.slice(PREFACE_BYTES..end), body: end + HASH_BYTES }))
}

/// Verifies the object at `key`, and returns its head and body. `bytes` must be the entire object.
pub(super) fn open(kind: Kind, key: &str, bytes: &Bytes) -> Result<(Head, Bytes)> {
    let HeadRead::Whole(head) = read_head(kind, key, bytes)? else {
        return Err(damaged(kind, key, &format!("truncated at byte {}", bytes.len())));
    };

    if bytes.len() == head.body {
        return Ok((head, Bytes::new()));
    }

    let Some(end) = bytes.len().checked_sub(HASH_BYTES).filter(|end| *end > head.body) else {
        return Err(damaged(kind, key, "the object is truncated"));
    };
    if bytes[end..] != Sha256::of(&bytes[..end]) {
        return Err(damaged(kind, key, "checksum mismatch"));
    }
    let body = bytes.slice(head.body..end);
    Ok((head, body))
}

/// Verifies an object that has no body. Returns its cluster and a reader of its head.
pub(super) fn open_bare(kind: Kind, key: &str, bytes: &Bytes) -> Result<(Uuid, Reader)> {
    open_versioned(kind, key, bytes).map(|(cluster, _, reader)| (cluster, reader))
}

/// Like `open_bare`, but also returns the object's version.
pub(super) fn open_versioned(kind: Kind, key: &str, bytes: &Bytes) -> Result<(Uuid, u32, Reader)> {
    let (head, body) = open(kind, key, bytes)?;
    if !body.is_empty() {
        return Err(damaged(kind, key, "trailing bytes after the end"));
    }
    Ok((head.cluster, head.version, Reader::new(kind.name(), head.bytes)))
}

/// A corruption error about the object at `key`.
pub(in crate::objects) fn damaged(kind: Kind, key: &str, reason: &str) -> Error {
    Corrupt { file: Some(PathBuf::from(key)), ..Corrupt::new(kind.name(), reason) }.into()
}
