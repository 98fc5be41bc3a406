//! The part of `trefoil status` that shows when each table was last proven equal.

use serde_json::{Value as Json, json};
use trefoil_model::Stamp;
use trefoil_model::cold::ColdSort;
use trefoil_proto::v1::TableVerification;

use crate::terminal::error::Result;
use crate::terminal::output::{self, Align, count};

/// The maximum number of tables that are printed as text. The JSON output has all.
const SHOWN_MAX: usize = 20;

/// Prints the tables, least recently verified first. Prints nothing before the first proof or alarm.
pub fn show(tables: &[TableVerification]) -> Result<()> {
    if !tables.iter().any(|table| table.overdue || table.verified_at_us.or(table.reconciled_at_us).is_some()) {
        return Ok(());
    }

    let mut tables: Vec<&TableVerification> = tables.iter().collect();
    tables.cold_sort_by_key(|table| (!table.overdue, table.verified_at_us));
    let time = |at_us: Option<i64>| at_us.map_or("never".to_owned(), |at_us| Stamp(at_us).to_string());
    let has_incremental = tables.iter().any(|table| table.changes_verified_at_us.is_some());
    let cells = |table: &&TableVerification| {
        let verified = time(table.verified_at_us) + if table.overdue { " (overdue)" } else { "" };
        let mut cells = vec![format!("{}.{}", table.keyspace, table.table), verified, time(table.reconciled_at_us)];
        cells.extend(has_incremental.then(|| time(table.changes_verified_at_us)));
        cells
    };

    let mut columns = Vec::from(["table", "verified at", "reconciled at"].map(|name| (name, Align::Left)));
    columns.extend(has_incremental.then_some(("changes verified at", Align::Left)));
    output::line(&format!("\n{}", output::table(&columns, tables.iter().take(SHOWN_MAX).map(cells).collect())))?;
    match tables.len().saturating_sub(SHOWN_MAX) {
        0 => Ok(()),
        more => output::line(&format!("and {more} more; --json lists all")),
    }
}

/// The length of the cycle of nightly audits.
pub fn cycle_line(nights: u32) -> String {
    format!("audit cycle: {} to cover all vnodes", count(nights, "night"))
}

/// All tables.
pub fn as_json(tables: &[TableVerification]) -> Json {
    let one = |table: &TableVerification| {
        json!({
            "keyspace": table.keyspace,
            "table": table.table,
            "verified_at_us": table.verified_at_us,
            "changes_verified_at_us": table.changes_verified_at_us,
            "reconciled_at_us": table.reconciled_at_us,
            "overdue": table.overdue,
        })
    };
    tables.iter().map(one).collect()
}
