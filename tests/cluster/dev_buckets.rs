//! `trefoild dev --bucket-per-region` and `trefoil chaos stop-bucket`.

use std::path::Path;

use serde_json::{Value as Json, json};
use trefoil_backup::objects::layout::parse_chunk;

use crate::dev::Dev;
use crate::dev_chaos::Site;
use crate::wait::until;

/// The nodes whose logs a region's store has.
fn archived_nodes(site: &Site, region: &str) -> Vec<u32> {
    let entries = |path: &Path| std::fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut nodes = Vec::new();
    for cluster in entries(&site.directory.path().join(format!("dev/s3-{region}/backups"))) {
        for chunk in entries(&cluster.join("log")).flat_map(|log| entries(&log)) {
            let key = chunk.strip_prefix(&cluster).unwrap().to_str().unwrap();
            nodes.extend(parse_chunk(key).map(|(node, _)| node.0));
        }
    }

    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

/// The states of the buckets after a chaos command.
async fn buckets_after(site: &Site, words: &str) -> Json {
    let output: Json = site.run(&format!("chaos {words} --dir dev --json")).await.unwrap().parse().unwrap();
    output["buckets"].as_array().unwrap().iter().map(|it| json!([it["regions"], it["state"]])).collect()
}

async fn back_up(site: &Site) {
    until("a full backup completes", async || site.run("backup create --wait").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_region_has_a_store_that_chaos_stops_and_heals() {
    let shape = ["--zones", "1", "--vnodes", "4", "--cql-port", "0"];
    let first_start = ["--regions", "us,eu", "--wan-rtt", "0", "--bucket-per-region", "--demo"];
    let mut site = Site::start(&[&shape[..], &first_start].concat()).await;
    back_up(&site).await;

    // A later start keeps the choice, also for a spare that copies its other settings from any member.
    site.dev.stop().await;
    let later_start = ["--spares", "1", "--spare-region", "eu"];
    site.dev = Dev::start(site.directory.path(), site.port, &[&shape[..], &later_start].concat());
    site.dev.says("ready").await;
    site.run("ring apply --add 3 --yes").await.unwrap();
    until("each store has the logs of its region", async || {
        let found = [archived_nodes(&site, "us"), archived_nodes(&site, "eu")];
        if found == [vec![1], vec![2, 3]] { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;

    site.refuses("chaos stop-bucket ap --dir dev", "the regions are us, eu").await;
    assert_eq!(buckets_after(&site, "stop-bucket eu").await, json!([[["us"], "up"], [["eu"], "stopped"]]));
    assert!(std::net::TcpStream::connect(("127.0.0.1", site.port + 19)).is_err());
    assert_eq!(buckets_after(&site, "stop-bucket us --for 10ms").await, json!([[["us"], "up"], [["eu"], "stopped"]]));
    assert_eq!(buckets_after(&site, "heal --node 1").await, json!([[["us"], "up"], [["eu"], "stopped"]]));
    site.reports(1, &["bucket_unavailable"]).await;

    assert_eq!(buckets_after(&site, "heal").await, json!([[["us"], "up"], [["eu"], "up"]]));
    back_up(&site).await;
    site.has_recorded(&[
        "stopped the bucket of region eu; trefoil chaos",
        "stopped the bucket of region us; trefoil chaos",
        "healed the bucket of region us; trefoil chaos",
        "healed the bucket of region eu; trefoil chaos",
    ])
    .await;
}
