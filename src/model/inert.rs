//! Inert options: options of Cassandra and ScyllaDB that are stored and described, but have no effect.
//!
//! The lists of known options are checked when a statement is read, never when a metadata entry is applied, so a later
//! release may extend them. The options of `storage_options.rs` are stored here too, and do have an effect.

use std::collections::BTreeMap;

use super::storage_options::{CHANGES_KEPT, COMPRESSION, SPACE_GOAL, is_space_goal, retention_s};

/// The inert options of a keyspace or table, by name.
pub type InertOptions = BTreeMap<String, InertValue>;

/// The value of an inert option. As in CQL, `1` and `'1'` are the same value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InertValue {
    /// A string, number or boolean.
    Scalar(String),
    /// `{'key': 'value', ...}`
    Map(BTreeMap<String, String>),
}

/// The table option that holds the inert keys of `compaction`.
pub const COMPACTION: &str = "compaction";

/// The key of [`COMPACTION`] that holds the class by which the CQL port shows a table. With it, the keys that the class
/// maps are stored too.
pub const CLASS: &str = "class";

/// The keyspace option that holds the replication strategy by which the CQL port shows a keyspace.
pub const STRATEGY: &str = "shown_strategy";

/// The only value of [`STRATEGY`] that changes what is shown.
pub const SIMPLE_STRATEGY: &str = "SimpleStrategy";

/// The keyspace option that holds the factors that were asked for, in the regions that had too few zones. Level 7.
pub const ASKED_REPLICATION: &str = "asked_replication";

/// The factors in [`ASKED_REPLICATION`], by region.
pub fn asked_factors(inert: &InertOptions) -> BTreeMap<String, u32> {
    let Some(InertValue::Map(factors)) = inert.get(ASKED_REPLICATION) else { return BTreeMap::new() };
    factors.iter().filter_map(|(region, factor)| Some((region.clone(), factor.parse().ok()?))).collect()
}

/// Sets [`ASKED_REPLICATION`].
pub fn store_asked(inert: &mut InertOptions, factors: &BTreeMap<String, u32>) {
    let texts = factors.iter().map(|(region, factor)| (region.clone(), factor.to_string()));
    inert.insert(ASKED_REPLICATION.to_owned(), InertValue::Map(texts.collect()));
}

/// The one option that is stored as inert although it can set the table's lateness.
pub const GC_GRACE: &str = "gc_grace_seconds";

/// The value of [`GC_GRACE`], if it is given.
pub fn gc_grace_s(inert: &InertOptions) -> Option<u32> {
    match inert.get(GC_GRACE)? {
        InertValue::Scalar(text) => text.parse().ok(),
        InertValue::Map(_) => None,
    }
}

/// The values that an option takes.
#[derive(Debug, Clone, Copy)]
enum Shape {
    Boolean,
    Count,
    Fraction,
    Retention,
    SpaceGoal,
    Text,
    /// A map with these keys; with any keys if none is listed.
    Map(&'static [&'static str]),
    /// Like `Map`, but a scalar is accepted too, because the option has had both forms.
    MapOrScalar(&'static [&'static str]),
}

const KEYSPACE_OPTIONS: &[(&str, Shape)] = &[
    ("durable_writes", Shape::Boolean),
    (STRATEGY, Shape::Text),
    ("storage", Shape::Map(&[])),
    ("tablets", Shape::Map(&[])),
];

const TABLE_OPTIONS: &[(&str, Shape)] = &[
    ("additional_write_policy", Shape::Text),
    ("allow_auto_snapshot", Shape::Boolean),
    ("bloom_filter_fp_chance", Shape::Fraction),
    ("caching", Shape::MapOrScalar(&["enabled", "keys", "rows_per_partition"])),
    ("cdc", Shape::MapOrScalar(&["delta", "enabled", "postimage", "preimage", "ttl"])),
    (CHANGES_KEPT, Shape::Retention),
    (COMPACTION, Shape::Map(COMPACTION_KEYS)),
    (COMPRESSION, Shape::Map(COMPRESSION_KEYS)),
    ("crc_check_chance", Shape::Fraction),
    ("dclocal_read_repair_chance", Shape::Fraction),
    ("extensions", Shape::Map(&[])),
    (GC_GRACE, Shape::Count),
    ("incremental_backups", Shape::Boolean),
    ("index_interval", Shape::Count),
    ("max_index_interval", Shape::Count),
    ("memtable", Shape::Text),
    ("memtable_flush_period_in_ms", Shape::Count),
    ("min_index_interval", Shape::Count),
    ("nodesync", Shape::Map(&[])),
    ("paxos_grace_seconds", Shape::Count),
    ("per_partition_rate_limit", Shape::Map(&["max_reads_per_second", "max_writes_per_second"])),
    ("populate_io_cache_on_flush", Shape::Boolean),
    ("read_repair", Shape::Text),
    ("read_repair_chance", Shape::Fraction),
    ("replicate_on_write", Shape::Boolean),
    ("scylla_tags", Shape::Map(&[])),
    (SPACE_GOAL, Shape::SpaceGoal),
    ("speculative_retry", Shape::Text),
    ("tablets", Shape::Map(&[])),
    ("tombstone_gc", Shape::Map(&["mode", "propagation_delay_in_seconds"])),
];

const COMPRESSION_KEYS: &[&str] = &[
    "chunk_length_in_kb",
    "chunk_length_kb",
    "class",
    "compression_level",
    "crc_check_chance",
    "enabled",
    "lz4_compressor_type",
    "lz4_high_compressor_level",
    "min_compress_ratio",
    "sstable_compression",
];

const COMPACTION_KEYS: &[&str] = &[
    "base_shard_count",
    "base_time_seconds",
    "bucket_high",
    "bucket_low",
    CLASS,
    "cold_reads_to_omit",
    "compaction_window_size",
    "compaction_window_unit",
    "enabled",
    "expired_sstable_check_frequency_seconds",
    "fanout_size",
    "flush_size_override",
    "log_all",
    "max_sstable_age_days",
    "max_sstables_to_compact",
    "max_threshold",
    "max_window_size_seconds",
    "min_sstable_age",
    "min_sstable_size",
    "min_threshold",
    "only_purge_repaired_tombstones",
    "overlap_inclusion_method",
    "parallelize_output_shards",
    "provide_overlapping_tombstones",
    "scaling_parameters",
    "single_sstable_uplevel",
    "space_amplification_goal",
    "sstable_growth",
    "sstable_size_in_mb",
    "target_sstable_size",
    "timestamp_resolution",
    "tombstone_compaction_interval",
    "tombstone_threshold",
    "unchecked_tombstone_compaction",
    "unsafe_aggressive_sstable_expiration",
];

/// Checks the name and value of an inert table option. The error says what is expected.
pub fn check_table_option(name: &str, value: &InertValue) -> Result<(), String> {
    let effective = "comment, compaction, compression, default_time_to_live, durability, lateness, purge_by, \
                     space_goal, timestamps, changes_kept_s, CLUSTERING ORDER BY";
    check(TABLE_OPTIONS, effective, name, value)
}

/// Like `check_table_option`, for a keyspace option.
pub fn check_keyspace_option(name: &str, value: &InertValue) -> Result<(), String> {
    check(KEYSPACE_OPTIONS, "replication", name, value)
}

/// Whether tables or keyspaces have an inert option of this name.
pub fn is_known(name: &str) -> bool {
    TABLE_OPTIONS.iter().chain(KEYSPACE_OPTIONS).any(|(known, _)| *known == name)
}

/// Whether a value would be meaningless to Cassandra too. Such a value is accepted, because the option has no effect.
pub fn is_nonsense(name: &str, value: &InertValue) -> bool {
    match (name, value) {
        ("speculative_retry" | "additional_write_policy", InertValue::Scalar(text)) => {
            let text = text.trim().to_ascii_lowercase();
            let is_number = |unit: &str| text.strip_suffix(unit).is_some_and(|it| it.trim().parse::<f64>().is_ok());
            !(["none", "never", "always", "min(", "max("].into_iter().any(|word| text.starts_with(word))
                || ["ms", "p", "percentile"].into_iter().any(is_number))
        }
        ("bloom_filter_fp_chance", InertValue::Scalar(text)) => text.parse().is_ok_and(|chance: f64| chance <= 0.0),
        (COMPRESSION, InertValue::Map(map)) => {
            map.get("chunk_length_in_kb").is_some_and(|kib| !kib.parse::<u32>().is_ok_and(u32::is_power_of_two))
        }
        _ => false,
    }
}

fn check(known: &[(&str, Shape)], effective: &str, name: &str, value: &InertValue) -> Result<(), String> {
    let Some((_, shape)) = known.iter().find(|(known, _)| *known == name) else {
        return Err(format!(
            "found the unknown option {name}, expected {effective} or an option that Cassandra or ScyllaDB describes"
        ));
    };

    let is_valid = match (*shape, value) {
        (Shape::Map(keys) | Shape::MapOrScalar(keys), InertValue::Map(map)) => {
            let unknown = map.keys().find(|key| !keys.is_empty() && !keys.contains(&key.as_str()));
            return unknown.map_or(Ok(()), |key| Err(format!("'{key}' is not a known key of the option {name}")));
        }
        (Shape::Map(_), _) | (_, InertValue::Map(_)) => false,
        (Shape::Text | Shape::MapOrScalar(_), InertValue::Scalar(_)) => true,
        (Shape::Boolean, InertValue::Scalar(text)) => {
            ["true", "false", "yes", "no", "1", "0"].iter().any(|word| text.eq_ignore_ascii_case(word))
        }
        (Shape::Retention, InertValue::Scalar(text)) => retention_s(text).is_some(),
        (Shape::SpaceGoal, InertValue::Scalar(text)) => is_space_goal(text),
        (Shape::Count, InertValue::Scalar(text)) => text.parse::<u32>().is_ok(),
        (Shape::Fraction, InertValue::Scalar(text)) => text.parse().is_ok_and(|x: f64| (0.0..=1.0).contains(&x)),
    };

    let expected = match shape {
        Shape::Boolean => "true or false",
        Shape::Count => "a whole number from 0 to 4294967295",
        Shape::Fraction => "a number from 0 to 1",
        Shape::Retention => "a number of seconds from 5 to 2592000 (30 days), or 0 for no change stream",
        Shape::SpaceGoal => "a number from 1.1 to 10, or 'off'",
        Shape::Text => "a string",
        Shape::Map(_) | Shape::MapOrScalar(_) => "a map, as in {'key': 'value'}",
    };
    if is_valid { Ok(()) } else { Err(format!("the option {name} must be {expected}")) }
}
