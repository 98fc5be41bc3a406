//! Reads from the result of a load what it has left out. The ledger then doubts nothing else.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::terminal::items;
use crate::excuses::Excuse;
use crate::keys;
use crate::ledger::{Effect, Key, Loss};
use crate::tables::{COLD_PARTITIONS, FIRST_CONDITIONAL_PARTITION};

/// `result` is null if the command was interrupted.
pub fn refine(effects: &mut [Effect], result: &Json) {
    for effect in effects {
        match effect {
            Effect::Undo { .. } | Effect::AcceptLoss { loss: Loss::Partitions(_), .. } if result.is_null() => {
                Excuse::UnlistedOmissions.apply();
            }
            Effect::Undo { table, kept, .. } => {
                Excuse::UnlistedOmissions.miss_narrowly();
                *kept = Some(kept_keys(result, table));
            }
            Effect::AcceptLoss { loss: Loss::Partitions(lost), .. } => {
                Excuse::SkippedRanges.apply();
                *lost = Some(lost_partitions(result));
            }
            Effect::AcceptLoss { loss: Loss::Deletions { .. }, .. } => Excuse::PurgedDeletions.apply(),
            _ => {}
        }
    }
}

fn kept_keys(result: &Json, table: &str) -> BTreeSet<Key> {
    let overlaps = items(&result["overlaps"]).iter().filter(|overlap| overlap["table"] == table);
    let kept = overlaps.flat_map(|overlap| items(&overlap["listed"])).filter(|row| row["outcome"] == "kept");
    let key = |row: &Json| Key {
        partition: keys::number_in(&row["key"]["p"]),
        row: row["key"]["c"].as_i64().unwrap_or(Key::STATIC_ROW),
    };
    kept.map(key).collect()
}

/// In any table, because a range has the table's name in the backup.
fn lost_partitions(result: &Json) -> BTreeSet<i64> {
    let is_lost = |partition: &i64| {
        let token = keys::token(*partition);
        let bound = |range: &Json, name: &str| range[name].to_string().trim_matches('"').parse::<i64>().unwrap();
        let mut ranges = items(&result["lost_ranges"]).iter();
        ranges.any(|range| (bound(range, "first_token")..=bound(range, "last_token")).contains(&token.0))
    };
    (0..FIRST_CONDITIONAL_PARTITION + COLD_PARTITIONS.end).filter(is_lost).collect()
}
