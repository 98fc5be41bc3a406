//! The prune of a release cannot damage a bucket whose parts borrow the SSTables of one zone.

use tokio::process::Command;
use tokio::time::timeout;
use trefoil_proto::v1::restore_request::{What, When};
use uuid::Uuid;

use super::{FIRST, SECOND, release};
use crate::bucket::{ACCESS_KEY, Bucket, SECRET_KEY};
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::restore::{Past, app_kv, empty, restore, rows};
use crate::upgrade::json_of;
use crate::wait::SOAK_PATIENCE;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binaries of a release: .ci/run soak upgrade"]
async fn the_prune_of_levels_1_and_2_refuses_backups_from_one_zone() {
    let programs = [FIRST, SECOND].map(|commit| release(commit).join("trefoil"));
    let bucket = Bucket::serve().await;
    let mut settings = bucket.settings();
    settings.backup = settings.backup.replace("absent_after_s = 5", "absent_after_s = 15");
    let mut past = Past::of(bucket, Cluster::start_with(1, settings).await).await;
    let mut newest = Uuid::nil();
    for _ in 0..2 {
        past.live(50).await;
        past.cluster.client().await.flush(None).await.unwrap();
        newest = Uuid::from_slice(&past.back_up().await.backup).unwrap();
    }
    let shown = json_of(&past.cluster, &format!("backup show {newest}")).await;
    assert!(shown["parts"].as_array().unwrap().iter().any(|part| part["files"] == 0), "none borrows: {shown}");

    let objects = || ["/backup/", "/part/", "/obj/", "/condemned/"].map(|directory| past.bucket.objects(directory));
    let before = objects();
    for program in programs {
        let mut command = Command::new(&program);
        command.args(["backup", "prune", "--keep-count", "1", "--run"]).kill_on_drop(true);
        command.env("TREFOIL_ENDPOINT", past.cluster.endpoints().join(","));
        command.envs([("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)]);
        let output = timeout(SOAK_PATIENCE, command.output()).await.unwrap().unwrap();
        // The grace period alone would spare objects this young. The refusal protects them at any age.
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("format version"), "{}: {error}", program.display());
        assert_eq!(objects(), before, "{}", program.display());
    }

    let request = past.request(What::Table(app_kv()), When::Cut(true));
    past.cluster.kill_all();
    let fresh = empty(&past, &["a"], Settings::default()).await;
    restore(&fresh, request).await;
    assert!(rows(&fresh).await == past.model);
}
