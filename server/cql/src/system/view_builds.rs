//! The tables that applications poll to learn that a materialized view is built, on one node or on all.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{NodeId, TableId, Value};

use super::fields::{Fields, Group, text};
use super::nodes::host_id;
use super::{Facts, SystemTable, view};
use crate::Result;
use crate::select::Part;

/// The table and the name of a view.
type ViewName = (TableId, String);

/// The build status of the views, as the nodes have reported it.
#[derive(Default)]
pub struct ViewBuilds {
    answered: BTreeSet<NodeId>,
    built_on: BTreeMap<ViewName, BTreeSet<NodeId>>,
}

impl ViewBuilds {
    /// Adds the answer of a node: the table and the name of each view that is complete there.
    pub fn add(&mut self, node: NodeId, built: impl IntoIterator<Item = (TableId, String)>) {
        self.answered.insert(node);
        for view in built {
            self.built_on.entry(view).or_default().insert(node);
        }
    }

    /// The rows of `view_build_status`, with one part for each view.
    pub fn parts<'a>(&'a self, table: &'a SystemTable, facts: &Facts<'a>) -> Result<Vec<Part<'a>>> {
        let state = facts.state;
        let mut parts = Vec::new();
        for (view, key) in visible(facts) {
            let rows = move || {
                let row = |node: NodeId| -> Fields {
                    vec![("host_id", Value::Uuid(host_id(state, node))), ("status", text(self.status(&view, node)))]
                };
                state.ring().data_nodes().map(|node| row(node.id)).collect::<Vec<Fields>>()
            };
            parts.push(Group::new(key, rows).encode(&table.table)?);
        }
        Ok(parts)
    }

    fn status(&self, view: &ViewName, node: NodeId) -> &'static str {
        match self.built_on.get(view) {
            Some(nodes) if nodes.contains(&node) => "SUCCESS",
            _ if self.answered.contains(&node) => "STARTED",
            _ => "UNKNOWN",
        }
    }
}

/// The rows of `built_views`.
pub(super) fn built<'a>(facts: &Facts<'_>, built: &BTreeSet<ViewName>) -> Vec<Group<'a>> {
    let views = visible(facts).into_iter().filter(|(view, _)| built.contains(view));
    views.map(|(_, key)| Group::new(key, || vec![vec![("status_replicated", Value::Boolean(true))]])).collect()
}

/// The rows of `view_builds_in_progress`. A build proceeds file by file, so its only range is the whole ring.
pub(super) fn in_progress<'a>(facts: &Facts<'_>, built: &BTreeSet<ViewName>) -> Vec<Group<'a>> {
    let range = || vec![vec![("start_token", text(i64::MIN)), ("end_token", text(i64::MAX))]];
    let views = visible(facts).into_iter().filter(|(view, _)| !built.contains(view));
    views.map(|(_, key)| Group::new(key, range)).collect()
}

/// The views that the client may see, each with the columns that name it.
fn visible(facts: &Facts<'_>) -> Vec<(ViewName, Fields)> {
    let mut views = Vec::new();
    for keyspace in view::keyspaces(facts.state, facts.viewer) {
        for (table, view) in keyspace.views() {
            let key = vec![("keyspace_name", text(keyspace.name)), ("view_name", text(&view.name))];
            views.push(((table.id, view.name.clone()), key));
        }
    }
    views
}
