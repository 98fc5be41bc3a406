//! The *empty backup*: the base of restores to times before a cluster's first backup.
//!
//! A log that was archived from before the cluster had tables needs no snapshot. Readers derive a part without files
//! from the first chunk of each such log, and a manifest from those parts. Neither is stored, so nothing has to
//! complete first. Quorums, gaps, moves and origins are judged as after any other backup.

use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::catch_up::AHEAD_MAX_US;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Result, Stamp};
use trefoil_storage::received::ReceivedSets;
use uuid::Uuid;

use super::{Listed, ListedPart, LogChunkHead, Manifest, Part, Scope};

/// The ID of every cluster's empty backup. Like any backup's, it begins with a time: zero.
pub const EMPTY_BACKUP: Uuid = Uuid::from_u128(0x0000_0000_0000_7000_8000_0000_0000_ba5e);

/// The number of a commit log's first segment.
const FIRST_SEGMENT: u64 = 1;

/// A node's part, from the `first` chunk of its log. `None` if the node may have had data that the log lacks.
pub fn empty_part(first: &LogChunkHead) -> Result<Option<Part>> {
    let (Some(oldest), Some(newest)) = (first.states.first(), first.states.last()) else { return Ok(None) };
    let state = ClusterState::decode(oldest.state.clone())?;
    // Origins are followed from level 3.
    if state.level() < Level::THREE || has_tables(&state) {
        return Ok(None);
    }

    // Segments that were removed before the first upload leave no gap between two chunks.
    if first.from.segment > FIRST_SEGMENT
        && (first.records > 0 || has_tables(&ClusterState::decode(newest.state.clone())?))
    {
        return Ok(None);
    }

    Ok(Some(Part {
        cluster: first.cluster,
        backup: EMPTY_BACKUP,
        node: first.node,
        vnode_bits: state.ring().vnode_bits(),
        made_at: oldest.applied_at,
        position: first.from,
        first_chunk: first.number,
        highest: Stamp::default(),
        tables: Vec::new(),
        files: Vec::new(),
        received: ReceivedSets::new(),
        state: state.encode().into(),
        sections: Default::default(),
    }))
}

fn has_tables(state: &ClusterState) -> bool {
    state.schema().tables().next().is_some()
}

/// The manifest of the empty backup with these parts, or `None` if there are none.
pub fn empty_manifest(mut parts: Vec<Part>) -> Option<Manifest> {
    parts.cold_sort_by_key(|part| part.node);
    let oldest = parts.iter().min_by_key(|part| part.made_at)?;
    // The first write may come from a node whose clock is behind.
    let cut = Stamp(oldest.made_at.0.saturating_sub(2 * AHEAD_MAX_US));
    let listed = |part: &Part| ListedPart { node: part.node, object: Listed::of(&[]), files: 0, file_bytes: 0 };

    Some(Manifest {
        cluster: oldest.cluster,
        backup: EMPTY_BACKUP,
        name: String::new(),
        tag: "empty".to_owned(),
        scope: Scope::All,
        began_at: cut,
        cut,
        state: oldest.state.clone(),
        parts: parts.iter().map(listed).collect(),
        chunks: Vec::new(),
        absent: Vec::new(),
    })
}
