//! Object keys under a cluster's prefix. Keys consist only of IDs and numbers, never of a host, address, token or
//! user-chosen name (tests `b079_*`, `b091_*`). Each component has a fixed width and ends with a slash.
//!
//! ```text
//! obj/<2 hex>/<64 hex>[-<8 hex>]      an SSTable, by SHA-256; suffixed if the plain key is marked for deletion
//! log/<node 8 hex>/<number 16 hex>    a chunk of a node's commit log
//! summary/<node>/<last>-<first>       a summary of consecutive chunks; it is not a `Key`
//! part/<backup>/<node 8 hex>          one node's part of a backup
//! backup/<backup>                     the manifest of a complete backup
//! intent/<backup>                     a running backup
//! index                               all complete backups
//! condemned/<prune>                   the objects that a prune has marked for deletion
//! lease                               the prune lease
//! hold/<restore>                      protects a backup while a restore reads it; or the marker of a load
//! ```

use hex::FromHex;
use trefoil_model::NodeId;
use uuid::Uuid;

/// The key of the index of all complete backups.
pub const INDEX: &str = "index";
/// The key of the prune lease.
pub const LEASE: &str = "lease";
/// The key prefix of SSTables.
pub const OBJECTS: &str = "obj/";
/// The key prefix of manifests.
pub const BACKUPS: &str = "backup/";
/// The key prefix of intents.
pub const INTENTS: &str = "intent/";
/// The key prefix of parts.
pub const PARTS: &str = "part/";
/// The key prefix of log chunks.
pub const LOGS: &str = "log/";
/// The key prefix of the lists of objects marked for deletion.
pub const DELETION_LISTS: &str = "condemned/";

/// The key prefix of holds.
pub const HOLDS: &str = "hold/";

/// The prefix of all objects of a cluster in a bucket, which is the cluster's ID.
pub fn cluster_prefix(cluster: Uuid) -> String {
    cluster.to_string()
}

/// The key of a file with this SHA-256.
pub fn file(hash: &[u8; 32], suffix: Option<u32>) -> String {
    let suffix = suffix.map(|suffix| format!("-{suffix:08x}")).unwrap_or_default();
    format!("{OBJECTS}{:02x}/{}{suffix}", hash[0], hex::encode(hash))
}

/// The key of a node's log chunk.
pub fn chunk(node: NodeId, number: u64) -> String {
    format!("{}{number:016x}", log_of(node))
}

/// The key prefix of a node's log chunks.
pub fn log_of(node: NodeId) -> String {
    format!("{LOGS}{:08x}/", node.0)
}

/// Parses the key of a log chunk into its node and number.
pub fn parse_chunk(key: &str) -> Option<(NodeId, u64)> {
    let (node, number) = key.strip_prefix(LOGS)?.split_once('/')?;
    let parsed = (NodeId(u32::from_str_radix(node, 16).ok()?), u64::from_str_radix(number, 16).ok()?);
    // Accept only the canonical form, so that no two keys name the same object.
    (chunk(parsed.0, parsed.1) == key).then_some(parsed)
}

/// A parsed object key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    /// An SSTable: its SHA-256, and the suffix.
    File([u8; 32], Option<u32>),
    /// A chunk of a node's log.
    LogChunk(NodeId, u64),
    /// A node's part of a backup.
    Part(Uuid, NodeId),
    /// The manifest of a complete backup.
    Manifest(Uuid),
    /// The intent of a backup.
    Intent(Uuid),
    /// A prune run's list of objects marked for deletion.
    DeletionList(Uuid),
    /// The hold of a restore.
    Hold(Uuid),
    /// The index of all complete backups.
    Index,
    /// The prune lease.
    Lease,
}

impl Key {
    /// Parses exactly the keys that this module generates. Returns `None` for any other key.
    pub fn parse(key: &str) -> Option<Key> {
        let uuid = |text: &str| Uuid::try_parse(text).ok();
        let node = |text: &str| u32::from_str_radix(text, 16).ok().map(NodeId);
        let parsed = match key.split_once('/') {
            None if key == INDEX => Key::Index,
            None if key == LEASE => Key::Lease,
            None => return None,
            Some(("obj", rest)) => {
                let (_, name) = rest.split_once('/')?;
                let (digits, suffix) = match name.split_once('-') {
                    Some((digits, suffix)) => (digits, Some(u32::from_str_radix(suffix, 16).ok().filter(|n| *n != 0)?)),
                    None => (name, None),
                };
                Key::File(<[u8; 32]>::from_hex(digits).ok()?, suffix)
            }
            Some(("log", _)) => parse_chunk(key).map(|(node, number)| Key::LogChunk(node, number))?,
            Some(("part", rest)) => {
                let (backup, of) = rest.split_once('/')?;
                Key::Part(uuid(backup)?, node(of)?)
            }
            Some(("backup", rest)) => Key::Manifest(uuid(rest)?),
            Some(("intent", rest)) => Key::Intent(uuid(rest)?),
            Some(("condemned", rest)) => Key::DeletionList(uuid(rest)?),
            Some(("hold", rest)) => Key::Hold(uuid(rest)?),
            Some(_) => return None,
        };

        // Accept only the canonical form, so that no two keys name the same object.
        (parsed.text() == key).then_some(parsed)
    }

    /// The key as a string.
    pub fn text(&self) -> String {
        match self {
            Key::File(hash, suffix) => file(hash, *suffix),
            Key::LogChunk(node, number) => chunk(*node, *number),
            Key::Part(backup, node) => part(*backup, *node),
            Key::Manifest(id) => backup(*id),
            Key::Intent(id) => intent(*id),
            Key::DeletionList(prune) => deletion_list(*prune),
            Key::Hold(restore) => hold(*restore),
            Key::Index => INDEX.to_owned(),
            Key::Lease => LEASE.to_owned(),
        }
    }
}

/// The key of a prune run's list of objects marked for deletion.
pub fn deletion_list(prune: Uuid) -> String {
    format!("{DELETION_LISTS}{prune}")
}

/// The key of a restore's hold.
pub fn hold(restore: Uuid) -> String {
    format!("{HOLDS}{restore}")
}

/// The key of a part.
pub fn part(backup: Uuid, node: NodeId) -> String {
    format!("{PARTS}{backup}/{:08x}", node.0)
}

/// The key of the manifest of a backup.
pub fn backup(backup: Uuid) -> String {
    format!("{BACKUPS}{backup}")
}

/// The key of the intent of a backup.
pub fn intent(backup: Uuid) -> String {
    format!("{INTENTS}{backup}")
}

/// Parses the backup's ID from the key of an intent or a manifest. `prefix` is [`INTENTS`] or [`BACKUPS`].
pub fn parse_backup(prefix: &str, key: &str) -> Option<Uuid> {
    let text = key.strip_prefix(prefix)?;
    Uuid::parse_str(text).ok().filter(|parsed| parsed.to_string() == text)
}
