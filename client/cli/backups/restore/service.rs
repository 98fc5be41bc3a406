//! Prints the roles and settings of a restore: those that it brings back, and those that it leaves out.

use serde_json::{Value as Json, json};
use trefoil_proto::v1::{PlannedService, RestorePlan};

use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// The maximum number of grants, of settings and of omissions that are printed. The JSON output has all of them, and
/// every role is printed.
const LINES_MAX: usize = 20;

/// The lines of a plan.
pub(super) fn lines(plan: &RestorePlan) -> Vec<String> {
    let Some(PlannedService { roles, grants, settings, left_out }) = &plan.service else { return Vec::new() };
    let mut lines = Vec::new();
    if !roles.is_empty() {
        lines.push(format!("new roles  {}", roles.join(", ")));
    }

    for (label, items) in [("grant", grants), ("setting", settings), ("left out", left_out)] {
        lines.extend(items.iter().take(LINES_MAX).map(|item| format!("{label:<11}{item}")));
        if items.len() > LINES_MAX {
            lines.push(format!("{label:<11}and {} more; --json lists all", items.len() - LINES_MAX));
        }
    }
    lines
}

/// The member `service` of a plan or a result; null if the node is too old.
pub(super) fn to_json(plan: &RestorePlan) -> Json {
    plan.service.as_ref().map_or(Json::Null, |PlannedService { roles, grants, settings, left_out }| {
        json!({ "roles": roles, "grants": grants, "settings": settings, "left_out": left_out })
    })
}

/// Reports on a restore that has begun, and returns the same as JSON. Fails if the node ignored the options.
pub(super) fn report(plan: &RestorePlan, has_options: bool, global: &Global) -> Result<Json> {
    if has_options && plan.service.is_none() {
        return Err(Error::Usage(
            "the node is too old for --with-roles and --with-settings, and restores only the tables; see `trefoil \
             restore status`, then upgrade the cluster and use these options alone",
        ));
    }
    if !global.json {
        for line in lines(plan) {
            output::note(&line);
        }
    }
    Ok(to_json(plan))
}
