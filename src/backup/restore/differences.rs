//! Describes how the schema after a restore or an undo differs from the one that was backed up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::{Factors, Ring};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Index, Keyspace, Table, TableOptions};

/// The most keyspaces that one warning names.
const NAMED_MAX: usize = 4;

/// Warns of the `keyspaces` of the `source` whose replication is different `here`. Keyspaces that do not exist yet get
/// the `planned` replication.
pub fn replication_differences(
    keyspaces: &[Arc<Keyspace>],
    planned: &[(String, Factors)],
    source: &ClusterState,
    here: &ClusterState,
) -> Vec<String> {
    let mut names_by_change: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for keyspace in keyspaces {
        let (verb, factors) = match here.schema().keyspace_named(&keyspace.name) {
            Some(existing) => ("keeps its present", Some(&existing.replication)),
            None => ("gets the", planned.iter().find(|(name, _)| *name == keyspace.name).map(|(_, factors)| factors)),
        };
        let Some(factors) = factors else { continue };

        let before = spelled_out(&keyspace.replication, source.ring());
        let after = spelled_out(factors, here.ring());
        if before != after {
            let change = format!("{verb} replication {after}, and had {before} in the backup");
            names_by_change.entry(change).or_default().push(&keyspace.name);
        }
    }

    let warning = |(change, names): (String, Vec<&str>)| match names.split_at(names.len().min(NAMED_MAX)) {
        ([only], _) => format!("keyspace {only} {change}"),
        (named, []) => format!("each of the keyspaces {} {change}", named.join(", ")),
        (named, others) => format!("each of the keyspaces {} and {} more {change}", named.join(", "), others.len()),
    };
    names_by_change.into_iter().map(warning).collect()
}

/// The replicas per region, as CQL writes them. The default has one in every zone.
fn spelled_out(factors: &Factors, ring: &Ring) -> String {
    let everywhere = ring.region_names().map(|region| (region.to_owned(), ring.zones_in(region))).collect_map();
    let regions = (if factors.is_empty() { &everywhere } else { factors }).iter().filter(|(_, copies)| **copies > 0);
    let regions: Vec<String> = regions.map(|(region, copies)| format!("'{region}': {copies}")).collect();
    format!("{{{}}}", regions.join(", "))
}

/// Describes the indexes, views and options of `old` that a merge into `live` does not bring back. Columns are compared
/// elsewhere.
pub(super) fn definition_differences(old: &Table, live: &Table) -> Vec<String> {
    let mut differences = Vec::new();

    // Names may have been generated, and columns numbered anew.
    let column = |table: &Table, index: &Index| table.column_by_id(index.column).map(|column| column.name.clone());
    for index in &old.options.indexes {
        let is_same = |other: &Index| {
            (column(live, other), other.target, other.kind, &other.options)
                == (column(old, index), index.target, index.kind, &index.options)
        };
        if !live.options.indexes.iter().any(is_same) {
            let name = &index.name;
            let column = column(old, index).unwrap_or_default();
            differences.push(format!("index {name} on {column} does not come back; create it again"));
        }
    }

    for view in old.options.views.iter().filter(|view| !live.options.views.contains(view)) {
        differences.push(format!("view {} does not come back as it was; create it again", view.name));
    }

    let options = changed_options(&old.options, &live.options);
    if !options.is_empty() {
        differences.push(format!("these options differ from the backup's, and stay so: {}", options.join(", ")));
    }
    differences
}

fn changed_options<'a>(old: &'a TableOptions, live: &'a TableOptions) -> Vec<&'a str> {
    // No `..`, so that a new option cannot be forgotten.
    let TableOptions {
        default_ttl_s,
        lateness_s,
        durability,
        comment,
        compaction,
        timestamps,
        inert,
        purge_by,
        indexes: _,
        views: _,
    } = old;
    let named = [
        ("comment", *comment != live.comment),
        ("compaction", *compaction != live.compaction),
        ("default_time_to_live", *default_ttl_s != live.default_ttl_s),
        ("durability", *durability != live.durability),
        ("lateness", *lateness_s != live.lateness_s),
        ("purge_by", *purge_by != live.purge_by),
        ("timestamps", *timestamps != live.timestamps),
    ];

    let others = inert.keys().chain(live.inert.keys()).filter(|name| inert.get(*name) != live.inert.get(*name));
    let named = named.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name);
    named.chain(others.map(String::as_str)).collect::<BTreeSet<_>>().into_iter().collect()
}
