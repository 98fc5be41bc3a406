//! The entry that restores roles and settings, usually together with the beginning of a restore of tables.
//!
//! ```text
//!  112 service restored   count varint | entry bytes ...
//! ```
//!
//! **Invariant:** its parts take effect together or not at all, so no crash leaves a role without its grants.

use trefoil_model::Result;
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};

use crate::metadata::encoding::parts;
use crate::metadata::{Applied, ClusterState, Entry, Reason, Refusal, RepairChange, Verdict};

/// The kind of [`Entry::ServiceRestored`].
pub(in crate::metadata) const KIND: u8 = 112;

/// Appends the kind and the body of the entry.
pub(in crate::metadata) fn put(out: &mut Vec<u8>, entries: &[Entry]) {
    out.push(KIND);
    put_varint(out, entries.len() as u64);
    for entry in entries {
        put_bytes(out, &entry.encode());
    }
}

/// Reads the body of the entry.
pub(in crate::metadata) fn read(reader: &mut Reader) -> Result<Entry> {
    let part = |reader: &mut Reader| {
        let bytes = reader.bytes()?;
        // Checked before decoding, which bounds the recursion.
        if bytes.get(1) == Some(&KIND) {
            return Err(reader.corrupt("a restore of roles and settings contains another").into());
        }
        Entry::decode(bytes)
    };
    Ok(Entry::ServiceRestored(parts::list(reader, part)?))
}

impl ClusterState {
    pub(in crate::metadata) fn restore_service(&mut self, entries: &[Entry]) -> Verdict {
        let mut next = self.clone();
        let mut applied = Applied::AlreadySo;
        for entry in entries {
            let step = match entry {
                Entry::RestoreBegun { begun, .. } if self.loads().closed().contains_key(&begun.restore) => {
                    return Ok(Applied::AlreadySo);
                }
                Entry::RestoreBegun { begun, keyspace_options } => next.begin_restore(begun, keyspace_options),
                Entry::Role(change) => next.edit_roles().change_role(change),
                Entry::Certificates(change) => next.edit_roles().change_certificates(change),
                Entry::Limits(change) => next.limits.apply(&next.schema, &next.roles, change),
                Entry::Settings(changes) => next.settings.apply(changes),
                Entry::Repair(
                    change @ (RepairChange::Schedule { window_s: Some(_), .. }
                    | RepairChange::NightlyIncremental { .. }),
                ) => next.edit_repairs().apply(change),
                _ => {
                    let explanation = "only tables, roles, limits, settings and the repair schedule can be restored";
                    Err(Refusal::new(Reason::BadOption, "restore", explanation))
                }
            };
            if step? == Applied::Changed {
                applied = Applied::Changed;
            }
        }

        *self = next;
        Ok(applied)
    }
}
