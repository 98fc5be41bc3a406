//! Decides how the ring changes. The entries and their effect are in [`crate::metadata`].
//!
//! Everything here is a pure function of the cluster state and of [`Observation`]s, so that the server and the
//! simulation run the same code.

mod duties;
mod observation;
mod observe;

pub use duties::{Duties, lost_while_withdrawn};
pub use observation::{Observation, Observations, VnodeProgress, observed_vnodes};
