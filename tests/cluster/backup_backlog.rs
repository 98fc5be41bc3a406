//! A backlog of SSTable uploads delays neither the log archive nor the backup commands.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use trefoil_s3::local::HttpFault;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::restore::Past;
use crate::restore_refusals::expect;
use crate::wait::until;

/// One upload takes the only permit, and outlasts the test.
#[tokio::test(flavor = "multi_thread")]
async fn the_recovery_point_advances_while_sstable_uploads_are_stuck() {
    let bucket = Bucket::serve().await;
    let mut settings = bucket.settings();
    settings.backup.push_str("requests_at_once = 1\nattempt_s = 600\nmib_per_s = 1\n");
    let mut cluster = Cluster::prepare_in(&["a"], settings);
    cluster.begin().await;
    let past = Past::of(bucket, cluster).await;
    past.back_up().await;
    let is_stuck = Arc::new(AtomicBool::new(false));
    let seen = is_stuck.clone();
    past.bucket.fail(move |request| {
        let is_upload = request.method == "PUT" && request.path.contains("/obj/");
        seen.fetch_or(is_upload, Relaxed);
        is_upload.then_some(HttpFault::Stalls)
    });
    let client = past.cluster.client().await;
    client.query("INSERT INTO app.kv (k, v) VALUES (1, 1)").send().await.unwrap();
    client.flush(None).await.unwrap();
    until("an upload is stuck", async || is_stuck.load(Relaxed).then_some(()).ok_or("none has begun")).await;

    let (at_us, _) = past.moment();
    expect(&past.cluster, "backup create", 0, &["running"]).await;
    past.archived(at_us).await;
    expect(&past.cluster, &format!("restore run --table app.kv --as again --at {at_us} --yes"), 0, &[]).await;
    assert_eq!(client.select("app.again").all().await.unwrap().len(), 1);
}
