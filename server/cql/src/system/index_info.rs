//! The table `"IndexInfo"`, which tools poll to learn that an index is built on a node.

use std::collections::BTreeSet;

use trefoil_model::TableId;

use super::fields::{Fields, Group, text};
use super::{Facts, view};

/// One group for each keyspace. As in Cassandra, the column `table_name` holds the name of the keyspace.
pub(super) fn groups<'a>(facts: &Facts<'_>, built: &BTreeSet<(TableId, String)>) -> Vec<Group<'a>> {
    let mut groups = Vec::new();
    for view in view::keyspaces(facts.state, facts.viewer) {
        let mut rows: Vec<Fields> = Vec::new();
        for table in &view.tables {
            let names = table.options.indexes.iter().map(|index| (table.id, index.name.clone()));
            rows.extend(names.filter(|index| built.contains(index)).map(|(_, name)| vec![("index_name", text(name))]));
        }
        if !rows.is_empty() {
            groups.push(Group::new(vec![("table_name", text(view.name))], move || rows.clone()));
        }
    }
    groups
}
