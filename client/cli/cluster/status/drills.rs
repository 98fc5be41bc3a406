//! The results of restore drills, as `trefoil status` and `trefoil backup drill` show them.

use std::cmp::Reverse;
use std::time::Duration;

use serde_json::{Value as Json, json};
use trefoil_driver::Client;
use trefoil_model::Stamp;
use trefoil_model::cold::ColdSort;
use trefoil_proto::v1::{DrillReport, DrillStatusRequest, DrillVerdict, NodeStatus, TableDrill};

use crate::terminal::error::Result;
use crate::terminal::output::{self, Align};

/// The maximum number of tables in the text of `trefoil status`. The JSON output has all.
pub(super) const SHOWN_MAX: usize = 20;

/// The latest results; none before the first drill. A failure only warns, so that the rest of the status is shown.
pub(super) async fn fetch(client: &Client, nodes: &[NodeStatus]) -> DrillReport {
    if !nodes.iter().filter_map(|node| node.report.as_ref()?.archive.as_ref()).any(|archive| archive.has_drilled) {
        return DrillReport::default();
    }
    client.drill_status(DrillStatusRequest::default()).await.unwrap_or_else(|error| {
        output::note(&format!("warning: cannot get the results of restore drills: {error}"));
        DrillReport::default()
    })
}

fn verdict(table: &TableDrill) -> Option<&'static str> {
    match table.verdict() {
        DrillVerdict::Unspecified => None,
        DrillVerdict::Equal => Some("equal"),
        DrillVerdict::NotProven => Some("not proven"),
        DrillVerdict::Different => Some("different"),
    }
}

/// The size of a table's samples, and of the table, over all replicas.
pub fn sample(table: &TableDrill) -> String {
    format!("{} of {}", output::bytes(table.sample_bytes), output::bytes(table.table_bytes))
}

/// Prints up to `shown_max` tables, the worst first, and the estimate for a full restore. Prints nothing without
/// tables.
pub fn show(report: &DrillReport, shown_max: usize) -> Result<()> {
    if report.tables.is_empty() {
        return Ok(());
    }

    let mut tables: Vec<&TableDrill> = report.tables.iter().collect();
    tables.cold_sort_by_key(|table| (Reverse(table.verdict), !table.overdue, table.proven_at_us));
    let cells = |table: &&TableDrill| {
        let proven = table.proven_at_us.map_or("never".to_owned(), |at_us| Stamp(at_us).to_string());
        vec![
            format!("{}.{}", table.keyspace, table.table),
            proven + if table.overdue { " (overdue)" } else { "" },
            verdict(table).unwrap_or("-").to_owned(),
            sample(table),
            table.reason.clone(),
        ]
    };

    let columns = ["table", "proven restorable at", "last drill", "sample", "reason"].map(|name| (name, Align::Left));
    output::line(&format!("\n{}", output::table(&columns, tables.iter().take(shown_max).map(cells).collect())))?;
    if tables.len() > shown_max {
        output::line(&format!("and {} more; `trefoil backup drill --status` lists all", tables.len() - shown_max))?;
    }

    let Some(seconds) = report.estimated_restore_s else { return Ok(()) };
    output::line(&format!(
        "estimated time of a full restore: {}",
        indicatif::HumanDuration(Duration::from_secs(seconds))
    ))
}

/// The tables and the estimate.
pub fn as_json(report: &DrillReport) -> Json {
    let one = |table: &TableDrill| {
        json!({
            "keyspace": table.keyspace,
            "table": table.table,
            "verdict": verdict(table),
            "reason": (!table.reason.is_empty()).then_some(&table.reason),
            "proven_at_us": table.proven_at_us,
            "overdue": table.overdue,
            "rows": table.rows,
            "sample_bytes": table.sample_bytes,
            "table_bytes": table.table_bytes,
        })
    };
    let tables: Vec<Json> = report.tables.iter().map(one).collect();
    json!({ "tables": tables, "estimated_restore_s": report.estimated_restore_s })
}
