//! Describes a node's snapshot as its part of a backup.

use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Identity, Stamp};
use trefoil_storage::commitlog::Position;
use trefoil_storage::snapshot::Snapshot;
use trefoil_storage::sstable::SstableMeta;
use uuid::Uuid;

use crate::objects::{LogChunkHead, Part, StoredFile};

/// Whether a chunk has neither records after a snapshot's `position` nor metadata from after it was made. A part's log
/// starts after the last such chunk.
pub fn precedes(head: &LogChunkHead, position: Position, made_at: Stamp) -> bool {
    head.to <= position && head.made_at < made_at
}

/// The part for a snapshot whose files are uploaded, each with its key's `suffix`. `state` was in force before the
/// snapshot, and so before the cut. Log chunks record later versions with their times.
pub fn part_of(
    identity: Identity,
    backup: Uuid,
    snapshot: &Snapshot,
    state: &ClusterState,
    first_chunk: u64,
    suffix: impl Fn(&SstableMeta) -> Option<u32>,
    now: Stamp,
) -> Part {
    Part {
        cluster: identity.cluster,
        backup,
        node: identity.node,
        vnode_bits: identity.vnode_bits,
        made_at: now.max(Stamp(snapshot.made_at_us)),
        position: snapshot.position,
        first_chunk,
        highest: snapshot.last_stamp().unwrap_or_default(),
        tables: snapshot.tables.clone(),
        files: snapshot.files.iter().map(|meta| StoredFile { meta: meta.clone(), suffix: suffix(meta) }).collect(),
        received: snapshot.received.clone(),
        state: state.encode().into(),
        sections: Default::default(),
    }
}
