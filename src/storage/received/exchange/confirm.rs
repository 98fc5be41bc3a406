//! Checks whether a replica is known to hold given mutations, for repair jobs in reconcile mode.

use trefoil_model::NodeId;

use super::{Exchange, Standing};
use crate::received::Slice;
use crate::received::reported_state::ReportedState;

impl Exchange {
    /// Whether `node` is an intact replica under this placement version and has reported every ID of `wanted`.
    pub fn confirms(&self, slice: Slice, placement: u64, node: NodeId, wanted: &ReportedState) -> bool {
        let Some(state) = self.slices.get(&slice).filter(|state| state.placement == placement) else { return false };
        if node == self.own {
            return state.standing == Standing::Whole;
        }
        state.counted(node).is_some_and(|reported| reported.lacks(wanted).is_empty())
    }
}
