//! The classes of `compaction` and `replication` as a statement named them. Tools such as cqlengine compare them with
//! `system_schema`, and alter the table if they differ. They are stored among the inert options, and change nothing.

use std::collections::BTreeMap;

use trefoil_model::inert::{ASKED_REPLICATION, CLASS, COMPACTION, SIMPLE_STRATEGY, STRATEGY};
use trefoil_model::{InertOptions, InertValue, TableOptions};

use super::compaction::{self, OWN_KEYS};
use super::options::class_name;

type Words = BTreeMap<String, String>;

/// The compaction strategies of Cassandra 5.
const CLASSES: [&str; 4] = ["SizeTiered", "Leveled", "TimeWindow", "Unified"];

/// The form in which a `compaction` option is stored; `None` unless it names a class that Cassandra has.
pub(super) fn stored_compaction(words: &Words) -> Option<Words> {
    let given = class_name(words.get(CLASS)?);
    let mut classes =
        CLASSES.into_iter().map(|it| format!("org.apache.cassandra.db.compaction.{it}CompactionStrategy"));
    let mut stored = words.clone();
    stored.insert(CLASS.to_owned(), classes.find(|class| class_name(class) == given)?);
    stored.retain(|key, _| !OWN_KEYS.contains(&key.as_str()));
    Some(stored)
}

fn with_class(inert: &InertOptions) -> Option<&Words> {
    match inert.get(COMPACTION)? {
        InertValue::Map(words) if words.contains_key(CLASS) => Some(words),
        InertValue::Map(_) | InertValue::Scalar(_) => None,
    }
}

/// The `compaction` option of a table with its stored class, if it has one. Trefoil's own keys are added where they
/// override the class.
pub fn declared_compaction(options: &TableOptions) -> Option<Words> {
    let mut words = with_class(&options.inert)?.clone();
    let implied = compaction::map(words.clone()).ok()?.options.to_map();
    words.extend(options.compaction.to_map().into_iter().filter(|(key, value)| implied.get(key) != Some(value)));
    Some(words)
}

/// Whether a keyspace with these options was last given SimpleStrategy.
pub fn has_simple_strategy(inert: &InertOptions) -> bool {
    matches!(inert.get(STRATEGY), Some(InertValue::Scalar(class)) if class == SIMPLE_STRATEGY)
}

/// The inert options of a keyspace or table as they would be if no class were stored.
pub fn without_classes(inert: &InertOptions) -> InertOptions {
    let mut rest = inert.clone();
    rest.remove(STRATEGY);
    rest.remove(ASKED_REPLICATION);
    if let Some(words) = with_class(inert) {
        rest.remove(COMPACTION);
        let unmapped = compaction::map(words.clone()).map(|mapped| mapped.inert).unwrap_or_default();
        rest.extend((!unmapped.is_empty()).then(|| (COMPACTION.to_owned(), InertValue::Map(unmapped))));
    }
    rest
}
