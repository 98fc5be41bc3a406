//! Metrics of repair jobs. They come from the metadata, so all nodes report the same.

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};
use trefoil_meta::metadata::{ClusterState, RepairMode};
use trefoil_model::{Stamp, TableId};

use crate::coordinate::Shared;
use crate::features::repair::admin::report::verifications;
use crate::features::repair::job::time;

const VERIFIED: &str = "trefoil_repair_verified_at_seconds";
const RECONCILED: &str = "trefoil_repair_reconciled_at_seconds";
const OVERDUE: &str = "trefoil_repair_tables_overdue";
const CYCLE: &str = "trefoil_repair_cycle_nights";
const OPEN_JOBS: &str = "trefoil_repair_jobs_open";
const CHANGES_AGE: &str = "trefoil_repair_changes_age_seconds";
const INCREMENTAL_DUE: &str = "trefoil_repair_incremental_due";
const HEALED_ROWS: &str = "trefoil_repair_healed_rows_total";
const FAILED_JOBS: &str = "trefoil_repair_failed_jobs_total";

/// A proof that is dated further in the future than this many microseconds was dated by a wrong clock.
const FUTURE_US_MAX: i64 = 60_000_000;

pub(super) fn collect_metrics(shared: &Shared) {
    let state = shared.cluster.load();
    let now = time(shared);
    let tables = verifications(&state, now);
    gauge!(CYCLE).set(f64::from(state.repairs().audit_cycle_nights().unwrap_or(0)));
    gauge!(OPEN_JOBS).set(state.repairs().open_jobs().count() as f64);
    gauge!(OVERDUE).set(tables.iter().filter(|table| table.overdue).count() as f64);

    let oldest_us = state.schema().tables().filter_map(|table| changes_age_us(&state, table.id, now)).max();
    gauge!(CHANGES_AGE).set((oldest_us.unwrap_or(0) / 1_000_000) as f64);
    gauge!(INCREMENTAL_DUE).set(f64::from(is_incremental_due(&state)));

    let totals = state.repairs().totals();
    counter!(HEALED_ROWS).absolute(totals.healed_rows);
    counter!(FAILED_JOBS).absolute(totals.failed_jobs);

    let seconds = |at_us: Option<i64>| (at_us.unwrap_or(0) / 1_000_000) as f64;
    for table in tables {
        let labels = [("table", format!("{}.{}", table.keyspace, table.table))];
        gauge!(VERIFIED, &labels).set(seconds(table.verified_at_us));
        gauge!(RECONCILED, &labels).set(seconds(table.reconciled_at_us));
    }
}

/// The age of a table's last incremental or full proof. Without either, the time since the schedule observed the table.
fn changes_age_us(state: &ClusterState, table: TableId, now: Stamp) -> Option<i64> {
    let record = state.repairs().verification(table)?;
    let proofs = [state.repairs().changes_verified_at(table), record.verified_at].into_iter().flatten();
    let newest = proofs.filter(|at| at.0 <= now.0.saturating_add(FUTURE_US_MAX)).max();
    Some(now.0.saturating_sub(newest.unwrap_or(record.observed_at).0).max(0))
}

/// Whether the next night will run an incremental audit.
fn is_incremental_due(state: &ClusterState) -> bool {
    let schedule = state.repairs().schedule();
    let has_audits = schedule.enabled && schedule.mode == RepairMode::Audit;
    has_audits && state.needs_incremental_audit()
}

pub(super) fn describe() {
    describe_gauge!(VERIFIED, Unit::Seconds, "Unix time since which audits have proven all of a `table`; 0 if none");
    describe_gauge!(RECONCILED, Unit::Seconds, "Unix time of the last reconcile job that proved a `table`; 0 if none");
    describe_gauge!(OVERDUE, "Tables that have gone without an audit for longer than the schedule allows");
    describe_gauge!(CYCLE, "Nights that the nightly audits take to cover all vnodes; 0 if unknown");
    describe_gauge!(OPEN_JOBS, "Repair jobs that are running, queued or paused");
    describe_gauge!(CHANGES_AGE, Unit::Seconds, "Longest time that a table has had no incremental or full proof");
    describe_gauge!(INCREMENTAL_DUE, "1 if the next night will run an incremental audit");
    describe_counter!(HEALED_ROWS, "Rows that the cluster's ended repair jobs have healed");
    describe_counter!(FAILED_JOBS, "Repair jobs that ended not proven, or differing without a dry run");
}
