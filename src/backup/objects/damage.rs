//! Records of damaged or missing objects in a bucket, and what follows from them.
//!
//! A record has its object's key after `damage/`. Its content is a human-readable reason, and is never parsed. Nodes
//! may not delete, so they close a record by shortening it to one byte. One listing therefore shows all known damage.
//!
//! **Invariant:** a record is only a hint. Nothing is overwritten, refused or skipped before its object is read again.

use bytes::Bytes;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{Corrupt, Error, Result, Stamp};
use uuid::Uuid;

use super::layout::Key;
use super::{IndexEntry, Intent, LogChunk, Manifest, Part, Scope};

/// The key prefix of all damage records.
pub const RECORDS: &str = "damage/";

/// The content of a record whose object is intact again.
pub const CLOSED: &[u8] = b"\n";

/// The tag of a backup that replaces a damaged one.
pub const DAMAGE_TAG: &str = "damage";

/// Whether the key is that of an SSTable, a log chunk, a part or a manifest.
pub fn is_backup_object(key: &str) -> bool {
    matches!(Key::parse(key), Some(Key::File(..) | Key::LogChunk(..) | Key::Part(..) | Key::Manifest(_)))
}

/// The key of an object's record.
pub fn record_of(object: &str) -> String {
    format!("{RECORDS}{object}")
}

/// The key of the object that a record is about, or `None` if `record` is not the key of a record.
pub fn object_of(record: &str) -> Option<&str> {
    record.strip_prefix(RECORDS).filter(|key| is_backup_object(key))
}

/// Fails if these are not the bytes that were stored under `key`. An intact object of a newer format passes.
pub fn check_object(key: &str, bytes: &Bytes) -> Result<()> {
    let decoded = match Key::parse(key) {
        Some(Key::File(hash, _)) if Sha256::of(bytes) != hash => Err(Corrupt::new("object", "SHA-256 mismatch").into()),
        Some(Key::LogChunk(..)) => LogChunk::decode(key, bytes).and_then(|chunk| chunk.for_each(|_| Ok(()))),
        Some(Key::Part(..)) => Part::decode(key, bytes).map(drop),
        Some(Key::Manifest(_)) => Manifest::decode(key, bytes).map(drop),
        _ => Ok(()),
    };

    let is_sealed = || bytes.split_last_chunk::<32>().is_some_and(|(body, hash)| Sha256::of(body) == *hash);
    match decoded {
        Err(Error::Version { .. }) if is_sealed() => Ok(()),
        other => other,
    }
}

/// Takes the place of a prune's ID in the choice of another key for a damaged SSTable, so all backups choose the same.
pub fn replacement_id(key: &str) -> Uuid {
    let hash = Sha256::of(key);
    Uuid::from_bytes(std::array::from_fn(|at| hash[at]))
}

/// The backups that restores start from by default, oldest first: the newest full one, and a later checkpoint.
pub fn newest_bases(entries: &[IndexEntry]) -> Vec<Uuid> {
    let full = entries.iter().rfind(|entry| entry.is_full());
    let last = entries.iter().rfind(|entry| entry.is_full_or_checkpoint());
    let mut bases: Vec<Uuid> = full.into_iter().chain(last).map(|entry| entry.backup).collect();
    bases.dedup();
    bases
}

/// Whether a backup may start to replace a damaged one: no full backup is running, and the last attempt was at least
/// `pause_us` ago.
pub fn may_replace(intents: &[Intent], now: Stamp, pause_us: u64) -> bool {
    let is_recent = |intent: &Intent| intent.tag == DAMAGE_TAG && now.0.abs_diff(intent.driven_at.0) < pause_us;
    let mut full = intents.iter().filter(|intent| intent.scope == Scope::All && !intent.is_checkpoint());
    !full.any(|intent| intent.may_complete(now) || is_recent(intent))
}

#[cfg(test)]
mod tests {
    use trefoil_model::NodeId;

    use super::{object_of, record_of};
    use crate::objects::layout;

    #[test]
    fn keys_are_found_in_records() {
        for key in [layout::file(&[7; 32], None), layout::file(&[7; 32], Some(9)), layout::chunk(NodeId(2), 3)] {
            assert_eq!(object_of(&record_of(&key)), Some(key.as_str()));
            assert!(layout::Key::parse(&record_of(&key)).is_none(), "releases must take a record for a foreign key");
        }
        assert_eq!(object_of("damage/index"), None);
    }
}
