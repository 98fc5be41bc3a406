//! The queries of a [`ClusterState`] about change streams.

use trefoil_model::TableId;

use crate::metadata::{ChangeStream, ClusterState};

impl ClusterState {
    /// The change stream of a table that has the option `changes_kept_s`.
    pub fn change_stream(&self, table: TableId) -> Option<&ChangeStream> {
        self.change_streams.get(table)
    }

    /// All change streams, by ascending table ID.
    pub fn change_streams(&self) -> impl Iterator<Item = (TableId, &ChangeStream)> {
        self.change_streams.iter()
    }
}
