//! Invariants between two successive cluster states, which hold for every entry.
//!
//! All nodes apply the same entries, so a failure here stops all of them. Release builds therefore assert only what
//! would otherwise destroy data: a store removes a table that the state lacks, and a reused ID revives old data.

use trefoil_model::invariant;

use super::{Applied, ClusterState, Verdict};

impl ClusterState {
    /// Names an object or change in this state that `later` lacks, but would include if it descended from this state.
    pub fn unknown_to(&self, later: &ClusterState) -> Option<String> {
        for (id, own) in &self.schema.tables {
            let is_known = match later.schema.tables.get(id) {
                Some(theirs) => theirs.next_column >= own.next_column,
                None => later.schema.dropped.contains(id),
            };
            if !is_known {
                let keyspace = self.schema.keyspace(own.table.keyspace).map_or("", |keyspace| &keyspace.name);
                return Some(format!("table {keyspace}.{} or one of its columns", own.table.name));
            }
        }

        for (id, own) in &self.schema.keyspaces {
            let is_known = match later.schema.keyspaces.get(id) {
                Some(theirs) => theirs.name == own.name,
                None => id.0 < later.schema.next_keyspace,
            };
            if !is_known {
                return Some(format!("keyspace {}", own.name));
            }
        }

        if !self.schema.dropped.is_subset(&later.schema.dropped) {
            return Some("the removal of a table".to_owned());
        }
        if later.next_node < self.next_node {
            return Some(format!("node {}", self.next_node - 1));
        }

        let lost = self.unexplained_in(later);
        let first = lost.first().filter(|_| self.is_traceable_in(later))?;
        Some(match lost.len() - 1 {
            0 => format!("this node's version of {first}"),
            more => format!("this node's version of {first}, and of {more} more"),
        })
    }
}

pub(super) fn assert_valid(before: &ClusterState, after: &ClusterState, verdict: &Verdict) {
    let epoch = after.epoch;
    if *verdict != Ok(Applied::Changed) {
        if cfg!(debug_assertions) {
            let expected = ClusterState { epoch, ..before.clone() };
            invariant!(*after == expected, "entry {epoch} changes the cluster state, but reports {verdict:?}");
        }
        return;
    }

    invariant!(after.level >= before.level, "entry {epoch} lowers the cluster level");
    invariant!(after.schema.next_keyspace >= before.schema.next_keyspace, "entry {epoch} frees a keyspace ID");
    invariant!(after.next_node >= before.next_node, "entry {epoch} frees a node ID");
    invariant!(after.schema.dropped.len() >= before.schema.dropped.len(), "entry {epoch} frees a table ID");

    for (id, old) in &before.schema.tables {
        match after.schema.tables.get(id) {
            Some(new) => {
                invariant!(new.next_column >= old.next_column, "entry {epoch} frees a column ID of table {id}")
            }
            None => invariant!(after.schema.dropped.contains(id), "entry {epoch} loses table {id} without dropping it"),
        }
    }
    for id in after.schema.tables.keys() {
        invariant!(!after.schema.dropped.contains(id), "entry {epoch} leaves table {id} both live and dropped");
    }
}
