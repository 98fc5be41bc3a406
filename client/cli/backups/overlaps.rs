//! Prints the rows that an undo has found both in a live table and among its old rows.

use serde_json::{Value as Json, json};
use trefoil_driver::Client;
use trefoil_proto::v1::{UndoOverlap, UndoRowOutcome};

use crate::formats::row_changes;
use crate::terminal::error::Result;
use crate::terminal::output::{self, count};

/// The maximum numbers of kept and of merged rows that are printed as text for one table.
const KEPT_SHOWN_MAX: usize = 1_000;
const MERGED_SHOWN_MAX: usize = 20;

/// The overlaps of a plan, each with its listed keys as `trefoil get` takes them.
pub(super) struct Overlaps<'a>(Vec<(&'a UndoOverlap, Vec<String>)>);

impl<'a> Overlaps<'a> {
    pub(super) async fn of(client: &Client, overlaps: &'a [UndoOverlap]) -> Result<Overlaps<'a>> {
        let mut all = Vec::new();
        for overlap in overlaps {
            let mut keys = Vec::new();
            if !overlap.listed.is_empty() {
                let view = client.table(&name(overlap)).await?;
                for row in &overlap.listed {
                    keys.push(row_changes::key(&view.table, &row.partition, &row.clustering)?);
                }
            }
            all.push((overlap, keys));
        }
        Ok(Overlaps(all))
    }

    pub(super) fn print(&self) -> Result<()> {
        for (overlap, keys) in &self.0 {
            let table = name(overlap);
            let rows = count(overlap.rows, "row");
            let UndoOverlap { rows_kept, rows_merged, .. } = overlap;
            output::line(&format!(
                "overlap    {table}: {rows} on both sides; {rows_merged} merged, {rows_kept} kept without old values"
            ))?;

            let (merged, kept): (Vec<_>, Vec<_>) =
                overlap.listed.iter().zip(keys).partition(|(row, _)| row.outcome() == UndoRowOutcome::Merged);
            let mut unlisted = rows_kept + rows_merged;
            for (row, key) in kept.iter().take(KEPT_SHOWN_MAX).chain(merged.iter().take(MERGED_SHOWN_MAX)) {
                let Words { outcome, explanation, .. } = words(row.outcome());
                let part = if row.is_static { " static" } else { "" };
                output::line(&format!("{outcome:<10} {table} {key}{part}: {explanation}"))?;
                unlisted = unlisted.saturating_sub(1);
            }
            if unlisted > 0 && !keys.is_empty() {
                output::line(&format!("           and {}; see --plan --json", count(unlisted, "more row")))?;
            }
        }
        Ok(())
    }

    pub(super) fn json(&self) -> Json {
        let table = |(overlap, keys): &(&UndoOverlap, Vec<String>)| {
            let listed = overlap.listed.iter().zip(keys).map(|(row, key)| {
                let Words { outcome, reason, .. } = words(row.outcome());
                let key: Json = serde_json::from_str(key).unwrap_or_else(|_| json!(key));
                json!({ "key": key, "static": row.is_static, "outcome": outcome, "reason": reason })
            });
            json!({
                "table": name(overlap), "rows": overlap.rows, "rows_merged": overlap.rows_merged,
                "rows_kept": overlap.rows_kept, "listed": listed.collect::<Json>(),
            })
        };
        self.0.iter().map(table).collect()
    }
}

fn name(overlap: &UndoOverlap) -> String {
    format!("{}.{}", overlap.keyspace, overlap.table)
}

struct Words {
    outcome: &'static str,
    reason: Option<&'static str>,
    explanation: &'static str,
}

fn words(outcome: UndoRowOutcome) -> Words {
    let kept = |reason, explanation| Words { outcome: "kept", reason: Some(reason), explanation };
    match outcome {
        UndoRowOutcome::Merged => Words { outcome: "merged", reason: None, explanation: "it gains old values" },
        UndoRowOutcome::KeptForTimestamps => kept("timestamps", "an old write or deletion would override a later one"),
        UndoRowOutcome::KeptForCondition => kept("conditional", "a conditional write has changed it"),
        UndoRowOutcome::KeptOnRequest => kept("requested", "--merge none"),
    }
}
