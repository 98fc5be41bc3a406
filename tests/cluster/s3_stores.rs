//! Backups and restores against emulations of real stores: Ceph RGW, Backblaze B2, Cloudflare R2, Object Lock, SSE-KMS
//! and Glacier.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::process::Command;
use trefoil_client::Client;
use trefoil_proto::v1::Consistency::All;
use trefoil_s3::local::{Exchange, LocalS3};
use uuid::Uuid;

use crate::backup_alarms::health_shows;
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::replication::metric;
use crate::topology::prints;
use crate::wait::until;

const SSE: &str = "x-amz-server-side-encryption";
const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";

/// A cluster that backs up to an emulated store.
struct Site {
    cluster: Cluster,
    server: LocalS3,
    directory: TempDir,
}

impl Site {
    /// `settings` are further lines of `[backup]`.
    async fn start(settings: &str, emulation: impl Fn(&mut Exchange) + Send + Sync + 'static) -> Site {
        let directory = tempfile::tempdir().unwrap();
        for bucket in ["backups", "copy"] {
            LocalS3::make_bucket(directory.path(), bucket).unwrap();
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = LocalS3::emulate(listener, directory.path(), Arc::new(emulation)).unwrap();
        let backup = format!(
            "[backup]\nendpoint = \"{}\"\nregion = \"us-east-1\"\nbucket = \"backups\"\npath_style = true\nlog_every_s = 5\n\
             every_h = 0\n{settings}",
            server.endpoint()
        );
        let replication = "report_ms = 200\nclosed_behind_s = 2\n".to_owned();
        let cluster = Cluster::start_with(1, Settings { backup, replication, ..Settings::default() }).await;
        cluster.door(1).write(1, 4_711, All).await.unwrap();
        Site { cluster, server, directory }
    }

    /// Runs `trefoil LINE`; returns whether it succeeded, and all that it printed.
    async fn run(&self, line: &str) -> (bool, String) {
        let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
        command.args(line.split(' ')).env_clear().env("HOME", self.directory.path()).envs([
            ("AWS_ACCESS_KEY_ID", "key"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("TREFOIL_ENDPOINT", &self.cluster.endpoints()[0]),
        ]);
        let output = command.kill_on_drop(true).output().await.unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    async fn succeeds(&self, line: &str) -> String {
        let (is_success, output) = self.run(line).await;
        assert!(is_success, "{line}: {output}");
        output
    }

    async fn fails(&self, line: &str, expected: &str) {
        let (is_success, output) = self.run(line).await;
        assert!(!is_success && output.contains(expected), "{line}: {output}");
    }

    async fn client(&self) -> Client {
        Client::connect(self.cluster.endpoints().remove(0)).await.unwrap()
    }

    async fn back_up(&self) -> Uuid {
        self.succeeds("backup create --wait").await;
        Uuid::from_slice(&self.client().await.backups_complete().await.unwrap().pop().unwrap().backup).unwrap()
    }

    async fn restores_as(&self, name: &str) {
        self.succeeds(&format!("restore run --table app.kv --as {name} --yes")).await;
        let rows = self.succeeds(&format!("scan app.{name} --consistency QUORUM")).await;
        assert!(rows.contains("4711"), "{rows}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ceph_with_object_lock_and_mandatory_kms_backs_up_and_restores() {
    let refused = Arc::new(AtomicU64::new(0));
    let count = refused.clone();
    let site =
        Site::start("encryption = \"sse-kms\"\nkms_key_id = \"alias/backups\"\nkeep_days = 365\n", move |exchange| {
            if exchange.request.method != "PUT" {
                return;
            }
            let has_checksum =
                ["content-md5", "x-amz-checksum-sha256"].iter().any(|name| exchange.headers.contains_key(*name));
            if !has_checksum || exchange.headers.get(KMS_KEY).is_none_or(|key| key != "alias/backups") {
                count.fetch_add(1, Relaxed);
                return exchange.refuse(400, "InvalidRequest");
            }
            exchange.response_headers.push((SSE, "aws:kms".to_owned()));
            match exchange.headers.get_mut("if-match") {
                Some(tag) if tag.starts_with('"') => exchange.refuse(412, "PreconditionFailed"),
                Some(tag) => *tag = format!("\"{tag}\""),
                None => {}
            }
        })
        .await;
    let backup = site.back_up().await;
    site.succeeds(&format!("backup verify {backup}")).await;
    site.restores_as("copy").await;
    site.succeeds("backup prune --run").await;
    let (endpoint, key) = (site.server.endpoint(), "alias/backups");
    let target = format!("--to copy --to-endpoint {endpoint} --to-path-style");
    site.succeeds(&format!("backup mirror {target} --to-encryption sse-kms --to-kms-key-id {key}")).await;
    site.fails(&format!("backup mirror {target} --to-kms-key-id {key}"), "needs the encryption sse-kms").await;
    let cluster = Uuid::from_slice(&site.client().await.status().await.unwrap().cluster_id).unwrap();

    // Jobs that ask no node find the retention and the encryption in the bucket.
    let source = format!("--bucket backups --s3-endpoint {endpoint} --path-style --cluster {cluster}");
    until("the bucket has the settings", async || {
        let printed = site.succeeds(&format!("backup prune {source}")).await;
        if printed.contains("the last 365 days; the newest 7 ") { Ok(()) } else { Err(printed) }
    })
    .await;
    for source in [String::new(), format!(" {source}")] {
        site.fails(&format!("backup mirror {target}{source}"), "--to-encryption sse-kms").await;
        site.fails(&format!("backup prune --run --keep-days 30{source}"), "backup.keep_days = 365").await;
        let printed = site.succeeds(&format!("backup prune --run --keep-count 10{source}")).await;
        assert!(printed.contains("the last 365 days; the newest 10 "), "{printed}");
    }

    let copy = format!("--bucket copy --s3-endpoint {endpoint} --path-style --cluster {cluster}");
    site.succeeds(&format!("backup prune --run {copy} --encryption sse-kms --kms-key-id {key}")).await;
    assert_eq!(refused.load(Relaxed), 0, "a write lacked its checksum or its encryption");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_needs_consent_to_drop_a_default_kms_key_or_to_run_unwatched() {
    let is_read_only = Arc::new(AtomicBool::new(false));
    let denies = is_read_only.clone();
    let site = Site::start("", move |exchange| {
        if exchange.request.path.contains("/maintenance/run/")
            && exchange.request.method == "PUT"
            && denies.load(Relaxed)
        {
            exchange.refuse(403, "AccessDenied");
        } else if exchange.request.path.trim_start_matches('/').starts_with("backups/") {
            exchange.response_headers.push((SSE, "aws:kms".to_owned()));
        }
    })
    .await;
    site.back_up().await;

    let mirror = format!("backup mirror --to copy --to-endpoint {} --to-path-style", site.server.endpoint());
    site.fails(&mirror, "the backups are encrypted with sse-kms").await;
    let mirror = format!("{mirror} --to-encryption bucket-default");

    is_read_only.store(true, Relaxed);
    for (line, done) in [(mirror.as_str(), "objects copied"), ("backup prune --run", "no backup has expired")] {
        let (is_success, printed) = site.run(line).await;
        assert!(!is_success && printed.contains(done) && printed.contains("--alarm-after-h 0"), "{line}: {printed}");
        site.succeeds(&format!("{line} --alarm-after-h 0")).await;
    }

    is_read_only.store(false, Relaxed);
    site.succeeds(&mirror).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_without_conditional_writes_refuses_a_backup_by_name() {
    let site = Site::start("", |exchange| {
        if exchange.headers.contains_key("if-none-match") || exchange.headers.contains_key("if-match") {
            exchange.refuse(501, "NotImplemented");
        }
    })
    .await;
    site.fails("backup create --wait", "does not support conditional writes").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_accepts_one_write_a_second_to_a_key_backs_up_restores_and_prunes() {
    let written_at = Mutex::new(BTreeMap::<String, Instant>::new());
    let site = Site::start("", move |exchange| {
        let mut written_at = written_at.lock().unwrap();
        match written_at.get(&exchange.request.path) {
            _ if exchange.request.method == "GET" || exchange.request.method == "HEAD" => {}
            Some(at) if at.elapsed() < Duration::from_secs(1) => exchange.refuse(429, "TooManyRequests"),
            _ => drop(written_at.insert(exchange.request.path.clone(), Instant::now())),
        }
    })
    .await;

    let backup = site.back_up().await;
    site.succeeds(&format!("backup verify {backup}")).await;
    site.restores_as("copy").await;
    site.succeeds("backup prune --run").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metrics_count_the_requests_of_a_restore() {
    let downloads = Arc::new(AtomicU64::new(0));
    let count = downloads.clone();
    let site = Site::start("", move |exchange| {
        let is_listing = exchange.request.query.contains("list-type") || exchange.request.query.contains("uploads");
        count.fetch_add(u64::from(exchange.request.method == "GET" && !is_listing), Relaxed);
    })
    .await;
    site.back_up().await;
    site.restores_as("copy").await;

    until("the nodes have counted every download", async || {
        let served = downloads.load(Relaxed) as f64;
        let mut counted = 0.0;
        for id in site.cluster.ids() {
            counted += metric(&site.cluster, id, r#"backup_requests_total{call="GET"}"#).await;
        }
        if counted >= served { Ok(()) } else { Err(format!("{counted} of {served}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_that_cannot_be_extended_raise_an_alarm_and_fail_no_backup() {
    let (is_allowed, extended_files) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let (allows, count) = (is_allowed.clone(), extended_files.clone());
    let site = Site::start("", move |exchange| {
        let is_recent = exchange.request.path.contains("/backup/") || exchange.request.path.ends_with("/index");
        let until = if is_recent { "2100-01-01" } else { "2001-01-01" };
        exchange.response_headers.push(("x-amz-object-lock-mode", "GOVERNANCE".to_owned()));
        exchange.response_headers.push(("x-amz-object-lock-retain-until-date", format!("{until}T00:00:00Z")));
        if !exchange.request.query.contains("retention") {
            return;
        }
        if !allows.load(Relaxed) {
            return exchange.refuse(403, "AccessDenied");
        }
        count.fetch_add(u64::from(exchange.request.path.contains("/obj/")), Relaxed);
        exchange.reply = Some((200, String::new()));
    })
    .await;

    site.back_up().await;
    health_shows(&site.cluster, &["backup_unlocked", "s3:PutObjectRetention"], &[]).await;
    let mirror = format!("backup mirror --to copy --to-endpoint {} --to-path-style", site.server.endpoint());
    site.fails(&mirror, "s3:PutObjectRetention").await;

    is_allowed.store(true, Relaxed);
    site.back_up().await;
    health_shows(&site.cluster, &[], &["backup_unlocked"]).await;
    assert!(extended_files.load(Relaxed) > 0);
    assert!(!site.succeeds(&mirror).await.contains("s3:PutObjectRetention"));
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_and_mirror_warn_while_the_locks_may_not_be_read() {
    let is_allowed = Arc::new(AtomicBool::new(false));
    let allows = is_allowed.clone();
    let site = Site::start("", move |exchange| {
        let query = &exchange.request.query;
        if !allows.load(Relaxed) && (query.contains("retention") || query.contains("object-lock")) {
            exchange.refuse(403, "AccessDenied");
        }
    })
    .await;

    site.back_up().await;
    prints(&site.cluster, "doctor", &["may not read the bucket's locks", "s3:GetBucketObjectLockConfiguration"]).await;
    health_shows(&site.cluster, &[], &["backup_unlocked"]).await;
    let mirror = format!("backup mirror --to copy --to-endpoint {} --to-path-style", site.server.endpoint());
    assert!(site.succeeds(&mirror).await.contains("cannot read the mirror's locks"));

    is_allowed.store(true, Relaxed);
    site.back_up().await;
    until("the warning ends", async || {
        let (_, printed) = site.run("doctor").await;
        if printed.contains("bucket's locks") { Err(printed) } else { Ok(()) }
    })
    .await;
    assert!(!site.succeeds(&mirror).await.contains("mirror's locks"));
}

#[tokio::test(flavor = "multi_thread")]
async fn archived_files_are_faults_until_they_are_restored_and_reading_needs_no_write_permission() {
    let flags = Arc::new([AtomicBool::new(false), AtomicBool::new(false), AtomicBool::new(false)]);
    let shared = flags.clone();
    let site = Site::start("", move |exchange| {
        let [is_archived, has_copy, is_read_only] = [0, 1, 2].map(|at| shared[at].load(Relaxed));
        let is_read = exchange.request.method == "GET" || exchange.request.method == "HEAD";
        if is_read_only && !is_read {
            exchange.refuse(403, "AccessDenied");
        } else if is_archived && is_read && exchange.request.path.contains("/obj/") {
            exchange.response_headers.push(("x-amz-storage-class", "GLACIER".to_owned()));
            if has_copy {
                exchange.response_headers.push(("x-amz-restore", "ongoing-request=\"false\"".to_owned()));
            } else if exchange.request.method == "GET" {
                exchange.refuse(403, "InvalidObjectState");
            }
        }
    })
    .await;
    let [is_archived, has_copy, is_read_only] = &*flags;
    let backup = site.back_up().await;
    let verify = format!("backup verify {backup} --quick");

    is_archived.store(true, Relaxed);
    for line in [verify.as_str(), "restore plan --table app.kv --as copy", "backup create --wait"] {
        site.fails(line, "the object is archived").await;
    }

    has_copy.store(true, Relaxed);
    is_read_only.store(true, Relaxed);
    site.succeeds(&verify).await;
    assert!(site.succeeds("backup list").await.contains(&backup.to_string()));

    // The nodes cannot archive any more, so a restore must name its time.
    site.fails("restore run --table app.kv --as copy --yes", "the archive reaches only").await;
    site.succeeds(&format!("restore run --table app.kv --as copy --backup {backup} --yes")).await;
    assert!(site.succeeds("scan app.copy --consistency QUORUM").await.contains("4711"));
}
