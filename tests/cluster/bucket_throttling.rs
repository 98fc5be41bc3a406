//! Long jobs outlast a bucket that answers SlowDown more often than an ordinary request is attempted.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use trefoil_s3::local::HttpFault;

use crate::backup_damage::{back_up, quick_cluster};
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

/// The attempts of an ordinary request.
const REFUSALS: u32 = 5;

/// Longer than the recovery point objective of [`quick_cluster`], which is 17 s.
const DELAY: Duration = Duration::from_secs(18);

#[tokio::test(flavor = "multi_thread")]
async fn plans_mirrors_and_other_long_jobs_outlast_slow_down() {
    let mut past = quick_cluster().await;
    past.live(20).await;
    let backup = back_up(&past).await;
    let (manifest, endpoint) = (format!("/backup/{backup}"), past.bucket.place().endpoint);
    let mirror = format!("backup mirror --to backups --to-prefix copy --to-endpoint {endpoint} --to-path-style");
    let jobs = [
        (mirror, "PUT", "/lease"),
        ("restore plan --table app.kv --as copy".to_owned(), "GET", &manifest),
        (format!("backup verify {backup}"), "GET", &manifest),
        ("backup prune --run".to_owned(), "PUT", "/lease"),
        (format!("backup export app.kv --backup {backup}"), "GET", &manifest),
        (format!("rewind table app.kv --backup {backup} --no-undo --instant --yes --no-wait"), "PUT", "/hold/"),
    ];
    for (words, method, path) in jobs {
        let (requests, path) = (Arc::new(AtomicU32::new(0)), path.to_owned());
        let counted = requests.clone();
        past.bucket.fail(move |request| {
            let matches = request.method == method && request.path.contains(&path);
            (matches && counted.fetch_add(1, Relaxed) < REFUSALS).then_some(HttpFault::Answers(503, "SlowDown"))
        });
        expect(&past.cluster, &words, 0, &[]).await;
        assert!(requests.load(Relaxed) > REFUSALS, "{words} was not throttled");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_is_refused_for_a_lagging_archive_but_not_for_a_slow_plan() {
    let mut past = quick_cluster().await;
    past.live(20).await;
    let plan = format!("rewind table app.kv --backup {} --plan", back_up(&past).await);

    until("a slow plan is accepted", async || {
        // The plan finds the ends of two logs at once, and then waits for the listing of the third.
        let began = Instant::now();
        past.bucket.fail(move |request| {
            let is_delayed = request.query.contains("%2F00000003%2F") && began.elapsed() < DELAY;
            is_delayed.then_some(HttpFault::AsksToWait(503, "SlowDown", DELAY.as_secs()))
        });

        let (code, printed) = trefoil(&past.cluster, &plan).await;
        assert!(began.elapsed() >= DELAY, "the plan was not delayed: {printed}");
        if code == 0 { Ok(()) } else { Err(printed) }
    })
    .await;

    past.bucket.fail(|request| (request.method == "PUT").then_some(HttpFault::Answers(403, "AccessDenied")));
    until("a lagging archive is refused", async || {
        let (code, printed) = trefoil(&past.cluster, &plan).await;
        if code == 1 && printed.contains("the archive reaches only") { Ok(()) } else { Err(printed) }
    })
    .await;
}
