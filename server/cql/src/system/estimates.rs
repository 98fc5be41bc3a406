//! The tables `size_estimates` and `table_estimates`, by which Spark and similar tools split a scan.
//!
//! A node reports the vnodes of which it is the first replica, so that the rows of all nodes cover the ring once. Only
//! data in SSTables counts, and a table that has none there has no rows.

use trefoil_meta::ring::{RegionNumber, Ring};
use trefoil_model::{Keyspace, NodeId, TableId, Value, Vnode};

use super::fields::{Fields, Group, text};
use super::tokens::bounds;
use super::{Facts, view};

pub(super) fn size_estimates<'a>(facts: &'a Facts<'a>) -> Vec<Group<'a>> {
    groups(facts, None, None)
}

pub(super) fn table_estimates<'a>(facts: &'a Facts<'a>) -> Vec<Group<'a>> {
    let mut all = groups(facts, Some("primary"), None);
    all.extend(groups(facts, Some("local_primary"), facts.state.ring().region_of(facts.own)));
    all
}

/// One group for each table.
fn groups<'a>(facts: &'a Facts<'a>, range_type: Option<&str>, region: Option<RegionNumber>) -> Vec<Group<'a>> {
    let mut groups = Vec::new();
    for view in view::keyspaces(facts.state, facts.viewer) {
        let Some(keyspace) = view.kind.user() else { continue };
        for table in view.tables {
            let mut key = vec![("keyspace_name", text(view.name)), ("table_name", text(&table.name))];
            key.extend(range_type.map(|name| ("range_type", text(name))));
            groups.push(Group::new(key, move || rows(facts, keyspace, table.id, region)));
        }
    }
    groups
}

/// The rows for the vnodes of which this node is the first replica in `region`, or in the whole cluster.
fn rows(facts: &Facts<'_>, keyspace: &Keyspace, table: TableId, region: Option<RegionNumber>) -> Vec<Fields> {
    let ring = facts.state.ring();
    let estimates = (facts.estimates)(table);
    if estimates.is_empty() {
        return Vec::new();
    }

    let row = |vnode: Vnode| {
        let (estimate, (start, end)) = (estimates.get(&vnode).copied().unwrap_or_default(), bounds(ring, vnode));
        vec![
            ("range_start", text(start)),
            ("range_end", text(end)),
            ("mean_partition_size", bigint(estimate.bytes.checked_div(estimate.partitions).unwrap_or(0))),
            ("partitions_count", bigint(estimate.partitions)),
        ]
    };
    ring.vnodes().filter(|vnode| first_replica(ring, keyspace, *vnode, region) == Some(facts.own)).map(row).collect()
}

fn first_replica(ring: &Ring, keyspace: &Keyspace, vnode: Vnode, region: Option<RegionNumber>) -> Option<NodeId> {
    let replicas = ring.replicas_of(keyspace, vnode).nodes;
    replicas.iter().find(|replica| region.is_none_or(|region| replica.region == region)).map(|replica| replica.node)
}

fn bigint(number: u64) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}
