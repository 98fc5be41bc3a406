//! Decides which objects are read before a rewind begins, and how long nodes keep the SSTables of the others.
//!
//! **Invariant:** an object that is needed after the switch has been read, or its node has *pinned* the same SSTable in
//! a snapshot, from which it repairs the object.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{ClusterState, RewindPhase};
use trefoil_model::TableId;
use uuid::Uuid;

use crate::objects::layout::Key;

const PIN_PREFIX: &str = "rewind-";

const DAY_US: i64 = 24 * 3_600 * 1_000_000;

/// How long a pin waits for its rewind to begin, in microseconds.
const UNUSED_PIN_US: i64 = DAY_US;

/// How long a pin is kept for an undo, in microseconds: seven days, plus up to one day for the load.
const UNDO_PIN_US: i64 = 8 * DAY_US;

/// An object that a rewind or its undo reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RewindObject {
    /// The object's key.
    pub key: String,
    /// The object's length.
    pub bytes: u64,
    /// Whether it is needed after the switch. Damage to any other only stops the load.
    pub is_critical: bool,
}

/// Whether the critical `objects` of one node are too large to be simply read.
pub fn needs_pin(objects: &[RewindObject], budget_bytes: u64) -> bool {
    objects.iter().filter(|object| object.is_critical).map(|object| object.bytes).sum::<u64>() > budget_bytes
}

/// The keys to read: all critical objects whose hashes are not `pinned`, and others as far as the budget allows.
pub fn objects_to_read(mut objects: Vec<RewindObject>, pinned: &BTreeSet<[u8; 32]>, budget_bytes: u64) -> Vec<String> {
    let is_pinned = |key: &str| matches!(Key::parse(key), Some(Key::File(hash, _)) if pinned.contains(&hash));
    let is_optional = |object: &RewindObject| !object.is_critical || is_pinned(&object.key);
    objects.sort_by_cached_key(|object| (is_optional(object), !object.is_critical));

    let mut left = budget_bytes;
    let mut keys = Vec::new();
    for object in objects {
        if object.bytes <= left || !is_optional(&object) {
            left = left.saturating_sub(object.bytes);
            keys.push(object.key);
        }
    }
    keys
}

/// The name of the snapshot that pins a table's SSTables for a rewind.
pub fn pin_name(rewind: Uuid, table: TableId) -> String {
    format!("{PIN_PREFIX}{rewind}.{}", table.0)
}

/// The rewind that a snapshot is a pin of.
pub fn rewind_of_pin(name: &str) -> Option<Uuid> {
    let (rewind, table) = name.strip_prefix(PIN_PREFIX)?.split_once('.')?;
    Uuid::try_parse(table).and(Uuid::try_parse(rewind)).ok()
}

/// Whether a pin of this age is no longer needed.
pub fn has_pin_expired(rewind: Uuid, age_us: i64, state: &ClusterState) -> bool {
    match state.rewinds().get(rewind) {
        None => age_us > UNUSED_PIN_US,
        Some((_, RewindPhase::Loading)) => false,
        Some((_, RewindPhase::Cancelled)) => true,
        Some((known, RewindPhase::Complete)) => {
            state.loads().catch_up(rewind).is_none() && (known.undo_backup.is_none() || age_us > UNDO_PIN_US)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeSet, RewindObject, needs_pin, objects_to_read};
    use crate::objects::layout;

    #[test]
    fn a_critical_object_is_read_unless_it_is_pinned() {
        let key = |number: u8| layout::file(&[number; 32], None);
        let objects = [1, 2, 3].map(|number| RewindObject { key: key(number), bytes: 10, is_critical: number > 1 });
        let read = |budget_bytes| objects_to_read(objects.to_vec(), &BTreeSet::from([[2; 32]]), budget_bytes);
        assert_eq!(read(0), [3].map(key));
        assert_eq!(read(29), [3, 2].map(key));
        assert_eq!(read(30), [3, 2, 1].map(key));
        assert!(needs_pin(&objects, 19) && !needs_pin(&objects, 20));
    }
}
