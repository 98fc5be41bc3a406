//! Types and options in Cassandra's terms, for `system_schema` and DESCRIBE. All of them parse back to the same schema.

use std::collections::BTreeMap;

use trefoil_meta::cql::spelling;
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::{Factors, Ring};
use trefoil_model::cold::CollectMap;
use trefoil_model::{CompactionOptions, Index, InertOptions, InertValue, Keyspace, Table, TableOptions, Type};

use super::tokens::target_factors;

/// The class of storage-attached indexes.
pub(crate) const SAI: &str = "org.apache.cassandra.index.sai.StorageAttachedIndex";

const TOPOLOGY_STRATEGY: &str = "NetworkTopologyStrategy";
const SIMPLE_STRATEGY: &str = "SimpleStrategy";
const LOCAL_STRATEGY: &str = "LocalStrategy";

const WINDOW_UNITS: [(&str, u32); 3] = [("DAYS", 86_400), ("HOURS", 3_600), ("MINUTES", 60)];

/// A type as Cassandra prints it.
pub(crate) fn type_text(ty: &Type) -> String {
    let bare = match ty {
        Type::User { definition, .. } => spelling::type_name(&definition.name),
        Type::Vector { element, dimension } => return format!("vector<{}, {dimension}>", type_text(element)),
        scalar if scalar.parts().is_empty() => return scalar.word().to_owned(),
        other => {
            format!("{}<{}>", other.word(), other.parts().into_iter().map(type_text).collect::<Vec<_>>().join(", "))
        }
    };
    if ty.is_complex() { bare } else { format!("frozen<{bare}>") }
}

/// The replication factors of a keyspace once the running move has ended. `None` stands for a system keyspace.
pub(crate) fn factors(ring: &Ring, keyspace: Option<&Keyspace>) -> Factors {
    keyspace.map(|keyspace| target_factors(ring, keyspace)).unwrap_or_default()
}

/// Whether a keyspace is shown with SimpleStrategy. That requires a single region, where drivers compute the same
/// replicas with either strategy.
pub(super) fn is_simple(state: &ClusterState, keyspace: &Keyspace) -> bool {
    state.schema().keyspace_options(keyspace.id).is_some_and(spelling::has_simple_strategy)
        && state.ring().region_names().count() == 1
}

/// The class and the other keys of the option `replication`, with these factors. `None` stands for a system keyspace.
pub(crate) fn strategy(state: &ClusterState, keyspace: Option<&Keyspace>, factors: Factors) -> (&'static str, Factors) {
    match keyspace {
        None => (LOCAL_STRATEGY, factors),
        Some(keyspace) if is_simple(state, keyspace) => (
            SIMPLE_STRATEGY,
            factors.into_values().map(|factor| ("replication_factor".to_owned(), factor)).collect_map(),
        ),
        Some(_) => (TOPOLOGY_STRATEGY, factors),
    }
}

/// The value of `durable_writes`, which has no effect.
pub(crate) fn durable_writes(state: &ClusterState, keyspace: Option<&Keyspace>) -> bool {
    let options = keyspace.and_then(|keyspace| state.schema().keyspace_options(keyspace.id));
    options.and_then(|options| scalar(options, "durable_writes")).is_none_or(is_true)
}

/// The stored value of an option that has no effect.
pub(crate) fn scalar<'a>(options: &'a InertOptions, name: &str) -> Option<&'a str> {
    match options.get(name)? {
        InertValue::Scalar(text) => Some(text),
        InertValue::Map(_) => None,
    }
}

pub(super) fn is_true(text: &str) -> bool {
    ["true", "yes", "1"].iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// The option `compaction`, with the class that the table was given, or else an equivalent one. Trefoil's own keys are
/// added for settings that the class cannot express.
pub(crate) fn compaction(options: &TableOptions) -> BTreeMap<String, String> {
    if let Some(declared) = spelling::declared_compaction(options) {
        return declared;
    }

    let mut map = match options.inert.get("compaction") {
        Some(InertValue::Map(inert)) => inert.clone(),
        _ => BTreeMap::new(),
    };

    let mut set = |key: &str, value: String| map.insert(key.to_owned(), value);
    let class = |name: &str| format!("org.apache.cassandra.db.compaction.{name}CompactionStrategy");
    let compaction = &options.compaction;

    let Some(window_s) = compaction.window_s().map(u32::from) else {
        let scaling: Vec<String> = compaction.scaling_by_level().iter().map(ToString::to_string).collect();
        set("class", class("Unified"));
        set("scaling_parameters", scaling.join(", "));
        set("target_sstable_size", format!("{}MiB", compaction.target_size_mib()));
        return map;
    };

    set("class", class("TimeWindow"));
    let mut own = compaction.to_map();
    let defaults = CompactionOptions::default().to_map();
    if let Some((unit, unit_s)) = WINDOW_UNITS.into_iter().find(|(_, unit_s)| window_s.is_multiple_of(*unit_s)) {
        set("compaction_window_unit", unit.to_owned());
        set("compaction_window_size", (window_s / unit_s).to_string());
        own.remove("window_s");
    }

    map.extend(own.into_iter().filter(|(key, value)| defaults.get(key) != Some(value)));
    map
}

/// The column of an index, within `keys(..)` or the like.
pub(crate) fn index_target(table: &Table, index: &Index) -> String {
    let column = table.column_by_id(index.column).map(|column| spelling::name(&column.name)).unwrap_or_default();
    match index.target.word() {
        Some(word) => format!("{word}({column})"),
        None => column,
    }
}
