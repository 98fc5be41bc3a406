//! Backups, repair jobs and events as the console shows them. `server/console/types.d.ts` describes the JSON.

use std::sync::Arc;

use serde_json::{Value, json};
use tonic::Status;
use trefoil_model::cold::ColdSort;
use trefoil_proto::v1::{self, BackupPhase};
use uuid::Uuid;

use super::label;
use crate::admin::Admin;

/// How many of the newest backups, and of the newest repair jobs, are listed.
const JOBS_MAX: usize = 10;

/// How many of the newest events are listed.
const EVENTS_MAX: u32 = 100;

pub(super) async fn backups(admin: Arc<Admin>) -> Result<Value, Status> {
    let restorable = admin.backups.restorable().await?;
    let jobs = admin.backups.backup_status(v1::BackupStatusRequest::default()).await?.jobs;
    let unfinished = jobs.iter().filter(|job| job.phase() != BackupPhase::Complete).map(|job| {
        let sum = |of: fn(&v1::BackupPart) -> u64| job.parts.iter().map(of).sum::<u64>();
        let row = json!({
            "id": backup_id(&job.backup), "name": job.name, "tag": job.tag, "scope": job.scope,
            "began_at_us": job.began_at_us,
            "state": label(job.phase().as_str_name(), "BACKUP_PHASE_"), "reason": job.reason,
            "bytes": sum(|part| part.bytes), "bytes_done": sum(|part| part.bytes_done),
        });
        (job.began_at_us, row)
    });

    let finished = restorable.backups.iter().rev().take(JOBS_MAX).map(|backup| {
        let row = json!({
            "id": backup_id(&backup.backup), "name": backup.name, "tag": backup.tag, "scope": backup.scope,
            "began_at_us": backup.began_at_us,
            "state": "complete", "reason": "", "bytes": backup.bytes, "bytes_done": backup.bytes,
        });
        (backup.began_at_us, row)
    });

    let mut all: Vec<(i64, Value)> = unfinished.chain(finished).collect();
    all.cold_sort_by_key(|(began_at_us, _)| *began_at_us);
    let newest: Vec<Value> = all.into_iter().rev().take(JOBS_MAX).map(|(_, row)| row).collect();

    let window = restorable.window.map(|(from, to)| json!({ "from_us": from.0, "to_us": to.0 }));
    let restores = restores(&admin).await;
    Ok(json!({ "window": window, "unprotected": restorable.unprotected, "backups": newest, "restores": restores }))
}

/// A backup's ID, as the command line takes it.
fn backup_id(bytes: &[u8]) -> String {
    Uuid::from_slice(bytes).map(|id| id.to_string()).unwrap_or_default()
}

async fn restores(admin: &Admin) -> Vec<Value> {
    let report = admin.restores.restore_progress(None).await;
    let row = |restore: &v1::RestoreProgress, is_open: bool| {
        let shares = || restore.nodes.iter().filter_map(|node| node.share.as_ref());
        let steps: u64 = shares().map(|share| share.steps).sum();
        let steps_done: u64 = shares().map(|share| share.steps_done).sum();
        let bytes_local: u64 = shares().map(|share| share.bytes_local).sum();
        let bytes_total: u64 = shares().map(|share| share.bytes_total).sum();
        let error = shares().map(|share| share.error.as_str()).find(|error| !error.is_empty()).unwrap_or_default();
        json!({
            "bytes_local": bytes_local, "bytes_total": bytes_total, "error": error,
            "tables": restore.tables, "began_at_us": restore.began_us, "is_open": is_open,
            "steps": steps, "steps_done": steps_done,
            "estimated_open_s": restore.estimated_open_s, "estimated_s": restore.estimated_s,
        })
    };

    let loading = report.restores.iter().map(|restore| row(restore, false));
    loading.chain(report.catching_up.iter().map(|restore| row(restore, true))).collect()
}

pub(super) async fn drills(admin: Arc<Admin>) -> Result<Value, Status> {
    let report = admin.drills.drill_status(v1::DrillStatusRequest::default()).await?;
    let table = |it: &v1::TableDrill| {
        json!({
            "keyspace": it.keyspace, "table": it.table, "proven_at_us": it.proven_at_us, "overdue": it.overdue,
            "state": label(it.verdict().as_str_name(), "DRILL_VERDICT_"), "reason": it.reason,
            "sample_bytes": it.sample_bytes, "table_bytes": it.table_bytes,
        })
    };
    let tables: Vec<Value> = report.tables.iter().map(table).collect();
    Ok(json!({ "tables": tables, "estimated_restore_s": report.estimated_restore_s }))
}

pub(super) async fn repairs(admin: Arc<Admin>) -> Result<Value, Status> {
    let jobs: Vec<Value> =
        admin.repairs.list_repairs().await.jobs.into_iter().rev().take(JOBS_MAX).map(repair).collect();
    let table = |it: v1::TableVerification| {
        json!({
            "keyspace": it.keyspace, "table": it.table, "verified_at_us": it.verified_at_us, "overdue": it.overdue,
            "changes_verified_at_us": it.changes_verified_at_us,
        })
    };
    let tables: Vec<Value> = admin.status.verifications().into_iter().map(table).collect();
    let schedule = admin.repairs.repair_schedule();
    Ok(json!({ "jobs": jobs, "tables": tables, "is_scheduled": schedule.enabled, "next_at_us": schedule.next_at_us }))
}

fn repair(job: v1::RepairJob) -> Value {
    let state = label(job.state().as_str_name(), "REPAIR_STATE_");
    let parameters = job.parameters.unwrap_or_default();
    let rows = job.rows.unwrap_or_default();
    json!({
        "id": job.id, "state": state, "mode": label(parameters.mode().as_str_name(), "REPAIR_MODE_"),
        "keyspace": parameters.keyspace, "table": parameters.table, "started_at_us": job.started_at_us,
        "vnodes": job.vnodes + job.vnodes_deferred, "vnodes_checked": job.vnodes_checked,
        "differing": rows.differing, "healed": rows.healed,
        "incremental": parameters.incremental, "dry_run": parameters.dry_run, "regions": parameters.regions,
        "reason": job.not_proven.first().map_or(&job.note, |finding| &finding.reason),
    })
}

pub(super) async fn events(admin: Arc<Admin>) -> Result<Value, Status> {
    let list = admin.events.list_events(v1::ListEventsRequest { limit: EVENTS_MAX, ..Default::default() }).await?;
    let event =
        |it: v1::ClusterEvent| json!({ "at_us": it.at_us, "topic": it.topic, "text": it.text, "cause": it.cause });
    Ok(list.events.into_iter().rev().map(event).collect())
}
