//! The cluster's status as the console shows it. `server/console/types.d.ts` describes the JSON.

use std::sync::Arc;

use serde_json::{Value, json};
use tonic::Status;
use trefoil_proto::v1::{self, Membership};

use super::{change_streams, label, links};
use crate::admin::Admin;
use crate::clock;

pub(super) async fn status(admin: Arc<Admin>) -> Result<Value, Status> {
    let status = admin.status.status(v1::StatusRequest::default()).await?;
    let nodes: Vec<Value> = status.nodes.iter().filter_map(|member| node(&status, member)).collect();
    let is_cut_off = links::is_cut_off(&status);
    let change_streams = change_streams::describe(&status);

    let ring = status.ring.unwrap_or_default();
    let plan = ring.running.map(|plan| {
        json!({
            "purpose": plan.purpose, "started_by": plan.started_by, "aborting": plan.aborting,
            "pending": plan.vnodes_pending, "copying": plan.vnodes_copying, "switching": plan.vnodes_switching,
            "done": plan.vnodes_done,
        })
    });

    Ok(json!({
        "name": status.cluster_name, "answered_by": status.answered_by, "leader": status.metadata_leader,
        "now_us": clock::wall_us(), "nodes": nodes, "plan": plan, "vnodes_to_rebuild": ring.vnodes_to_rebuild,
        "waiting": ring.waiting.map(|waiting| waiting.reason),
        "cut_off": is_cut_off, "links": links::describe(&status.nodes), "change_streams": change_streams,
    }))
}

fn node(status: &v1::StatusResponse, member: &v1::NodeStatus) -> Option<Value> {
    let node = member.node.as_ref()?;
    let report = member.report.as_ref();
    let membership = status.membership.get(&node.id).and_then(|number| Membership::try_from(*number).ok());
    let is_parked = status.ring.as_ref().is_some_and(|ring| ring.parked.contains(&node.id));
    let state = match is_parked {
        true => "parked".to_owned(),
        false => state(node, membership.unwrap_or(Membership::Serving), report),
    };
    Some(json!({
        "id": node.id, "region": node.region, "zone": node.zone, "address": node.client_address,
        "state": state, "vnodes": member.vnodes,
        "alarms": report.map(alarms).unwrap_or_default(), "report": report.map(resources),
        "activity": report.and_then(|report| report.activity.as_ref()).map(activity),
    }))
}

/// The node's state, for display. A fault takes precedence over its membership in the ring.
fn state(node: &v1::Node, membership: Membership, report: Option<&v1::NodeReport>) -> String {
    match (membership, report) {
        (Membership::Down, _) => "lost".to_owned(),
        _ if !node.alive => "down".to_owned(),
        (_, None) if !node.on_probation => "not answering".to_owned(),
        (_, Some(report)) if !report.log_failure.is_empty() || !report.storage_failure.is_empty() => {
            "failing".to_owned()
        }
        _ if node.on_probation => "on probation".to_owned(),
        (Membership::Serving, Some(report)) if report.catching_up.is_some() => "catching up".to_owned(),
        _ => label(membership.as_str_name(), "MEMBERSHIP_"),
    }
}

/// The node's alarms, and the other conditions in its report that need an operator.
fn alarms(report: &v1::NodeReport) -> Vec<Value> {
    let mut all: Vec<(&str, String)> = report.alarms.iter().map(|it| (&*it.name, it.message.clone())).collect();
    all.extend([("log_failed", report.log_failure.clone()), ("storage_failed", report.storage_failure.clone())]);
    all.extend(report.quarantined.iter().map(|file| {
        ("sstable_quarantined", format!("{} of {}.{}: {}", file.path, file.keyspace, file.table, file.reason))
    }));
    all.extend(report.clock_off_us.map(|off_us| {
        ("clock_off", format!("the clock is off by {} ms; the node coordinates no writes", off_us / 1_000))
    }));

    if let Some(archive) = &report.archive {
        all.extend(archive.troubles.iter().map(|trouble| ("backup_failing", trouble.clone())));
        if archive.rpo_ms.is_some_and(|rpo_ms| rpo_ms > archive.rpo_max_ms) {
            all.push(("backup_late", "the restorable time has missed the recovery point objective".to_owned()));
        }
        if archive.gaps > 0 && !archive.gaps_covered {
            all.push(("backup_gap", "commit log was removed before it was archived; a backup follows".to_owned()));
        }
    }

    all.retain(|(_, message)| !message.is_empty());
    all.into_iter().map(|(name, message)| json!({ "name": name, "message": message })).collect()
}

fn resources(report: &v1::NodeReport) -> Value {
    let catching_up = report.catching_up.map(|it| json!({ "done": it.vnodes_done, "vnodes": it.vnodes }));
    json!({
        "version": report.version, "uptime_s": report.uptime_s, "catching_up": catching_up,
        "commit": report.commit, "level_max": report.level_max.max(1),
        "data_bytes": report.sstable_bytes + report.memtable_bytes, "hint_bytes": report.hint_bytes,
        "disk_total_bytes": report.disk_total_bytes, "disk_free_bytes": report.disk_free_bytes,
    })
}

fn activity(activity: &v1::NodeActivity) -> Value {
    json!({
        "uptime_us": activity.uptime_us, "cpu_us": activity.cpu_us, "reads": activity.reads, "writes": activity.writes,
        "errors": activity.errors, "latency_bounds_us": activity.latency_bounds_us,
        "latency_counts": activity.latency_counts, "cache_hits": activity.cache_hits,
        "cache_misses": activity.cache_misses, "compactions_running": activity.compactions_running,
        "compaction_backlog_bytes": activity.compaction_backlog_bytes, "resident_bytes": activity.resident_bytes,
    })
}
