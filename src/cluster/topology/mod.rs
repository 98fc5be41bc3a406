//! Decides how the ring changes. The entries and their effect are in [`trefoil_meta::metadata`].
//!
//! Everything here is a pure function of the cluster state and of [`Observation`]s, so that the server and the
//! simulation run the same code.

mod driver;
mod duties;
pub mod last_copies;
mod limits;
mod observation;
mod observe;
mod planner;
mod progress;
mod seeding;
pub mod sizing;
mod spares;
#[cfg(test)]
mod tests;
pub mod withdrawal;

pub use driver::{Driver, Step};
pub use duties::{Duties, lost_while_withdrawn};
pub use limits::Limits;
pub use observation::{Observation, Observations, VnodeProgress, observed_vnodes};
pub use planner::{Goal, NodeChange, Proposal, plan};
pub use progress::{Progress, Wait, Waiting};
