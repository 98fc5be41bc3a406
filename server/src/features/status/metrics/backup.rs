//! Metrics of backups and commit log archiving.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};
use trefoil_s3::Traffic;

use crate::archive::Archive;
use crate::clock;

const RPO_SECONDS: &str = "trefoil_backup_rpo_seconds";
const KEYSPACE_RPO_SECONDS: &str = "trefoil_backup_keyspace_rpo_seconds";
const LOG_LAG_SECONDS: &str = "trefoil_backup_log_lag_seconds";
const RPO_MAX_SECONDS: &str = "trefoil_backup_rpo_max_seconds";
const NEWEST_SECONDS: &str = "trefoil_backup_newest_age_seconds";
const NEWEST_MAX_SECONDS: &str = "trefoil_backup_newest_age_max_seconds";
const MIRROR_AGE_SECONDS: &str = "trefoil_backup_mirror_age_seconds";
const FILES_WAITING: &str = "trefoil_backup_files_waiting";
const FILES: &str = "trefoil_backup_files_total";
const FILE_BYTES: &str = "trefoil_backup_file_bytes_total";
const LOG_CHUNKS: &str = "trefoil_backup_log_pieces_total";
const LOG_CHUNK_BYTES: &str = "trefoil_backup_log_bytes_total";
const GAPS: &str = "trefoil_backup_log_gaps_total";
const FAILURES: &str = "trefoil_backup_failures_total";
const REQUESTS: &str = "trefoil_backup_requests_total";
const REQUEST_FAILURES: &str = "trefoil_backup_request_failures_total";
const REQUEST_RETRIES: &str = "trefoil_backup_request_retries_total";
const REQUEST_BYTES: &str = "trefoil_backup_request_bytes_total";
const JOBS: &str = "trefoil_backup_jobs_total";

/// Sets the metrics from the archive's current state. A node without backups has none.
pub(super) fn collect_metrics(archive: Option<&Archive>) {
    let Some(archive) = archive else { return };

    let standing = archive.standing();
    let points = archive.recovery_points();
    gauge!(RPO_SECONDS).set(points.iter().map(|point| point.age).max().unwrap_or(standing.rpo).as_secs_f64());
    gauge!(LOG_LAG_SECONDS).set(standing.rpo.as_secs_f64());
    for point in points {
        let age_s = point.age.as_secs_f64();
        gauge!(KEYSPACE_RPO_SECONDS, "keyspace" => point.keyspace).set(age_s);
    }

    gauge!(NEWEST_SECONDS).set(standing.newest_age.unwrap_or(standing.up).as_secs_f64());
    if let Some(most) = standing.newest_age_max {
        gauge!(NEWEST_MAX_SECONDS).set(most.as_secs_f64());
    }
    gauge!(RPO_MAX_SECONDS).set(standing.rpo_max.as_secs_f64());
    gauge!(FILES_WAITING).set(standing.files_waiting as f64);

    for (name, restorable) in archive.followers.lock().iter() {
        let age_us = clock::wall_us().saturating_sub(clock::catch_up().wall_us(*restorable)).max(0);
        gauge!(MIRROR_AGE_SECONDS, "mirror" => name.clone()).set(age_us as f64 / 1e6);
    }

    let counts = archive.counts();
    let show = |name: &'static str, count: &AtomicU64| counter!(name).absolute(count.load(Ordering::Relaxed));
    show(FILES, &counts.files);
    show(FILE_BYTES, &counts.file_bytes);
    show(LOG_CHUNKS, &counts.chunks);
    show(LOG_CHUNK_BYTES, &counts.chunk_bytes);
    show(GAPS, &counts.gaps);
    show(FAILURES, &counts.failures);
    for (end, count) in [("complete", &counts.complete), ("failed", &counts.failed)] {
        counter!(JOBS, "end" => end).absolute(count.load(Ordering::Relaxed));
    }

    for (call, asked) in Traffic::of_process().all() {
        counter!(REQUESTS, "call" => call).absolute(asked.requests);
        counter!(REQUEST_FAILURES, "call" => call).absolute(asked.failures);
        counter!(REQUEST_RETRIES, "call" => call).absolute(asked.retries);
        counter!(REQUEST_BYTES, "call" => call).absolute(asked.bytes);
    }
}

/// Registers the help texts of these metrics.
pub(super) fn describe() {
    describe_gauge!(
        RPO_SECONDS,
        Unit::Seconds,
        "Recovery point: age of the latest time to which every keyspace can be restored"
    );
    describe_gauge!(KEYSPACE_RPO_SECONDS, Unit::Seconds, "Age of the latest restorable time, by `keyspace`");
    describe_gauge!(LOG_LAG_SECONDS, Unit::Seconds, "Age of the closed timestamp in this node's archived commit log");
    describe_gauge!(RPO_MAX_SECONDS, Unit::Seconds, "Alert threshold for the recovery point");
    describe_gauge!(NEWEST_SECONDS, Unit::Seconds, "Age of the newest complete backup of the whole cluster");
    describe_gauge!(NEWEST_MAX_SECONDS, Unit::Seconds, "Alert threshold for that backup's age: twice backup.every_h");
    describe_gauge!(
        MIRROR_AGE_SECONDS,
        Unit::Seconds,
        "Age of the latest time that a following `mirror` can restore; only one node exports it"
    );

    describe_gauge!(
        FILES_WAITING,
        "SSTables waiting to be uploaded; unless `backup.upload` is `all`, only those of running backups"
    );
    describe_counter!(FILES, "SSTables uploaded");
    describe_counter!(FILE_BYTES, Unit::Bytes, "Size of the SSTables uploaded");
    describe_counter!(LOG_CHUNKS, "Commit log chunks uploaded");
    describe_counter!(LOG_CHUNK_BYTES, Unit::Bytes, "Size of the commit log chunks uploaded");
    describe_counter!(GAPS, "Gaps in the archive: commit log removed before it was archived");
    describe_counter!(FAILURES, "Backup steps that failed and were retried");

    describe_counter!(REQUESTS, "Bucket requests including retries, by `call`: GET, HEAD, PUT, LIST or DELETE");
    describe_counter!(REQUEST_FAILURES, "Failed bucket requests, by `call`");
    describe_counter!(REQUEST_RETRIES, "Retried bucket requests, by `call`");
    describe_counter!(REQUEST_BYTES, Unit::Bytes, "Object bytes uploaded and downloaded, by `call`");
    describe_counter!(JOBS, "Backups that this node coordinated, by `end`: complete or failed");
}
