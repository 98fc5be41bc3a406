//! The system tables that drivers and tools read, and the events that tell drivers to read them again.
//!
//! Nothing here is stored. [`SystemTable::rows`] computes a table from the cluster state and from [`Facts`] that only
//! the running node knows. A region is published as a datacenter and a zone as a rack.

pub(crate) mod auth;
mod catalog;
mod changes;
mod estimates;
mod events;
mod fields;
mod index_info;
mod nodes;
pub(crate) mod options;
mod schema;
mod tokens;
mod traces;
pub(crate) mod view;
mod view_builds;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, TableId, Vnode};
use trefoil_storage::store::VnodeEstimate;
use uuid::Uuid;

use crate::Result;
use crate::select::Part;
use fields::Group;

pub use catalog::{DISTRIBUTED, TRACES, is_computed};
pub use catalog::{SystemTable, is_keyspace, table};
pub use changes::{ChangeKind, SchemaChange, SchemaObject, schema_changes, schema_version, visible_changes};
pub use events::{RingEvent, RingWatcher};
pub use nodes::{CQL_VERSION, Member};
pub(crate) use tokens::ranges;
pub use tokens::tokens;
pub use traces::{TraceSession, time_uuid};
pub use view::Viewer;
pub use view_builds::ViewBuilds;

/// The facts that a node contributes to its system tables.
pub struct Facts<'a> {
    /// The metadata in force.
    pub state: &'a ClusterState,
    /// The [`schema_version`] of `state`.
    pub schema_version: Uuid,
    /// This node.
    pub own: NodeId,
    /// The nodes that have a CQL port, including this one.
    pub members: &'a [Member],
    /// The client that sent the query.
    pub viewer: &'a dyn Viewer,
    /// This node's data of a table.
    pub estimates: &'a dyn Fn(TableId) -> BTreeMap<Vnode, VnodeEstimate>,
}

impl SystemTable {
    /// Whether a query of it waits for the answers of other nodes.
    pub fn asks_other_nodes(&self) -> bool {
        self.has_traces() || self.keyspace == DISTRIBUTED
    }

    /// All rows in any order, each with one value for each column of [`SystemTable::table`].
    pub fn rows(&self, facts: &Facts<'_>) -> Result<Vec<Vec<Option<Bytes>>>> {
        let parts = self.parts(facts, &BTreeSet::new)?;
        Ok(parts.iter().map(|part| (part.rows)()).collect::<Result<Vec<_>>>()?.concat())
    }

    /// Its rows, in parts that are computed on demand: one for each keyspace, table, type, role or node.
    /// `built` returns the table and the name of each index and view that is complete on this node.
    pub fn parts<'a>(
        &'a self,
        facts: &'a Facts<'a>,
        built: &dyn Fn() -> BTreeSet<(TableId, String)>,
    ) -> Result<Vec<Part<'a>>> {
        let name = self.table.name.as_str();
        let groups = match (self.keyspace, name) {
            (catalog::SYSTEM, "IndexInfo") => index_info::groups(facts, &built()),
            (catalog::SYSTEM, "built_views") => view_builds::built(facts, &built()),
            (catalog::SYSTEM, "view_builds_in_progress") => view_builds::in_progress(facts, &built()),
            (catalog::SYSTEM, "local") => vec![Group::of_row(nodes::local(facts))],
            (catalog::SYSTEM, "peers") => nodes::peers(facts).into_iter().map(Group::of_row).collect(),
            (catalog::SYSTEM, "peers_v2") => nodes::peers_v2(facts).into_iter().map(Group::of_row).collect(),
            (catalog::SYSTEM, "size_estimates") => estimates::size_estimates(facts),
            (catalog::SYSTEM, "table_estimates") => estimates::table_estimates(facts),
            (catalog::SCHEMA, _) => schema::groups(name, facts),
            (catalog::VIRTUAL_SCHEMA, _) => schema::virtual_groups(name),
            (catalog::AUTH, "roles") => auth::roles(facts).into_iter().map(Group::of_row).collect(),
            (catalog::AUTH, "role_members") => auth::role_members(facts),
            (catalog::AUTH, "role_permissions") => auth::role_permissions(facts),
            _ => Vec::new(),
        };
        groups.into_iter().map(|group| group.encode(&self.table)).collect()
    }
}
