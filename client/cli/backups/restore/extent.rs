//! Describes the data of a restore: its cluster, its time, and the later writes that it leaves out.

use serde_json::{Value as Json, json};
use trefoil_model::Stamp;
use trefoil_proto::v1::RestorePlan;

use super::id;

/// The cluster and the time, for the line of a result.
pub(super) fn source(plan: &RestorePlan) -> String {
    let cluster = id(&plan.cluster);
    let at = Stamp(plan.at_us).pasteable();
    match &plan.salvage {
        Some(salvage) => format!("from cluster {cluster} as of {at}, salvaged up to {}", Stamp(salvage.through_us)),
        None => format!("from cluster {cluster} as of {at}"),
    }
}

/// Describes the writes after a backup's cut that are left out. Those after the latest consistent time are among the
/// plan's warnings instead.
pub(super) fn after_cut(plan: &RestorePlan) -> Option<&str> {
    let later = plan.later_writes.as_ref()?;
    (!plan.warnings.contains(&later.description)).then_some(&later.description)
}

/// Null unless later writes are left out.
pub(super) fn later_writes_json(plan: &RestorePlan) -> Json {
    let Some(later) = &plan.later_writes else { return Json::Null };
    json!({
        "newest_us": later.newest_us, "keyspaces": later.keyspaces, "description": later.description,
        "option": Some(&later.option).filter(|option| !option.is_empty()),
    })
}
