//! Snapshots: named sets of hard-linked SSTables, each described by a manifest.
//!
//! ```text
//! snapshots/<id>/<uuid>.sst    a hard link; the data remains until its last link is removed
//! snapshots/<id>/SNAPSHOT      written last; a directory without it is removed at the next start
//! ```
//!
//! Directories are named by ID. The names of the snapshot, its keyspaces and its tables appear only inside the
//! manifest, so a user-chosen name is never interpreted as a path, or a path as a name (tests `b091_*`).
//!
//! **Invariants:**
//!
//! - Every file that a manifest lists is in its directory.
//! - A manifest is either complete or absent. Its links are durable before it is written, and it is durably removed
//!   before they are.
//! - The files contain every mutation whose ID is in `received` and every log record up to `position`, for the tables
//!   in the snapshot.

mod directory;
mod manifest;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use trefoil_model::{ColumnId, Error, Identity, KeyspaceId, Result, Stamp, TableId, Type};
use uuid::Uuid;

use crate::commitlog::Position;
use crate::received::ReceivedSets;
use crate::sstable::SstableMeta;

pub use self::directory::{Damaged, Directory, Draft, Found};
pub use self::manifest::{path, read};

/// Longest name that an operator can give a snapshot, in bytes. Names that the store generates contain the names of a
/// keyspace and a table, and may be longer.
pub const NAME_BYTES_MAX: usize = 255;

/// The contents of a snapshot, as its manifest describes them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The snapshot's ID, which is also the name of its directory.
    pub id: Uuid,
    /// The snapshot's name, which is unique on the node.
    pub name: String,
    /// The time of its creation by the requester's clock, in microseconds since 1970.
    pub made_at_us: i64,
    /// The reason why the snapshot was made.
    pub cause: Cause,
    /// The cluster and the node that the data belongs to.
    pub owner: Identity,
    /// Every commit log record of the tables that ends at or before this position is in the files.
    pub position: Position,
    /// The tables, sorted by id.
    pub tables: Vec<TableInfo>,
    /// The files, sorted by id.
    pub files: Vec<SstableMeta>,
    /// The received sets of the tables' keyspaces. Every mutation of the tables whose ID is in them is in the files.
    pub received: ReceivedSets,
}

/// The suffix of the name of a snapshot whose table was removed while it was loading.
pub(crate) const PARTIAL_SUFFIX: &str = "-partial";

impl Snapshot {
    /// Whether the snapshot's table was removed before a restore had filled it.
    pub fn is_of_loading_table(&self) -> bool {
        matches!(self.cause, Cause::BeforeDrop | Cause::BeforeTruncate) && self.name.ends_with(PARTIAL_SUFFIX)
    }

    /// The total size of the snapshot's files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Whether the snapshot contains this file.
    pub fn holds(&self, file: Uuid) -> bool {
        self.files.binary_search_by_key(&file, |listed| listed.id).is_ok()
    }

    /// The highest HLC timestamp in the snapshot's files; `None` if it has no files.
    pub fn last_stamp(&self) -> Option<Stamp> {
        self.files.iter().map(|file| file.stamps.1).max()
    }
}

/// Why a snapshot was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// An operator requested the snapshot. It is kept until an operator removes it.
    Operator,
    /// The snapshot's table was dropped. The snapshot is kept for a limited time.
    BeforeDrop,
    /// The snapshot's table was truncated. The snapshot is kept for a limited time.
    BeforeTruncate,
    /// The snapshot is part of a backup, and is kept until that is uploaded.
    Backup,
    /// The node had lost data, and its remaining data was about to be replaced from the other replicas. The snapshot is
    /// kept for a limited time.
    BeforeRebuild,
}

impl Cause {
    const ALL: [Cause; 5] =
        [Cause::Operator, Cause::BeforeDrop, Cause::BeforeTruncate, Cause::Backup, Cause::BeforeRebuild];

    /// Whether the store makes such snapshots by itself before it removes data, and also removes them by itself.
    pub fn is_own(self) -> bool {
        matches!(self, Cause::BeforeDrop | Cause::BeforeTruncate | Cause::BeforeRebuild)
    }

    fn code(self) -> u8 {
        match self {
            Cause::Operator => 1,
            Cause::BeforeDrop => 2,
            Cause::BeforeTruncate => 3,
            Cause::Backup => 4,
            Cause::BeforeRebuild => 5,
        }
    }
}

/// The description of a table that is needed to interpret its files without the cluster's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableInfo {
    /// The table.
    pub id: TableId,
    /// The table's keyspace.
    pub keyspace: KeyspaceId,
    /// The table's names and definition.
    pub label: TableLabel,
    /// Column ids and types.
    pub columns: Vec<(ColumnId, Type)>,
}

/// The names and the definition of a table. The store only passes them along, and identifies tables by their ids.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TableLabel {
    /// The keyspace's name.
    pub keyspace: String,
    /// The table's name within the keyspace.
    pub table: String,
    /// The table's version, which rises with each change of the table.
    pub version: u64,
    /// The complete definition, in a format that is opaque to the store.
    pub definition: Bytes,
}

/// Refuses a snapshot name that is blank, is too long, or has control characters, which would garble a terminal. Any
/// other name is valid.
pub fn check_name(name: &str) -> Result<()> {
    let reason = if name.trim().is_empty() {
        "must not be empty".to_owned()
    } else if name.len() > NAME_BYTES_MAX {
        format!("has {} bytes; the limit is {NAME_BYTES_MAX}", name.len())
    } else if name.chars().any(char::is_control) {
        "must not contain control characters".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::invalid("snapshot name", reason))
}
