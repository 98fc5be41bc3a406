//! Selects the writes that a lost region has archived, but never sent to a surviving replica.
//!
//! They are written again with their timestamps, so the tables become what they would be if the region had returned.
//! That cannot revive deleted data while the region is in the ring: a replica that lacks a write holds back the
//! reconciled watermark, and no later tombstone is purged.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_cluster::requests::archived_parts;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::codec::{CheckedRecord, Record, RecordKind};
use trefoil_model::{Result, Stamp, VnodeBits};
use trefoil_storage::received::{ReceivedSet, Slice};

use super::batches::Version;
use crate::objects::LogChunkHead;

/// A surviving replica's watermark and mutation IDs in one vnode.
pub struct Held {
    /// All replicas have every write up to this time.
    pub reconciled: Stamp,
    /// The mutation IDs that this replica has.
    pub names: ReceivedSet,
}

/// The search for some vnodes.
pub struct Unsent {
    bits: VnodeBits,
    held: BTreeMap<Slice, Held>,
}

impl Unsent {
    /// Writes to other vnodes than the `held` ones are ignored.
    pub fn new(bits: VnodeBits, held: BTreeMap<Slice, Held>) -> Unsent {
        Unsent { bits, held }
    }

    /// No write up to this time is missing. `None` without vnodes.
    pub fn since(&self) -> Option<Stamp> {
        self.held.values().map(|held| held.reconciled).min()
    }

    /// Whether a log chunk may have a missing write.
    pub fn concerns(&self, head: &LogChunkHead) -> bool {
        let Some((_, newest)) = head.stamps else { return false };
        let lacks = |held: &Held, names| newest > held.reconciled && !held.names.covers(names);
        head.names.iter().any(|(slice, names)| self.held.get(slice).is_some_and(|held| lacks(held, names)))
    }

    /// The encoded mutations to write for a record; none if another log had it too. The entry of a logged batch stands
    /// for all its parts, so that the batch becomes whole.
    pub fn take(&mut self, record: &CheckedRecord) -> Result<Vec<Bytes>> {
        let RecordKind::Named(name) = record.kind() else { return Ok(Vec::new()) };
        let mutation = Record::decode(record.bytes().clone())?.mutation;
        let slice = (record.keyspace(), self.bits.vnode(MutationView::new(&mutation)?.token()));
        let Some(held) = self.held.get_mut(&slice) else { return Ok(Vec::new()) };
        if record.stamp() <= held.reconciled || held.names.contains(name) {
            return Ok(Vec::new());
        }

        held.names.add(name);
        if !record.table().is_internal() {
            return Ok(vec![mutation]);
        }

        let mut parts = Vec::new();
        for value in Version::in_record(record)?.into_iter().filter_map(|version| version.value) {
            parts.extend(archived_parts(value)?.iter().map(|part| part.mutation().clone()));
        }
        Ok(parts)
    }
}
