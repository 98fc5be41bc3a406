//! The counter shards that a node keeps across a clean stop, and the file that names them. Level 5.
//!
//! ```text
//! counters   TRFLCNT1 | frame, salt 5, of: stopped | common | {keyspace, vnode: incarnation}
//! ```
//!
//! **Invariant:** a shard is continued only on a copy of its vnode that has been in service since the shard began. The
//! file exists only while the node is stopped, so a crash ends all shards.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::codec::frame::{Framed, put_frame, read_frame};
use crate::codec::wire::{Wire, wire_struct};
use crate::received::Slice;
use crate::{Corrupt, Result};

const MAGIC: &[u8; 8] = b"TRFLCNT1";
const SALT: u64 = 5;

/// The incarnations in the owners of a node's counter shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptShards {
    /// The incarnation of the run that wrote this.
    pub stopped: u64,
    /// That of the shards in most vnodes.
    common: u64,
    /// Those in vnodes that the node has copied since.
    copied: BTreeMap<Slice, u64>,
}

wire_struct!(KeptShards { stopped, common, copied });

/// The incarnation of a run's shards in a vnode that it has given up so many times, given those that it has `kept`.
pub(super) fn shard_incarnation(kept: Option<&KeptShards>, run: u64, slice: Slice, withdrawals: u64) -> u64 {
    match kept.filter(|_| withdrawals == 0) {
        Some(kept) => kept.copied.get(&slice).copied().unwrap_or(kept.common),
        // Incarnations are microseconds and lie a clock bound apart, so the sum is unique.
        None => run + withdrawals,
    }
}

impl KeptShards {
    /// What `run` leaves when it stops. `withdrawals` has the count of every vnode of every keyspace.
    pub fn left_by(kept: Option<&KeptShards>, run: u64, withdrawals: impl Iterator<Item = (Slice, u64)>) -> KeptShards {
        let common = kept.map_or(run, |kept| kept.common);
        let all = withdrawals.map(|(slice, count)| (slice, shard_incarnation(kept, run, slice, count)));
        KeptShards { stopped: run, common, copied: all.filter(|(_, incarnation)| *incarnation != common).collect() }
    }

    /// The bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        put_frame(&mut out, SALT, &self.to_wire());
        out
    }

    /// Reads the output of [`KeptShards::encode`].
    pub fn decode(bytes: Bytes) -> Result<KeptShards> {
        const WHAT: &str = "kept counter shards";
        let frame = if bytes.starts_with(MAGIC) { bytes.slice(MAGIC.len()..) } else { Bytes::new() };
        match read_frame(&frame, SALT) {
            Framed::Whole(payload, taken) if taken == frame.len() => KeptShards::from_wire(WHAT, payload),
            _ => Err(Corrupt::new(WHAT, "wrong magic number, length or checksum").into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{KeyspaceId, Vnode};

    #[test]
    fn a_shard_lasts_through_clean_stops_until_its_vnode_is_copied_again() {
        let slices = [0, 1].map(|vnode| (KeyspaceId(1), Vnode(vnode)));
        let mut kept: Option<KeptShards> = None;
        let mut used = Vec::new();
        for (run, withdrawals) in [(100, [0, 0]), (200, [0, 0]), (300, [0, 2]), (400, [0, 0]), (500, [1, 0])] {
            used.push([0, 1].map(|at| shard_incarnation(kept.as_ref(), run, slices[at], withdrawals[at])));
            kept = Some(KeptShards::left_by(kept.as_ref(), run, slices.into_iter().zip(withdrawals)));
        }
        assert_eq!(used, [[100, 100], [100, 100], [100, 302], [100, 302], [501, 302]]);
    }
}
