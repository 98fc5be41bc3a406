//! The queries of a [`ClusterState`] about change streams.

use crate::metadata::{ChangeStreams, ClusterState};

impl ClusterState {
    /// The change streams.
    pub fn change_streams(&self) -> &ChangeStreams {
        &self.change_streams
    }
}
