//! A node warns of settings that are unsafe in production.

use crate::cluster::Cluster;
use crate::process::Settings;

#[tokio::test(flavor = "multi_thread")]
async fn an_open_console_and_test_hooks_are_reported() {
    let mut cluster = Cluster::prepare_in(&["a", "b"], Settings::default());
    cluster.node_mut(1).set_variable("TREFOIL_SLOW_US", "100");
    cluster.node_mut(1).set_variable("TREFOIL_CLOCK_OFFSET_MS", "1");
    cluster.node_mut(2).set_variable("TREFOIL_NODE_CONSOLE", "false");
    cluster.start_all().await;
    for (id, is_unsafe) in [(1, true), (2, false)] {
        let (log, health) = (cluster.node(id).log(), cluster.node(id).get("/healthz").await.unwrap());
        for warning in ["runs CQL without authentication", "TREFOIL_SLOW_US is set", "TREFOIL_CLOCK_OFFSET_MS is set"] {
            assert_eq!(log.contains(warning), is_unsafe, "{warning}: {log}");
        }
        assert_eq!(health.contains("TREFOIL_SLOW_US delays every request by 100µs"), is_unsafe, "{health}");
    }
}
