//! The tables `size_estimates` and `table_estimates`, by which Spark and similar tools split a scan.
//!
//! A node reports the vnodes of which it is the first replica, so that the rows of all nodes cover the ring once. Only
//! data in SSTables counts, and a table that has none there has no rows.

use trefoil::model::{Keyspace, NodeId, Value, Vnode};
use trefoil::ring::{RegionNumber, Ring};

use super::fields::{Fields, text};
use super::tokens::bounds;
use super::{Facts, view};

pub(super) fn size_estimates(facts: &Facts<'_>) -> Vec<Fields> {
    estimates(facts, None)
}

pub(super) fn table_estimates(facts: &Facts<'_>) -> Vec<Fields> {
    let mut rows = Vec::new();
    for (range_type, region) in [("primary", None), ("local_primary", facts.state.ring().region_of(facts.own))] {
        for mut row in estimates(facts, region) {
            row.push(("range_type", text(range_type)));
            rows.push(row);
        }
    }
    rows
}

/// The rows for the vnodes of which this node is the first replica in `region`, or in the whole cluster.
fn estimates(facts: &Facts<'_>, region: Option<RegionNumber>) -> Vec<Fields> {
    let (ring, mut rows) = (facts.state.ring(), Vec::new());
    for view in view::keyspaces(facts.state, facts.viewer) {
        let Some(keyspace) = view.kind.user() else { continue };
        let is_primary = |vnode: &Vnode| first_replica(ring, keyspace, *vnode, region) == Some(facts.own);
        let primary: Vec<Vnode> = ring.vnodes().filter(is_primary).collect();
        for table in &view.tables {
            let estimates = (facts.estimates)(table.id);
            for vnode in primary.iter().filter(|_| !estimates.is_empty()) {
                let (estimate, (start, end)) =
                    (estimates.get(vnode).copied().unwrap_or_default(), bounds(ring, *vnode));
                rows.push(vec![
                    ("keyspace_name", text(view.name)),
                    ("table_name", text(&table.name)),
                    ("range_start", text(start)),
                    ("range_end", text(end)),
                    ("mean_partition_size", bigint(estimate.bytes.checked_div(estimate.partitions).unwrap_or(0))),
                    ("partitions_count", bigint(estimate.partitions)),
                ]);
            }
        }
    }
    rows
}

fn first_replica(ring: &Ring, keyspace: &Keyspace, vnode: Vnode, region: Option<RegionNumber>) -> Option<NodeId> {
    let replicas = ring.replicas_of(keyspace, vnode).nodes;
    replicas.iter().find(|replica| region.is_none_or(|region| replica.region == region)).map(|replica| replica.node)
}

fn bigint(number: u64) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}
