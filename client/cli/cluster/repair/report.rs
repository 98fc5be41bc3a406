//! Formats repair jobs as text and as JSON.

use indicatif::HumanCount;
use serde_json::{Value as Json, json};
use trefoil_model::Stamp;
use trefoil_proto::v1::{
    RepairConflict, RepairExtent, RepairFinding, RepairJob, RepairMode, RepairRows, RepairState, StartRepairRequest,
};

use crate::terminal::output::{self, Align, bytes, count};

pub(super) fn is_proven(job: &RepairJob) -> bool {
    job.state() == RepairState::Proven
}

pub(super) fn mode_name(mode: RepairMode) -> &'static str {
    match mode {
        RepairMode::Reconcile => "reconcile",
        RepairMode::Audit => "audit",
        RepairMode::Unspecified => "unknown",
    }
}

pub(super) fn state_name(job: &RepairJob) -> &'static str {
    match job.state() {
        RepairState::Queued => "queued",
        RepairState::Running => "running",
        RepairState::Paused => "paused",
        RepairState::Proven => "proven",
        RepairState::Differing => "differing",
        RepairState::NotProven => "not_proven",
        RepairState::Cancelled => "cancelled",
        RepairState::Unspecified => "unknown",
    }
}

/// The state as a phrase.
pub(super) fn verdict(job: &RepairJob) -> String {
    let rows = job.rows.unwrap_or_default();
    let parameters = job.parameters.clone().unwrap_or_default();
    match job.state() {
        RepairState::Queued => "queued behind an earlier job".to_owned(),
        RepairState::Proven => format!("proven: {}", proof(job, &parameters)),
        RepairState::Cancelled if job.skipped => "cancelled: the cluster skipped it before an upgrade".to_owned(),
        RepairState::NotProven if job.tables == 0 => "not proven: no table is left".to_owned(),
        RepairState::Differing => {
            let advice = if parameters.dry_run { "; to heal them, run it without --dry-run" } else { "" };
            format!("replicas differ in {}{advice}", count(rows.differing.saturating_sub(rows.healed), "row"))
        }
        RepairState::NotProven => {
            format!("not proven in {} of {}", job.vnodes.saturating_sub(job.vnodes_checked), count(job.vnodes, "vnode"))
        }
        _ => state_name(job).to_owned(),
    }
}

/// Describes the proof of a successful job, with each of its limits.
fn proof(job: &RepairJob, parameters: &StartRepairRequest) -> String {
    let regions = parameters.regions.join(", ");
    let is_partial = parameters.incremental || job.vnodes_deferred > 0;
    let mut text = match (parameters.mode(), regions.as_str()) {
        (RepairMode::Reconcile, "") => "every replica has every write".to_owned(),
        (RepairMode::Reconcile, _) => format!("the replicas in {regions} have received the same writes"),
        (_, "") if is_partial => "the replicas are equal".to_owned(),
        (_, "") => "all replicas are equal".to_owned(),
        _ => format!("the replicas in {regions} agree with each other"),
    };

    let healed = job.rows.unwrap_or_default().healed;
    if healed > 0 {
        text += &format!(" after healing {}", count(healed, "row"));
    }
    if parameters.incremental {
        text += " in the rows written since the last proof";
    }
    if job.vnodes_deferred > 0 {
        let comma = if parameters.incremental { "," } else { "" };
        text += &format!("{comma} in the {} that fit into the window", count(job.vnodes, "vnode"));
    }
    if !regions.is_empty() {
        text += "; no other replicas were checked";
    }
    if parameters.dry_run && parameters.mode() == RepairMode::Audit {
        text += "; this dry run found nothing to heal";
    }
    text
}

/// The lines about the rows that an audit has covered.
fn extent_fields(extent: &RepairExtent, is_incremental: bool) -> Vec<(&'static str, String)> {
    let changes = "the rows written since each vnode's last proof";
    let covered = match extent.since_us {
        Some(since_us) => format!("{changes}, the oldest from {}", Stamp(since_us)),
        None if is_incremental => format!("{changes}, or all rows if it had none"),
        None => "all rows of the checked vnodes".to_owned(),
    };
    let mut fields = vec![("covered", covered)];

    for table in &extent.in_full {
        fields.push(("in full", format!("{}: {}", table.table, count(table.vnodes, "vnode"))));
    }
    let unlisted = (extent.tables_in_full as usize).saturating_sub(extent.in_full.len());
    if unlisted > 0 {
        fields.push(("in full", format!("vnodes of {}", count(unlisted, "more table"))));
    }

    fields.push(("read", bytes(extent.read_bytes)));
    fields
}

/// The tables and regions.
fn scope(parameters: &StartRepairRequest) -> String {
    let tables = match (parameters.keyspace.as_str(), parameters.table.as_str()) {
        ("", _) => "all tables".to_owned(),
        (keyspace, "") => format!("keyspace {keyspace}"),
        (keyspace, table) => format!("{keyspace}.{table}"),
    };
    if parameters.regions.is_empty() { tables } else { format!("{tables} in {}", parameters.regions.join(", ")) }
}

fn kind(parameters: &StartRepairRequest) -> String {
    let extent = if parameters.incremental { "incremental " } else { "" };
    format!("{extent}{}{}", mode_name(parameters.mode()), if parameters.dry_run { " (dry run)" } else { "" })
}

fn elapsed(job: &RepairJob) -> String {
    match job.elapsed_ms / 1_000 {
        0..60 => format!("{:.1} s", job.elapsed_ms as f64 / 1e3),
        seconds @ 60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds => format!("{} h {} min", seconds / 3_600, seconds % 3_600 / 60),
    }
}

fn rows_text(rows: Option<RepairRows>) -> String {
    let RepairRows { compared, differing, healed } = rows.unwrap_or_default();
    format!("{} compared, {} differing, {} healed", HumanCount(compared), HumanCount(differing), HumanCount(healed))
}

fn finding_text(RepairFinding { object, vnodes, first_vnode, reason }: &RepairFinding) -> String {
    let vnodes = match vnodes {
        0 => String::new(),
        1 => format!(", vnode {first_vnode}"),
        _ => format!(", {vnodes} vnodes"),
    };
    format!("{object}{vnodes}: {}", output::escaped(reason))
}

fn conflict_text(RepairConflict { table, vnode, key, column, odd_nodes }: &RepairConflict) -> String {
    let row = if key.is_empty() { format!("in vnode {vnode} (`trefoil verify` lists the key)") } else { key.clone() };
    let text = format!("{table} {row}, column {column}: the odd value is on {}", output::nodes(odd_nodes));
    output::escaped(&text).to_string()
}

/// Why an open job is not advancing; empty if nothing is in its way.
pub(super) fn waiting(job: &RepairJob) -> String {
    match (job.state(), job.not_proven.first()) {
        (RepairState::Running, Some(finding)) => format!("not proven so far: {}", output::escaped(&finding.reason)),
        (RepairState::Running, None) => String::new(),
        _ => verdict(job),
    }
}

/// One line about an open job.
pub(super) fn progress(job: &RepairJob) -> String {
    let line =
        format!("{}: {} of {} vnodes; rows: {}", elapsed(job), job.vnodes_checked, job.vnodes, rows_text(job.rows));
    let parts = [line, waiting(job), job.note.clone()];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; ")
}

pub(super) fn as_text(job: &RepairJob) -> String {
    let parameters = job.parameters.clone().unwrap_or_default();
    let is_open = job.ended_at_us.is_none();
    let origin = if job.scheduled { " by the schedule" } else { "" };
    let mut fields = vec![
        ("state", verdict(job)),
        ("started", format!("{}{origin}", Stamp(job.started_at_us))),
        ("time", elapsed(job)),
        (
            "checked",
            format!("{} of {} in {}", job.vnodes_checked, count(job.vnodes, "vnode"), count(job.tables, "table")),
        ),
    ];

    if job.vnodes_deferred > 0 {
        fields.push(("deferred", format!("{} to later nights", count(job.vnodes_deferred, "vnode"))));
    }
    fields.extend(job.extent.iter().flat_map(|extent| extent_fields(extent, parameters.incremental)));
    if parameters.mode() == RepairMode::Audit {
        fields.extend([("rows", rows_text(job.rows)), ("streamed", bytes(job.streamed_bytes))]);
    }

    fields
        .extend(job.links.iter().map(|link| ("link", format!("{} -> {}: {}", link.from, link.to, bytes(link.bytes)))));
    fields.extend(
        job.differences.iter().map(|table| ("differed", format!("{}: {}", table.table, rows_text(table.rows)))),
    );
    fields.extend(job.not_proven.iter().map(|finding| ("not proven", finding_text(finding))));
    fields.extend(job.conflicts.iter().map(|conflict| ("conflict", conflict_text(conflict))));
    fields.extend(is_open.then(|| ("driver", format!("node {}", job.driver))));
    fields.extend((!job.workers.is_empty()).then(|| ("workers", output::nodes(&job.workers))));
    fields.extend((!job.note.is_empty()).then(|| ("note", job.note.clone())));

    let lines: String = fields.iter().map(|(name, value)| format!("\n  {name:<12}{value}")).collect();
    format!("repair job {}: {} of {}{lines}", job.id, kind(&parameters), scope(&parameters))
}

pub(super) fn list(jobs: &[RepairJob]) -> String {
    if jobs.is_empty() {
        return "no repair job has been started; see `trefoil repair schedule`".to_owned();
    }

    let left = Align::Left;
    let right = Align::Right;
    let columns = [
        ("job", right),
        ("started", left),
        ("mode", left),
        ("scope", left),
        ("state", left),
        ("time", right),
        ("vnodes", right),
        ("differing", right),
        ("healed", right),
    ];

    let cells = |job: &RepairJob| {
        let parameters = job.parameters.clone().unwrap_or_default();
        let rows = job.rows.unwrap_or_default();
        vec![
            job.id.to_string(),
            Stamp(job.started_at_us).to_string(),
            kind(&parameters),
            scope(&parameters),
            state_name(job).replace('_', " "),
            elapsed(job),
            format!("{}/{}", job.vnodes_checked, job.vnodes + job.vnodes_deferred),
            rows.differing.to_string(),
            rows.healed.to_string(),
        ]
    };
    output::table(&columns, jobs.iter().map(cells).collect())
}

pub(super) fn as_json(job: &RepairJob) -> Json {
    let parameters = job.parameters.clone().unwrap_or_default();
    let rows = job.rows.unwrap_or_default();
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let links = job.links.iter().map(|link| json!({ "from": link.from, "to": link.to, "bytes": link.bytes }));
    let differences = job.differences.iter().map(|table| {
        let RepairRows { compared, differing, healed } = table.rows.unwrap_or_default();
        json!({ "table": table.table, "compared": compared, "differing": differing, "healed": healed })
    });
    let not_proven = job.not_proven.iter().map(|RepairFinding { object, vnodes, first_vnode, reason }| {
        json!({ "object": object, "vnodes": vnodes, "first_vnode": first_vnode, "reason": reason })
    });
    let conflicts = job.conflicts.iter().map(|RepairConflict { table, vnode, key, column, odd_nodes }| {
        let key: Option<Json> = serde_json::from_str(key).ok();
        json!({ "table": table, "vnode": vnode, "key": key, "column": column, "odd_nodes": odd_nodes })
    });
    let extent = job.extent.as_ref().map(|RepairExtent { read_bytes, since_us, tables_in_full, in_full }| {
        let in_full: Vec<Json> = in_full.iter().map(|it| json!({ "table": it.table, "vnodes": it.vnodes })).collect();
        json!({ "read_bytes": read_bytes, "since_us": since_us, "tables_in_full": tables_in_full, "in_full": in_full })
    });

    json!({
        "id": job.id,
        "key": parameters.key,
        "mode": mode_name(parameters.mode()),
        "keyspace": text(&parameters.keyspace),
        "table": text(&parameters.table),
        "regions": parameters.regions,
        "dry_run": parameters.dry_run,
        "incremental": parameters.incremental,
        "scheduled": job.scheduled,
        "state": state_name(job),
        "proven": is_proven(job),
        "skipped": job.skipped,
        "started_at_us": job.started_at_us,
        "ended_at_us": job.ended_at_us,
        "elapsed_ms": job.elapsed_ms,
        "tables": job.tables,
        "vnodes": job.vnodes,
        "vnodes_checked": job.vnodes_checked,
        "vnodes_deferred": job.vnodes_deferred,
        "extent": extent,
        "compared": rows.compared,
        "differing": rows.differing,
        "healed": rows.healed,
        "streamed_bytes": job.streamed_bytes,
        "links": links.collect::<Vec<_>>(),
        "differences": differences.collect::<Vec<_>>(),
        "not_proven": not_proven.collect::<Vec<_>>(),
        "conflicts": conflicts.collect::<Vec<_>>(),
        "driver": (job.driver != 0).then_some(job.driver),
        "workers": job.workers,
        "note": text(&job.note),
    })
}
