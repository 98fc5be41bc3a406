//! The commands that read a bucket, run by an operator who knows only the bucket after the cluster is lost.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime};

use serde_json::Value as Json;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::process::Command;
use trefoil_proto::v1::Consistency::Quorum;
use trefoil_s3::local::{Credentials, LocalS3};
use uuid::Uuid;

use crate::bucket::{ACCESS_KEY, Bucket, SECRET_KEY};
use crate::cluster::Cluster;
use crate::types::run_trefoil;

struct Operator {
    bucket: Bucket,
    directory: TempDir,
    cluster: String,
}

impl Operator {
    /// Backs up one row twice under `site/prod/`, then loses the cluster.
    async fn after_disaster() -> Operator {
        let bucket = Bucket::serve().await;
        let mut settings = bucket.settings();
        settings.backup += "prefix = \"site/prod/\"\n";
        settings.replication = "report_ms = 200\nclosed_behind_s = 2\n".to_owned();
        let mut cluster = Cluster::start_with(1, settings).await;
        cluster.door(1).write(1, 10, Quorum).await.unwrap();
        for _ in 0..2 {
            run_trefoil(&cluster, &["backup", "create", "--wait"]).await;
        }
        let place = bucket.place();
        let plan = format!(
            "restore plan --table app.kv --as copy --bucket backups --prefix site/prod/ --path-style --s3-endpoint {}",
            place.endpoint
        );
        run_trefoil(&cluster, &plan.split(' ').collect::<Vec<_>>()).await;
        cluster.kill_all();
        let index = bucket.objects("/index").remove(0);
        let cluster = index.parent().unwrap().file_name().unwrap().to_str().unwrap().to_owned();
        Operator { bucket, directory: tempfile::tempdir().unwrap(), cluster }
    }

    /// Runs `trefoil backup LINE`; returns the exit code, the standard output and the standard error.
    async fn run(&self, line: &str) -> (i32, String, String) {
        let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
        command.arg("backup").args(line.split(' ')).current_dir(self.directory.path()).env_clear().envs([
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_CONFIG_FILE", "config"),
            ("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
            ("TREFOIL_BACKUP_ENDPOINT", &self.bucket.place().endpoint),
            ("TREFOIL_BACKUP_PATH_STYLE", "true"),
        ]);
        let output = command.kill_on_drop(true).output().await.unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }

    async fn ok(&self, line: &str) -> String {
        let (code, out, error) = self.run(line).await;
        assert_eq!(code, 0, "{line}: {error}");
        out
    }

    async fn fails(&self, line: &str, expected_code: i32, expected: &[&str]) {
        let (code, _, error) = self.run(line).await;
        assert!(code == expected_code && expected.iter().all(|text| error.contains(text)), "{line}: {code}: {error}");
    }

    /// The options that name the backups correctly.
    fn place(&self) -> String {
        format!("--bucket backups --prefix site/prod/ --cluster {}", self.cluster)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_who_knows_only_the_bucket_finds_reads_prunes_and_mirrors_backups() {
    let operator = Operator::after_disaster().await;
    let latest_us = the_cluster_is_discovered(&operator).await;
    a_wrong_place_is_an_error_that_names_the_right_one(&operator).await;
    rows_are_exported_as_of(&operator, latest_us).await;
    backups_are_mirrored(&operator).await;
    prune_keeps_young_backups_and_checks_the_clock(&operator).await;
}

async fn the_cluster_is_discovered(operator: &Operator) -> i64 {
    let found: Json = serde_json::from_str(&operator.ok("list --bucket backups --json").await).unwrap();
    let backups = operator.ok(&format!("list {} --json", operator.place())).await;
    let newest: Json = serde_json::from_str(backups.lines().last().unwrap()).unwrap();
    assert_eq!((&found["cluster_id"], &found["prefix"]), (&operator.cluster.as_str().into(), &"site/prod".into()));
    assert_eq!((&found["backups"], &found["newest_backup"]), (&2.into(), &newest));
    let table = operator.ok("list --bucket backups --prefix site/").await;
    for value in [&found["cluster"], &found["cluster_id"], &newest["cut"], &found["latest_restorable"]] {
        assert!(table.contains(value.as_str().unwrap()), "{value}: {table}");
    }
    operator
        .ok(&format!("export app.kv {} --at {}", operator.place(), found["latest_restorable"].as_str().unwrap()))
        .await;
    let latest_us = found["latest_restorable_us"].as_i64().unwrap();
    assert!(latest_us >= newest["cut_us"].as_i64().unwrap());
    latest_us
}

async fn a_wrong_place_is_an_error_that_names_the_right_one(operator: &Operator) {
    let (id, other) = (&operator.cluster, Uuid::from_u128(7));
    let right = format!("--cluster {id} --prefix site/prod");
    let before = operator.bucket.objects("");
    let mirror =
        format!("mirror --to backups --to-prefix x --to-path-style --to-endpoint {}", operator.bucket.place().endpoint);
    let (show, verify) = (format!("show {other}"), format!("verify {other}"));
    for command in ["list", &show, &verify, "prune --run", &mirror, "export app.kv --at 1", "get app.kv {} --at 1"] {
        let line = |place: String| format!("{command} --bucket {place}");
        operator.fails(&line(format!("missing --cluster {id}")), 1, &["there is no bucket missing"]).await;
        operator.fails(&line(format!("backups --prefix sight --cluster {id}")), 1, &["prefix sight", &right]).await;
        let wrong_cluster = line(format!("backups --prefix site/prod --cluster {other}"));
        operator.fails(&wrong_cluster, 1, &[&format!("cluster {other} has no backups"), &right]).await;
    }
    operator.fails("list --bucket missing", 1, &["there is no bucket missing"]).await;
    operator.fails("list --bucket backups --prefix sight", 1, &["prefix sight", &right]).await;
    operator.fails("prune --run --bucket backups", 2, &["needs --cluster", &right]).await;
    assert_eq!(operator.bucket.objects(""), before);
}

async fn rows_are_exported_as_of(operator: &Operator, latest_us: i64) {
    let export = |at_us: i64| format!("export app.kv {} --at {at_us}", operator.place());
    assert_eq!(operator.ok(&export(latest_us)).await.lines().count(), 1);
    let file = operator.directory.path().join("rows.csv");
    operator.ok(&format!("{} --output rows.csv", export(latest_us))).await;
    let rows = fs::read_to_string(&file).unwrap();
    assert!(rows.lines().nth(1).unwrap().starts_with("1,10"), "{rows}");
    operator.fails(&format!("{} --output rows.csv", export(latest_us + 1)), 1, &["the archive reaches"]).await;
    assert_eq!(fs::read_to_string(&file).unwrap(), rows);
}

async fn backups_are_mirrored(operator: &Operator) {
    let mirror = |endpoint: &str, to: &str| {
        format!("mirror {} --to-path-style --to-endpoint {endpoint} --to {to}", operator.place())
    };
    let endpoint = operator.bucket.place().endpoint;
    operator.fails(&mirror(&endpoint, "backups --to-prefix site/prod"), 1, &["the target is the source itself"]).await;
    operator.fails(&mirror(&endpoint, "missing"), 1, &["there is no bucket missing"]).await;

    let directory = tempfile::tempdir().unwrap();
    let copy = LocalS3::make_bucket(directory.path(), "vault").unwrap().join("copy").join(&operator.cluster);
    let credentials = Credentials { access_key: "other".to_owned(), secret_key: "another-secret".to_owned() };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let vault = LocalS3::serve(listener, directory.path(), &credentials, None, None).unwrap();
    let profile = "[second]\naws_access_key_id = other\naws_secret_access_key = another-secret\n";
    fs::write(operator.directory.path().join("credentials"), profile).unwrap();
    let to_vault = mirror(&vault.endpoint(), "vault --to-prefix copy/");
    operator.fails(&to_vault, 1, &["s3://vault/copy", "403"]).await;
    assert!(operator.ok(&format!("{to_vault} --to-profile second")).await.starts_with("2 backups"));
    assert!(copy.join("index").exists());
}

async fn prune_keeps_young_backups_and_checks_the_clock(operator: &Operator) {
    let prune = format!("prune {} --keep-days 0 --keep-count 1 --accept-shorter-retention --run", operator.place());
    let listed = async || operator.ok(&format!("list {} --json", operator.place())).await.lines().count();
    let out = operator.ok(&prune).await;
    assert!(out.contains("uploaded in the last 48 hours") && out.contains("no backup has expired"), "{out}");
    assert_eq!(listed().await, 2);

    // To a machine whose clock is three days ahead, everything in the bucket looks three days old.
    let objects = operator.bucket.objects("site/prod");
    let set_back = move || {
        let then = SystemTime::now() - Duration::from_secs(3 * 24 * 3_600);
        objects.iter().for_each(|path| File::open(path).unwrap().set_modified(then).unwrap());
    };
    let hook = set_back.clone();
    operator.bucket.fail(move |_| {
        hook();
        None
    });
    operator.fails(&prune, 1, &["ahead of the bucket's"]).await;
    assert_eq!(listed().await, 2);

    operator.bucket.fail(|_| None);
    set_back();
    let out = operator.ok(&prune).await;
    assert!(out.contains("was unlisted") && !out.contains("marked for deletion: 0 "), "{out}");
    assert_eq!(listed().await, 1);
}
