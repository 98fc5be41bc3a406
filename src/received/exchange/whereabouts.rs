//! Uses the replicas' reports to find who has a mutation that a node missed, and thus whether a hint for it is still
//! useful.

use super::Exchange;
use crate::model::{MutationName, NodeId};
use crate::received::Slice;

/// Who has a mutation that a node has missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Whereabouts {
    /// The node itself; or everybody who can ever have it, since its run is settled.
    There,
    /// Others, of whom the node gets it: by its name, or with all the rest where it is being rebuilt.
    Elsewhere,
    /// Nobody has told of it.
    Nowhere,
}

impl Exchange {
    /// Who has a mutation that `node` has missed.
    pub fn whereabouts(&self, slice: Slice, name: MutationName, node: NodeId) -> Whereabouts {
        let Some(state) = self.slices.get(&slice) else { return Whereabouts::Nowhere };
        let told = if node == self.own { Some(&state.own) } else { state.counted(node) };
        let is_settled = name.incarnation < state.own.floors().of(name.origin);
        if is_settled || told.is_some_and(|told| told.lists(name)) {
            return Whereabouts::There;
        }
        let is_elsewhere = state.own.lists(name) || state.is_told(name);
        if is_elsewhere { Whereabouts::Elsewhere } else { Whereabouts::Nowhere }
    }
}
