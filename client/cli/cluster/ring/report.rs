//! Plans and their progress, as text and as JSON.

use std::time::Duration;

use indicatif::HumanDuration;
use serde_json::{Value as Json, json};
use trefoil_model::Stamp;
use trefoil_proto::v1::{EndedPlan, NodeChange, RingPlan, RingStatus, RingTarget, RingWait, RunningPlan, ZoneSize};

use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::{self, Align, bytes, count, escaped};

pub(super) fn plan_text(plan: &RingPlan) -> String {
    let columns = [
        ("node", Align::Right),
        ("zone", Align::Left),
        ("vnodes now", Align::Right),
        ("vnodes after", Align::Right),
        ("receives", Align::Right),
        ("afterwards", Align::Left),
    ];
    let row = |node: &NodeChange| {
        vec![
            node.node.to_string(),
            format!("{}/{}", node.region, node.zone),
            node.vnodes_before.to_string(),
            node.vnodes_after.to_string(),
            bytes(node.bytes_in),
            afterwards(node).to_owned(),
        ]
    };

    let backup = match plan.backup_s {
        0..60 => String::new(),
        seconds => format!(", of which a backup takes {}", HumanDuration(Duration::from_secs(seconds))),
    };

    let mut text = format!(
        "plan {}: {}\n{} {} and about {}, in about {}{backup}\n\n{}",
        plan.id,
        escaped(&plan.purpose),
        if plan.declared_lost == 0 { "moves" } else { "rebuilds" },
        count(plan.vnodes, "vnode"),
        bytes(plan.bytes),
        HumanDuration(Duration::from_secs(plan.estimated_s)),
        output::table(&columns, plan.nodes.iter().map(row).collect()),
    );

    for warning in &plan.warnings {
        text += &format!("\nwarning: {warning}");
    }
    text
}

fn afterwards(node: &NodeChange) -> &'static str {
    match (node.retires, node.vnodes_after) {
        (true, _) => "retired",
        (false, 0) => "spare",
        (false, _) => "serving",
    }
}

pub(super) fn plan_json(plan: &RingPlan) -> Json {
    let node = |node: &NodeChange| {
        json!({
            "node": node.node,
            "region": node.region,
            "zone": node.zone,
            "vnodes_before": node.vnodes_before,
            "vnodes_after": node.vnodes_after,
            "received_bytes": node.bytes_in,
            "afterwards": afterwards(node),
        })
    };
    json!({
        "plan": plan.id,
        "purpose": plan.purpose,
        "vnodes": plan.vnodes,
        "bytes": plan.bytes,
        "estimated_s": plan.estimated_s,
        "backup_s": plan.backup_s,
        "declared_lost": (plan.declared_lost != 0).then_some(plan.declared_lost),
        "nodes": plan.nodes.iter().map(node).collect::<Vec<_>>(),
        "warnings": plan.warnings,
    })
}

/// Prints a status.
pub fn show(global: &Global, status: &RingStatus) -> Result<()> {
    output::line(&if global.json { status_json(status).to_string() } else { status_text(status) })
}

pub(super) fn status_text(status: &RingStatus) -> String {
    let mut lines = in_progress(status);
    if lines.is_empty() {
        lines.push("no change is in progress".to_owned());
    }

    match (&status.running, &status.ended) {
        (Some(plan), _) => lines.push(format!(
            "plan {} was started at {} by {}",
            plan.id,
            Stamp(plan.started_at_us),
            escaped(&plan.started_by)
        )),
        (None, Some(EndedPlan { id, aborted, purpose })) => {
            let verb = if *aborted { "was aborted" } else { "finished" };
            lines.push(format!("the last plan {verb}: {} ({id})", escaped(purpose)));
        }
        (None, None) => {}
    }

    if status.target.as_ref().is_some_and(|target| target.is_met) {
        lines.push("the ring has the size of its target".to_owned());
    }
    lines.extend(spare_lines(status));
    lines.join("\n")
}

/// One line for the available spares, and one for the parked ones.
pub fn spare_lines(status: &RingStatus) -> Vec<String> {
    let kinds = [("spare", &status.spares), ("parked", &status.parked)].into_iter();
    kinds
        .filter(|(_, nodes)| !nodes.is_empty())
        .map(|(kind, nodes)| format!("{kind}: {}", output::nodes(nodes)))
        .collect()
}

/// One line for each change in progress, and one for the obstacle.
pub fn in_progress(status: &RingStatus) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(plan) = &status.running {
        let RunningPlan { vnodes_pending, vnodes_copying, vnodes_switching, vnodes_done, .. } = plan;
        lines.push(format!(
            "{} plan ({}): {vnodes_done} of {} done ({vnodes_pending} pending, {vnodes_copying} copying, \
             {vnodes_switching} switching)",
            if plan.aborting { "reversing" } else { "running" },
            escaped(&plan.purpose),
            count(vnodes_done + unfinished(plan), "vnode"),
        ));
    }
    if !status.lost.is_empty() {
        let nodes = output::nodes(&status.lost);
        let left = count(status.vnodes_to_rebuild, "vnode");
        lines.push(format!("declared lost: {nodes}; {left} left to rebuild"));
    }
    lines.extend(status.waiting.iter().map(|wait| format!("waiting: {}", wait.reason)));

    let waits = status.target.iter().flat_map(|target| &target.waiting);
    lines.extend(waits.map(|reason| format!("target not met: {}", escaped(reason))));
    lines
}

pub fn progress(status: &RingStatus) -> String {
    in_progress(status).join("; ")
}

fn unfinished(plan: &RunningPlan) -> u32 {
    plan.vnodes_pending + plan.vnodes_copying + plan.vnodes_switching
}

/// How many vnodes are known to be done, and how many are left.
pub(super) fn vnodes(status: &RingStatus) -> (u32, u32) {
    let (done, left) = status.running.as_ref().map_or((0, 0), |plan| (plan.vnodes_done, unfinished(plan)));
    (done, left + status.vnodes_to_rebuild)
}

/// The status as JSON.
pub fn status_json(status: &RingStatus) -> Json {
    let running = status.running.as_ref().map(|plan| {
        json!({
            "plan": plan.id,
            "purpose": plan.purpose,
            "started_at_us": plan.started_at_us,
            "started_by": plan.started_by,
            "aborting": plan.aborting,
            "vnodes_pending": plan.vnodes_pending,
            "vnodes_copying": plan.vnodes_copying,
            "vnodes_switching": plan.vnodes_switching,
            "vnodes_done": plan.vnodes_done,
        })
    });
    let ended = |plan: &EndedPlan| json!({ "plan": plan.id, "aborted": plan.aborted, "purpose": plan.purpose });
    let waiting = |wait: &RingWait| json!({ "node": (wait.node != 0).then_some(wait.node), "reason": wait.reason });
    json!({
        "running": running,
        "ended": status.ended.as_ref().map(ended),
        "lost": status.lost,
        "vnodes_to_rebuild": status.vnodes_to_rebuild,
        "waiting": status.waiting.as_ref().map(waiting),
        "spares": status.spares,
        "parked": status.parked,
        "target": target_json(status),
    })
}

/// The target as JSON, or null. The sizes at its top are null if the regions differ in them.
pub(super) fn target_json(status: &RingStatus) -> Json {
    let Some(status) = &status.target else { return Json::Null };
    let targets = || status.zones.iter().filter_map(|zone| zone.target.as_ref());
    let common = |field: fn(&RingTarget) -> u32| {
        targets().map(field).next().filter(|first| targets().all(|target| field(target) == *first))
    };

    let zone = |zone: &ZoneSize| {
        let target = zone.target.clone().unwrap_or_default();
        json!({
            "region": zone.region,
            "zone": zone.zone,
            "nodes_wanted": target.per_zone,
            "spares_wanted": target.spares,
            "machines_wanted": zone.machines_wanted,
            "nodes": zone.nodes,
            "spares": zone.spares,
            "removable": zone.removable,
            "remove": target.remove,
            "hosts": target.hosts,
            "settle_s": target.settle_s,
            "keep_parked_s": target.keep_parked_s,
        })
    };
    json!({
        "per_zone": common(|target| target.per_zone),
        "spares": common(|target| target.spares),
        "is_met": status.is_met,
        "waiting": status.waiting,
        "zones": status.zones.iter().map(zone).collect::<Vec<_>>(),
    })
}
