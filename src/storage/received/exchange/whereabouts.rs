//! Uses the replicas' reports to find who has a mutation that a node missed, and thus whether a hint for it is still
//! useful.

use bytes::Bytes;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{MutationId, NodeId, VnodeBits};

use super::{Arrival, Exchange};
use crate::received::Slice;

/// Which replicas have a mutation that a node has missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Whereabouts {
    /// The node itself has it. Or its incarnation is settled, so every replica that can ever have it does.
    There,
    /// Other replicas have it. The node will fetch it by its ID, or receive it with the whole vnode in a rebuild.
    Elsewhere,
    /// No replica has reported it.
    Nowhere,
}

impl Exchange {
    /// Finds out which replicas have a mutation that `node` has missed.
    pub fn whereabouts(&self, slice: Slice, name: MutationId, node: NodeId) -> Whereabouts {
        let Some(state) = self.slices.get(&slice) else { return Whereabouts::Nowhere };

        let reported = if node == self.own { Some(&state.own) } else { state.counted(node) };
        let is_settled = name.incarnation < state.own.watermarks().of(name.origin);
        if is_settled || reported.is_some_and(|reported| reported.lists(name)) {
            return Whereabouts::There;
        }

        let is_elsewhere = state.own.lists(name) || state.is_reported_by_peer(name);
        if is_elsewhere { Whereabouts::Elsewhere } else { Whereabouts::Nowhere }
    }

    /// Whether `node` has reported the vnode as intact, under the current placement version.
    pub fn has_reported(&self, slice: Slice, node: NodeId) -> bool {
        self.slices.get(&slice).is_some_and(|state| state.counted(node).is_some())
    }

    /// The ID of a record from another replica's log. `None` if the record is too old to be logged: a tombstone that
    /// covers it may have been purged, so it can come only with its whole vnode.
    pub fn id_if_acceptable(&self, record: Bytes, bits: VnodeBits) -> Option<(Slice, MutationId)> {
        let record = CheckedRecord::trusted(record).ok()?;
        let (slice, id) = record.name(bits)?;
        let arrival = self.arrival(slice, id, record.stamp());
        (!matches!(arrival, Arrival::Purged | Arrival::Closed)).then_some((slice, id))
    }
}
