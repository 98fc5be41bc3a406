//! A node warns of settings that are unsafe in production, and keeps its files private.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::cluster::Cluster;
use crate::process::Settings;
use crate::topology::command;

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

#[tokio::test(flavor = "multi_thread")]
async fn only_the_user_of_a_node_can_open_its_files() {
    let mode_of = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
    let set_mode = |path: &Path, mode: u32| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    let data = cluster.node(1).data_directory();
    let store = data.join("store");

    // The shell that sets the limit also sets the umask.
    cluster.node_mut(1).set_ulimit("-c 0 && umask 022");
    cluster.start_all().await;
    assert_eq!([&data, &store, &data.join("metadata/state")].map(|path| mode_of(path)), [0o700, 0o700, 0o600]);

    let directory = tempfile::tempdir().unwrap();
    let token = directory.path().join("token");
    let file = fs::File::create(&token).unwrap();
    set_mode(&token, 0o644);
    assert!(command(&cluster, "token create").stdout(file).status().await.unwrap().success());
    assert_eq!(mode_of(&token), 0o600);

    // The directory of an earlier release, and one that is shared like /tmp.
    for (before, after) in [([0o755, 0o755], [0o700, 0o755]), ([0o1777, 0o755], [0o1777, 0o700])] {
        cluster.kill(1);
        set_mode(&data, before[0]);
        set_mode(&store, before[1]);

        cluster.start_one(1).await;
        assert_eq!([mode_of(&data), mode_of(&store)], after);
    }
}
