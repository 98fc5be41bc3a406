//! Prints what `trefoil restore --salvage` adds to a plan.

use serde_json::{Value as Json, json};
use trefoil_model::Stamp;
use trefoil_proto::v1::RestorePlan;

use crate::terminal::output::{count, nodes};

/// The lines after the plan's point in time.
pub(super) fn lines(plan: &RestorePlan) -> Vec<String> {
    let Some(salvage) = &plan.salvage else { return Vec::new() };
    let mut lines = vec![format!(
        "salvaged   about {} up to {}, from {}",
        count(salvage.writes, "later write"),
        Stamp(salvage.through_us),
        count(salvage.chunks, "log chunk")
    )];
    if !salvage.new_tables.is_empty() {
        lines.push(format!("           with tables created since: {}", salvage.new_tables.join(", ")));
    }
    if !salvage.nodes_with_gaps.is_empty() {
        lines.push(format!("           past gaps in the archive of {}", nodes(&salvage.nodes_with_gaps)));
    }
    lines
}

/// Null unless the restore salvages.
pub(super) fn to_json(plan: &RestorePlan) -> Json {
    let Some(salvage) = &plan.salvage else { return Json::Null };
    json!({
        "through_us": salvage.through_us, "writes": salvage.writes, "chunks": salvage.chunks,
        "new_tables": salvage.new_tables, "nodes_with_gaps": salvage.nodes_with_gaps,
        "reduced_tables": salvage.reduced_tables,
    })
}
