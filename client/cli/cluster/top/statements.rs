//! Prints the rankings of statements.

use jiff::SignedDuration;
use serde_json::{Value as Json, json};
use trefoil_proto::v1::{RankStatementsResponse, RankedStatement};

use crate::cluster::asked;
use crate::terminal::output;
use crate::terminal::output::Align::{self, Left, Right};

/// The statement comes last, because it may be wide.
const COLUMNS: [(&str, Align); 9] = [
    ("time", Right),
    ("calls", Right),
    ("errors", Right),
    ("mean", Right),
    ("max", Right),
    ("read/returned", Right),
    ("tombstones", Right),
    ("table", Left),
    ("statement", Left),
];

pub(super) fn as_json(ranked: &RankStatementsResponse) -> Json {
    let entry = |it: &RankedStatement| {
        json!({
            "statement": it.statement, "table": it.table, "calls": it.calls, "errors": it.errors,
            "time_us": it.time_us, "time_max_us": it.time_max_us, "rows_returned": it.rows_returned,
            "rows_read": it.rows_read, "read_per_returned": it.read_per_returned, "tombstones": it.tombstones,
        })
    };
    let list = |statements: &[RankedStatement]| statements.iter().map(entry).collect::<Json>();
    json!({
        "since_s": ranked.since_s, "by_time": list(&ranked.by_time), "by_calls": list(&ranked.by_calls),
        "by_read_per_returned": list(&ranked.by_read_per_returned), "by_tombstones": list(&ranked.by_tombstones),
        "dropped_calls": ranked.dropped_calls, "nodes": asked::as_json(&ranked.nodes),
    })
}

pub(super) fn as_text(ranked: &RankStatementsResponse) -> String {
    let window = format!("the last {:#}", SignedDuration::from_secs(ranked.since_s.into()));
    let mut parts = Vec::new();
    for (measure, statements) in [
        ("time", &ranked.by_time),
        ("calls", &ranked.by_calls),
        ("rows read per row returned", &ranked.by_read_per_returned),
        ("tombstones", &ranked.by_tombstones),
    ] {
        if !statements.is_empty() {
            let table = output::table(&COLUMNS, statements.iter().map(row).collect());
            parts.push(format!("statements of {window}, by {measure}:\n{table}"));
        }
    }
    if ranked.dropped_calls > 0 {
        let calls = output::count(ranked.dropped_calls, "call");
        parts.push(format!("(too many statements to count exactly: the totals lack {calls})"));
    }
    if parts.is_empty() { format!("no statements in {window}") } else { parts.join("\n\n") }
}

fn row(it: &RankedStatement) -> Vec<String> {
    vec![
        format!("{:.3} s", it.time_us as f64 / 1e6),
        it.calls.to_string(),
        it.errors.to_string(),
        output::latency(it.time_us / it.calls.max(1)),
        output::latency(it.time_max_us),
        format!("{:.1}", it.read_per_returned),
        it.tombstones.to_string(),
        output::escaped(&it.table).into_owned(),
        output::escaped(&it.statement).into_owned(),
    ]
}
