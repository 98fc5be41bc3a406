//! The queries that [`super::ClusterState`] offers outside this module, in one file for each folder that answers them.
//!
//! Each returns a section, or passes a section the other parts of the state that it reads.

mod change_streams;
mod loads;
mod membership;
mod purging;
mod repairs;
mod roles;
mod schema;
mod topology;
