//! The queries of a [`ClusterState`] about keyspaces, tables and types.

use trefoil_model::Keyspace;
use trefoil_model::inert::asked_factors;

use crate::metadata::{ClusterState, Schema};
use crate::ring::Factors;

impl ClusterState {
    /// The keyspaces, tables and types.
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// The replication factors that a keyspace has asked for, in the regions that still have too few zones for them.
    pub fn unmet_factors(&self, keyspace: &Keyspace) -> Factors {
        let mut asked = self.schema.keyspace_options(keyspace.id).map(asked_factors).unwrap_or_default();
        asked.retain(|region, factor| {
            let zones = self.ring().zones_in(region);
            *factor > zones && keyspace.replication.get(region) == Some(&zones)
        });
        asked
    }
}
