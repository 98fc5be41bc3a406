//! Metrics of repair jobs. They come from the metadata, so all nodes report the same.

use metrics::{Unit, describe_gauge, gauge};

use crate::admin::repair_report::verifications;
use crate::coordinate::Shared;
use crate::jobs::repair::time;

const VERIFIED: &str = "trefoil_repair_verified_at_seconds";
const RECONCILED: &str = "trefoil_repair_reconciled_at_seconds";
const OVERDUE: &str = "trefoil_repair_tables_overdue";
const CYCLE: &str = "trefoil_repair_cycle_nights";
const OPEN_JOBS: &str = "trefoil_repair_jobs_open";

pub(super) fn look_at(shared: &Shared) {
    let state = shared.cluster.load();
    let tables = verifications(&state, time(shared));
    gauge!(CYCLE).set(f64::from(state.audit_cycle_nights().unwrap_or(0)));
    gauge!(OPEN_JOBS).set(state.open_repairs().count() as f64);
    gauge!(OVERDUE).set(tables.iter().filter(|table| table.overdue).count() as f64);
    let seconds = |at_us: Option<i64>| (at_us.unwrap_or(0) / 1_000_000) as f64;
    for table in tables {
        let labels = [("table", format!("{}.{}", table.keyspace, table.table))];
        gauge!(VERIFIED, &labels).set(seconds(table.verified_at_us));
        gauge!(RECONCILED, &labels).set(seconds(table.reconciled_at_us));
    }
}

pub(super) fn describe() {
    describe_gauge!(VERIFIED, Unit::Seconds, "Unix time since which audits have proven all of a `table`; 0 if none");
    describe_gauge!(RECONCILED, Unit::Seconds, "Unix time of the last reconcile job that proved a `table`; 0 if none");
    describe_gauge!(OVERDUE, "Tables that have gone without an audit for longer than the schedule allows");
    describe_gauge!(CYCLE, "Nights that the nightly audits take to cover all vnodes; 0 if unknown");
    describe_gauge!(OPEN_JOBS, "Repair jobs that are running, queued or paused");
}
