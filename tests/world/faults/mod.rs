//! Interface; the bodies follow.

use std::sync::Arc;

use crate::cluster::Cluster;

/// Injects the faults that are switched on, in tasks of its own.
pub struct Faults;

/// No fault begins until this is dropped.
pub struct Calm;

impl Faults {
    pub fn start(_cluster: &Arc<Cluster>) -> Faults {
        Faults
    }

    /// Ends all faults. Returns when every node is started and lost copies are rebuilt. Damaged objects stay damaged.
    pub async fn calm(&self) -> Calm {
        Calm
    }
}
