//! Converts repair jobs and the verification times of tables to their messages.

use trefoil_cluster::repair::job::Progress;
use trefoil_meta::metadata::{
    ClusterState, RepairCounts, RepairExtent, RepairFinding, RepairJob, RepairMode, RepairScope, RepairState,
};
use trefoil_model::Stamp;
use trefoil_proto::v1;

const UNRECORDED: &str = "this result is provisional: the metadata log cannot record it, probably for lack of a quorum";

/// Converts a job to its message. `progress` is used only while the job is open.
pub(super) fn job_message(state: &ClusterState, job: &RepairJob, progress: &Progress, now: Stamp) -> v1::RepairJob {
    let summary = job.end.as_ref().map_or(&progress.summary, |(_, summary)| summary);
    let (ended_at, job_state) = match progress.unrecorded_end {
        Some((at, verdict)) => (Some(at), verdict),
        None => (job.end.as_ref().map(|(at, _)| *at), job.state),
    };
    let job_state = match job_state {
        RepairState::Active if state.repairs().is_running(job) => v1::RepairState::Running,
        RepairState::Active => v1::RepairState::Queued,
        RepairState::Paused => v1::RepairState::Paused,
        RepairState::Cancelled => v1::RepairState::Cancelled,
        RepairState::Proven => v1::RepairState::Proven,
        RepairState::Differing => v1::RepairState::Differing,
        RepairState::NotProven => v1::RepairState::NotProven,
    };

    let link = |((from, to), bytes): (&(String, String), &u64)| v1::RepairLink {
        from: from.clone(),
        to: to.clone(),
        bytes: *bytes,
    };
    let difference =
        |(table, counts): &(String, RepairCounts)| v1::RepairDifference { table: table.clone(), rows: rows(*counts) };
    let finding = |RepairFinding { object, vnodes, first, reason }| v1::RepairFinding {
        object,
        vnodes,
        first_vnode: first.0,
        reason,
    };

    let vnodes_deferred = state.deferred_vnodes(summary);
    let skipped = is_skipped(state, job);
    let note = match progress.unrecorded_end {
        Some(_) => UNRECORDED.to_owned(),
        None if skipped => String::new(),
        None => {
            let caveats = [caveat(state, job, vnodes_deferred), &newer_tables(state, job)].map(str::to_owned);
            caveats.into_iter().filter(|caveat| !caveat.is_empty()).collect::<Vec<_>>().join("; ")
        }
    };

    v1::RepairJob {
        id: job.id,
        parameters: Some(parameters(state, job)),
        scheduled: job.scheduled,
        state: job_state.into(),
        started_at_us: job.started_at.0,
        ended_at_us: ended_at.map(|at| at.0),
        elapsed_ms: u64::try_from(ended_at.unwrap_or(now).0.saturating_sub(job.started_at.0) / 1_000).unwrap_or(0),
        tables: summary.tables,
        vnodes: summary.vnodes,
        vnodes_checked: summary.vnodes_checked,
        vnodes_deferred,
        rows: rows(summary.counts),
        streamed_bytes: summary.streamed_bytes,
        links: summary.links.iter().map(link).collect(),
        differences: summary.differences.iter().map(difference).collect(),
        not_proven: summary.findings.iter().cloned().map(finding).collect(),
        conflicts: Vec::new(),
        extent: state.repairs().extent(job.id).map(extent),
        skipped,
        driver: 0,
        workers: progress.workers.iter().map(|node| node.0).collect(),
        note,
    }
}

/// Names the tables in the scope of a proven job that it has not compared, because they are newer than the job.
fn newer_tables(state: &ClusterState, job: &RepairJob) -> String {
    if job.state != RepairState::Proven {
        return String::new();
    }

    let mut names = Vec::new();
    for keyspace in state.schema().keyspaces() {
        let mut regions = keyspace.replication.iter().filter(|(_, copies)| **copies > 0);
        if !keyspace.replication.is_empty() && !regions.any(|(region, _)| job.spec.includes(region)) {
            continue;
        }

        for table in state.schema().tables_in(keyspace) {
            let is_in_scope = match &job.spec.scope {
                RepairScope::All => true,
                RepairScope::Keyspace { keyspace: name } => *name == keyspace.name,
                RepairScope::Table { keyspace: name, table: only } => *name == keyspace.name && *only == table.name,
            };

            // The start of a job observes all its tables.
            if is_in_scope
                && state.repairs().verification(table.id).is_none_or(|record| record.observed_at > job.started_at)
            {
                names.push(format!("{}.{}", keyspace.name, table.name));
            }
        }
    }

    let tables = match &names[..] {
        [] => return String::new(),
        [only] => only.clone(),
        [first, others @ ..] => format!("{first} and {} more", others.len()),
    };
    format!("the proof omits the tables that were created or truncated after its start: {tables}")
}

/// Describes the data that a job's result does not cover. Without this note, clients of earlier releases and the
/// console would report a complete proof.
fn caveat(state: &ClusterState, job: &RepairJob, vnodes_deferred: u64) -> &'static str {
    match (state.repairs().is_incremental(job.id), vnodes_deferred > 0) {
        (false, false) => "",
        (false, true) => "this result covers only the vnodes that fit into the window of the nightly audit",
        (true, false) => "this result covers only the rows written since each vnode's last proof",
        (true, true) => {
            "this result covers only the vnodes that fit into the window of the nightly audit, and in those only the \
             rows written since their last proof"
        }
    }
}

/// Whether a driver below level 6 has cancelled a nightly incremental audit. The stored job then has a finding, but
/// no table and no extent.
fn is_skipped(state: &ClusterState, job: &RepairJob) -> bool {
    let is_cancelled = job.scheduled && job.state == RepairState::Cancelled && state.repairs().is_incremental(job.id);
    let never_ran = job.end.as_ref().is_some_and(|(_, summary)| summary.tables == 0 && !summary.findings.is_empty());
    is_cancelled && never_ran && state.repairs().extent(job.id).is_none()
}

fn extent(extent: &RepairExtent) -> v1::RepairExtent {
    let table = |(table, vnodes): &(String, u32)| v1::RepairTableInFull { table: table.clone(), vnodes: *vnodes };
    v1::RepairExtent {
        read_bytes: extent.read_bytes,
        since_us: extent.since.map(|since| since.0),
        tables_in_full: extent.tables_in_full,
        in_full: extent.in_full.iter().map(table).collect(),
    }
}

fn parameters(state: &ClusterState, job: &RepairJob) -> v1::StartRepairRequest {
    let (keyspace, table) = match job.spec.scope.clone() {
        RepairScope::All => (String::new(), String::new()),
        RepairScope::Keyspace { keyspace } => (keyspace, String::new()),
        RepairScope::Table { keyspace, table } => (keyspace, table),
    };
    v1::StartRepairRequest {
        key: job.key.clone(),
        keyspace,
        table,
        regions: job.spec.regions.iter().cloned().collect(),
        mode: mode_message(job.spec.mode).into(),
        dry_run: job.spec.dry_run,
        give_up_after_s: job.spec.give_up_after_s,
        incremental: state.repairs().is_incremental(job.id),
    }
}

fn rows(RepairCounts { compared, differing, healed }: RepairCounts) -> Option<v1::RepairRows> {
    Some(v1::RepairRows { compared, differing, healed })
}

pub(super) fn mode_message(mode: RepairMode) -> v1::RepairMode {
    match mode {
        RepairMode::Reconcile => v1::RepairMode::Reconcile,
        RepairMode::Audit => v1::RepairMode::Audit,
    }
}

/// When each table was last proven equal.
pub(crate) fn verifications(state: &ClusterState, now: Stamp) -> Vec<v1::TableVerification> {
    let mut all = Vec::new();
    for keyspace in state.schema().keyspaces() {
        all.extend(state.schema().tables_in(keyspace).map(|table| {
            let record = state.repairs().verification(table.id);
            v1::TableVerification {
                keyspace: keyspace.name.clone(),
                table: table.name.clone(),
                verified_at_us: record.and_then(|record| record.verified_at).map(|at| at.0),
                reconciled_at_us: record.and_then(|record| record.reconciled_at).map(|at| at.0),
                changes_verified_at_us: state.repairs().changes_verified_at(table.id).map(|at| at.0),
                overdue: state.repairs().is_verification_overdue(table.id, now),
            }
        }));
    }
    all
}
