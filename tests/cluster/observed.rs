//! What a node tells of itself.

use trefoil_proto::v1::Consistency::{All, Quorum};

use crate::cluster::Cluster;
use crate::door::write_request;
use crate::process::get;
use crate::wait::until;

#[tokio::test(flavor = "multi_thread")]
async fn what_is_counted_is_shown_with_what_it_means() {
    let mut cluster = Cluster::start(1).await;
    let door = cluster.door(1);
    for key in 0..3 {
        door.write(key, key, Quorum).await.unwrap();
    }
    let mut bad = write_request(1, 1, Quorum);
    bad.mutation = None;
    door.mutate(bad).await.unwrap_err();
    cluster.kill(3);
    cluster.settled().await;
    door.read(1, All).await.unwrap_err();
    let metrics = get(cluster.node(1).place.http, "/metrics").await.unwrap();
    for line in [
        "# HELP trefoil_requests_total Client requests answered, by `kind` and `outcome` (the gRPC code)",
        "trefoil_requests_total{kind=\"mutate\",outcome=\"OK\"} 3",
        "trefoil_requests_total{kind=\"mutate\",outcome=\"INVALID_ARGUMENT\"} 1",
        "trefoil_requests_total{kind=\"read\",outcome=\"UNAVAILABLE\"} 1",
        "trefoil_requests_total{kind=\"batch\",outcome=\"OK\"} 0",
        "trefoil_request_seconds_bucket{kind=\"mutate\",le=\"+Inf\"} 4",
        "trefoil_requests_in_flight 0",
        "trefoil_nodes_alive 2",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is not in\n{metrics}");
    }
    assert_documented(&metrics);
}

/// Every exported metric is in the reference page, on a line that names its labels.
fn assert_documented(metrics: &str) {
    let page = include_str!("../../docs/metrics.md");
    let mut row = "";
    for line in metrics.lines() {
        if let Some((name, _)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            let name = format!("`{}`", name.trim_start_matches("trefoil_"));
            let mut rows =
                page.lines().filter(|row| row.starts_with(&format!("| {name} |")) || name.starts_with("`process_"));
            row = rows.find(|row| row.contains(&name)).unwrap_or_else(|| panic!("docs/metrics.md lacks {name}"));
        } else if let Some((_, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            for (label, _) in labels.split(',').filter_map(|pair| pair.split_once('=')) {
                assert!(label == "le" || row.contains(&format!("`{label}`")), "{row} lacks the label {label}");
            }
        }
    }
}

/// An operation that takes long is in the log of its coordinator, with the name that its caller gave it.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_operation_is_logged_by_its_name() {
    let cluster = Cluster::start(1).await;
    let door = cluster.door(1);
    // What is refused at once, as all may be right after a start, is not slow.
    until("all replicas write", async || door.mutate(write_request(1, 1, All)).await.map_err(|error| error.message))
        .await;
    cluster.node(2).pause();
    let mut request = write_request(1, 1, All);
    request.options.as_mut().unwrap().request_id = "order-4711".into();
    let written = tokio::spawn(async move { door.mutate(request).await });
    cluster.sees_alive(1, &[1, 3].into()).await;
    cluster.node(2).resume();
    // Acknowledged or not: it took as long as it takes to see a node dead.
    drop(written.await.unwrap());
    until("the log names it", async || {
        let log = cluster.node(1).log();
        let line = log.lines().find(|line| line.contains("slow operation") && line.contains("order-4711"));
        line.map(str::to_owned).ok_or("it does not")
    })
    .await;
}
