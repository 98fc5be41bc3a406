//! The queries of a [`ClusterState`] about roles and their certificates.

use crate::metadata::{ClusterState, Rights, Role};

impl ClusterState {
    /// The effective rights of the role called `name`.
    pub fn rights(&self, name: &str) -> Option<Rights<'_>> {
        self.roles.rights(name)
    }

    /// All roles, by ascending name.
    pub fn roles(&self) -> impl Iterator<Item = (&str, &Role)> {
        self.roles.iter()
    }

    /// The role called `name`.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name)
    }
}
