//! A rebuild that keeps failing is reported with its cause.

use trefoil_client::Client;
use trefoil_proto::v1::Consistency::{All, One};
use trefoil_proto::v1::RebuildAction;

use crate::cluster::Cluster;
use crate::damaged::file_of;
use crate::process::get;
use crate::restore::text;
use crate::wait::until;

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_rebuild_shows_with_its_cause_until_that_is_removed() {
    let cluster = Cluster::start(1).await;
    cluster.door(1).write(1, 1, All).await.unwrap();
    cluster.door(2).flush(2).await;
    // A file in the place of this directory fails the snapshot that a rebuild begins with.
    let snapshots = cluster.node(2).data_directory().join("store/snapshots");
    let _ = std::fs::remove_dir(&snapshots);
    std::fs::write(&snapshots, "").unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(file_of(&cluster, 2)).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"damage", 60).unwrap();
    assert_eq!(cluster.door(2).read(1, One).await.unwrap(), Some(1));

    let client = Client::connect(cluster.endpoints().remove(0)).await.unwrap();
    let rebuild = async || client.rebuild(RebuildAction::Unspecified, &[2], "").await.unwrap().remove(0);
    let alarm = until("the alarm is raised", async || {
        let reports = client.status().await.map_err(text)?.nodes.into_iter().filter_map(|node| node.report);
        let mut alarms = reports.flat_map(|report| report.alarms);
        alarms.find(|alarm| alarm.name == "rebuild_stuck").ok_or_else(|| "it is not".to_owned())
    })
    .await;
    assert!(alarm.message.contains("of keyspace app: cannot snapshot"), "{alarm:?}");
    let stuck = rebuild().await;
    let [failing] = &stuck.failing[..] else { panic!("{stuck:?}") };
    assert!(failing.keyspace == "app" && failing.reason.contains("store/snapshots"), "{stuck:?}");
    assert!(failing.attempts >= 3 && stuck.withdrawn == 1 && stuck.waiting.is_empty(), "{stuck:?}");

    let health = get(cluster.node(2).place.http, "/healthz?caught-up").await.unwrap();
    assert!(health.starts_with("HTTP/1.1 503") && health.contains("catching up, 63 of 64 vnodes done"), "{health}");

    std::fs::remove_file(&snapshots).unwrap();
    until("the vnode is rebuilt", async || match rebuild().await {
        node if node.withdrawn == 0 && node.failing.is_empty() => Ok(()),
        node => Err(format!("{node:?}")),
    })
    .await;
    let health = get(cluster.node(2).place.http, "/healthz").await.unwrap();
    assert!(!health.contains("rebuild"), "{health}");
}
