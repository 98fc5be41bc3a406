//! The queries that [`super::ClusterState`] offers outside this module, in one file for each folder that answers them.
//!
//! Each only delegates to a section, and passes it the other parts of the state that it reads.

mod change_streams;
mod loads;
mod membership;
mod purging;
mod repairs;
mod roles;
mod schema;
mod topology;
