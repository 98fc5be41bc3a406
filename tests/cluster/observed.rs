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
    let is_named = |line: &str| {
        ["slow operation", r#"request_id="order-4711 role=admin""#, "Mutate app.kv"]
            .iter()
            .all(|part| line.contains(*part))
    };
    // An attempt is refused at once, and so is not slow, if a node is already seen as dead when it arrives.
    for _ in 0..10 {
        until("all replicas write", async || {
            door.mutate(write_request(1, 1, All)).await.map_err(|error| error.message)
        })
        .await;
        let mut request = write_request(1, 1, All);
        request.options.as_mut().unwrap().request_id = "order-4711 role=admin".into();
        cluster.node(2).pause();
        drop(door.mutate(request).await);
        cluster.node(2).resume();
        if cluster.node(1).log().lines().any(is_named) {
            return;
        }
    }
    panic!("the log names no slow operation");
}
