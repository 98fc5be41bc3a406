//! Decides what to do with a hint that its target rejects as too late.
//!
//! ```text
//!   TOO_LATE ─┬─ another replica has it ──► nothing: the target learns its ID and fetches it as a missing mutation
//!             ├─ no replica has it ───────► log it here under a new mutation ID, and send it to all replicas
//!             └─ ... and it is so old that a tombstone covering it may have been purged ──► discard it
//! ```
//!
//! A node accepts a mutation at or below its closed timestamp only if another replica has reported it. An unreported
//! mutation is therefore void under its ID, however often it is sent. Yet after two failures, this hint may be the only
//! copy of an acknowledged write.

use trefoil_model::Result;
use trefoil_storage::received::exchange::Whereabouts;

/// The action to take for a hint that was rejected as too late.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// Do nothing: a replica that has the mutation will report it.
    Leave,
    /// Give the mutation a new mutation ID. Its cells keep their timestamps.
    NameAnew,
    /// Discard the hint, which is too old for a new mutation ID.
    GiveUp,
}

/// Decides what to do with a record that a node rejected as too late. `allows_new_id` says whether the record may get
/// a new mutation ID.
pub(crate) fn remedy(whereabouts: Whereabouts, allows_new_id: impl Fn() -> Result<bool>) -> Result<Remedy> {
    Ok(match whereabouts {
        Whereabouts::There | Whereabouts::Elsewhere => Remedy::Leave,
        Whereabouts::Nowhere if allows_new_id()? => Remedy::NameAnew,
        Whereabouts::Nowhere => Remedy::GiveUp,
    })
}
