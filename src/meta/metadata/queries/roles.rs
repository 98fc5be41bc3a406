//! The queries of a [`ClusterState`] about roles.

use crate::metadata::{ClusterState, Roles};

impl ClusterState {
    /// The roles and their rights.
    pub fn roles(&self) -> &Roles {
        &self.roles
    }
}
