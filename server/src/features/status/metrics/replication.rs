//! Metrics of replication reports, repair and rebuilds.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};
use trefoil_meta::metadata::ClusterState;

use crate::replication::{Replication, Summary};

const REPORTS: &str = "trefoil_replication_reports_total";
const REPORT_BYTES: &str = "trefoil_replication_report_bytes_total";
const VNODES_REPORTED: &str = "trefoil_replication_vnodes_told_total";
const TOO_LATE: &str = "trefoil_replication_too_late_total";
const FETCHED: &str = "trefoil_replication_records_fetched_total";
const COMPARED_BYTES: &str = "trefoil_replication_compared_bytes_total";
const ADOPTED: &str = "trefoil_replication_vnodes_compared_total";
const REBUILT: &str = "trefoil_replication_vnodes_rebuilt_total";
const STREAM_RECEIVED: &str = "trefoil_replication_stream_received_bytes_total";
const STREAM_SENT: &str = "trefoil_replication_stream_sent_bytes_total";
const STREAM_SESSIONS: &str = "trefoil_replication_stream_sessions";
const WITHDRAWN: &str = "trefoil_replication_vnodes_withdrawn";
const WITHHELD: &str = "trefoil_replication_vnodes_not_read";
const HOLES: &str = "trefoil_replication_holes";
const VNODES_BEHIND: &str = "trefoil_replication_vnodes_behind";
const CATCHING_UP: &str = "trefoil_replication_vnodes_catching_up";
const VNODES: &str = "trefoil_replication_vnodes";
const LAG_SECONDS: &str = "trefoil_replication_lag_seconds";
const REGION_LAG_SECONDS: &str = "trefoil_replication_region_lag_seconds";
const PURGE_LAG_SECONDS: &str = "trefoil_replication_purge_lag_seconds";
const PURGE_SUSPENDED: &str = "trefoil_replication_purge_suspended_tables";
const KEYSPACE_HOLES: &str = "trefoil_keyspace_replication_holes";
const KEYSPACE_LAG_SECONDS: &str = "trefoil_keyspace_replication_lag_seconds";
const KEYSPACE_PURGE_LAG_SECONDS: &str = "trefoil_keyspace_replication_purge_lag_seconds";

/// Sets the metrics from the current replication state.
pub(super) fn collect_metrics(replication: &Replication, state: &ClusterState) {
    let counts = replication.counts();
    let show = |name: &'static str, count: &AtomicU64| counter!(name).absolute(count.load(Ordering::Relaxed));
    show(REPORTS, &counts.reports);
    show(REPORT_BYTES, &counts.report_bytes);
    show(VNODES_REPORTED, &counts.slices_reported);
    show(TOO_LATE, &counts.too_late);
    show(FETCHED, &counts.fetched);
    show(COMPARED_BYTES, &counts.compared_bytes);
    show(ADOPTED, &counts.adopted);
    show(REBUILT, &counts.rebuilt);

    let streaming = replication.streaming();
    counter!(STREAM_RECEIVED).absolute(streaming.received_bytes());
    counter!(STREAM_SENT).absolute(streaming.sent_bytes());
    gauge!(STREAM_SESSIONS).set(streaming.sessions.count() as f64);

    let summaries = replication.summaries(None);
    let sum = |of: fn(&Summary) -> u64| summaries.values().map(of).sum::<u64>() as f64;
    let most = |of: fn(&Summary) -> f64| summaries.values().map(of).fold(0.0, f64::max);
    gauge!(HOLES).set(sum(|summary| summary.holes));
    gauge!(VNODES_BEHIND).set(sum(|summary| summary.vnodes_behind));
    gauge!(VNODES).set(sum(|summary| summary.vnodes));
    gauge!(CATCHING_UP)
        .set(replication.catching_up().map_or(0, |progress| progress.vnodes - progress.vnodes_done) as f64);
    gauge!(WITHDRAWN).set(sum(|summary| summary.vnodes_withdrawn));
    gauge!(WITHHELD).set(sum(|summary| summary.vnodes_not_read));
    gauge!(LAG_SECONDS).set(most(|summary| summary.lag_s));
    gauge!(PURGE_LAG_SECONDS).set(most(|summary| summary.purge_lag_s));
    gauge!(PURGE_SUSPENDED).set(state.suspensions().suspended_tables().count() as f64);

    for (region, lag_us) in replication.region_lag_us(state) {
        gauge!(REGION_LAG_SECONDS, "region" => region).set(lag_us as f64 / 1e6);
    }

    let named =
        summaries.iter().filter_map(|(id, summary)| Some((state.schema().keyspace(*id)?.name.as_str(), summary)));
    collect_keyspaces(named);
}

fn collect_keyspaces<'a>(summaries: impl Iterator<Item = (&'a str, &'a Summary)>) {
    for (keyspace, summary) in summaries {
        let labels = [("keyspace", keyspace.to_owned())];
        gauge!(KEYSPACE_HOLES, &labels).set(summary.holes as f64);
        gauge!(KEYSPACE_LAG_SECONDS, &labels).set(summary.lag_s);
        gauge!(KEYSPACE_PURGE_LAG_SECONDS, &labels).set(summary.purge_lag_s);
    }
}

/// Registers the help texts of these metrics.
pub(super) fn describe() {
    describe_counter!(REPORTS, "Replication reports sent");
    describe_counter!(REPORT_BYTES, Unit::Bytes, "Size of the replication reports sent");
    describe_counter!(VNODES_REPORTED, "Changed vnodes included in replication reports");
    describe_counter!(TOO_LATE, "Mutations refused as older than the closed timestamp");
    describe_counter!(FETCHED, "Missing mutations fetched from another replica's commit log");
    describe_counter!(
        COMPARED_BYTES,
        Unit::Bytes,
        "Bytes of the messages of this node's fills, and of the pages that it has compared with other replicas"
    );
    describe_counter!(ADOPTED, "Vnodes repaired row by row because no commit log had the missing mutations");
    describe_counter!(REBUILT, "Vnodes rebuilt from other replicas after local data loss");

    describe_counter!(STREAM_RECEIVED, Unit::Bytes, "Bytes received for moves and rebuilds");
    describe_counter!(STREAM_SENT, Unit::Bytes, "Bytes sent for moves and rebuilds");
    describe_gauge!(STREAM_SESSIONS, "Nodes for which this one keeps SSTables pinned while they copy them");

    describe_gauge!(WITHDRAWN, "Vnodes awaiting rebuild after local data loss");
    describe_gauge!(WITHHELD, "Vnodes that serve no reads here until they are rebuilt or caught up");
    describe_gauge!(HOLES, "Mutations that another replica has and this one is missing");
    describe_gauge!(VNODES_BEHIND, "Vnodes with missing mutations");
    describe_gauge!(CATCHING_UP, "Vnodes that await a rebuild or have lacked mutations for seconds");
    describe_gauge!(VNODES, "Vnodes that this node replicates, counted once per keyspace");

    describe_gauge!(LAG_SECONDS, Unit::Seconds, "Age of the reconciled watermark in the worst vnode");
    describe_gauge!(
        REGION_LAG_SECONDS,
        Unit::Seconds,
        "Age of the oldest local write that a quorum in another `region` has not reported"
    );
    describe_gauge!(PURGE_LAG_SECONDS, Unit::Seconds, "Age that a tombstone needs to be purged, in the worst vnode");
    describe_gauge!(PURGE_SUSPENDED, "Tables that purge no tombstones because of backdated writes");

    describe_gauge!(KEYSPACE_HOLES, "Missing mutations, by `keyspace`");
    describe_gauge!(
        KEYSPACE_LAG_SECONDS,
        Unit::Seconds,
        "Age of the reconciled watermark in the worst vnode, by `keyspace`"
    );
    describe_gauge!(
        KEYSPACE_PURGE_LAG_SECONDS,
        Unit::Seconds,
        "Age that a tombstone needs to be purged, by `keyspace`"
    );
}

#[cfg(test)]
mod tests {
    use super::{Summary, collect_keyspaces};
    use crate::features::status::metrics::render_once;

    #[test]
    fn a_dropped_keyspace_leaves_no_series() {
        let summary = Summary { holes: 3, ..Summary::default() };
        let scrape = |names: &[&str]| render_once(|| collect_keyspaces(names.iter().map(|name| (*name, &summary))));
        assert_eq!(scrape(&["kept", "dropped"]).matches("{keyspace=\"dropped\"}").count(), 3);
        let text = scrape(&["kept"]);
        assert!(!text.contains("dropped"), "{text}");
        assert!(text.contains("# HELP trefoil_keyspace_replication_holes Missing mutations"), "{text}");
        assert!(text.contains("trefoil_keyspace_replication_holes{keyspace=\"kept\"} 3\n"), "{text}");
    }
}
