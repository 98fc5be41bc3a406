//! `trefoild dev --spares`, with TLS: spares across restarts, in a new region, and after one has retired.

use std::path::Path;

use serde_json::{Value, json};
use tokio::process::Command;

use crate::dev::Dev;
use crate::process::free_run;
use crate::wait::until;

/// Ports that three nodes take.
const PORTS: u16 = 23;

/// Runs `trefoil --json` as `admin` through the node at `port`.
async fn trefoil(directory: &Path, port: u16, words: &str) -> Result<Value, String> {
    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
    command.args(words.split(' ')).args(["--json", "--endpoint", &format!("127.0.0.1:{port}")]).kill_on_drop(true);
    let output = command.env("TREFOIL_TLS_DIR", directory.join("dev/certs/admin")).output().await.unwrap();
    let last = output.stdout.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap();
    let printed = serde_json::from_slice(last).ok().filter(|_| output.status.success());
    printed.ok_or_else(|| format!("{words}: {}", String::from_utf8_lossy(&output.stderr)))
}

/// Waits until the members have these IDs, regions and zones.
async fn members_are(directory: &Path, port: u16, expected: Value) {
    until(&format!("the members are {expected}"), async || {
        let status = trefoil(directory, port, "status").await?;
        let place = |node: &Value| json!([node["id"], node["region"], node["zone"]]);
        let found: Value = status["nodes"].as_array().unwrap().iter().map(place).collect();
        if found == expected { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn spares_outlast_restarts_unless_they_retire() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_run(PORTS));
    let directory = directory.path();
    let start = async |more: &[&str]| {
        let dev = Dev::start(directory, port, &[&["--tls", "--zones", "1"], more].concat());
        dev.says("ready").await;
        dev
    };
    let mut dev = start(&["--spares", "1"]).await;
    members_are(directory, port, json!([[1, "local", "a"], [2, "local", "a"]])).await;
    dev.stop().await;

    let mut dev = start(&["--spares", "1", "--spare-region", "eu"]).await;
    members_are(directory, port, json!([[1, "local", "a"], [2, "local", "a"], [3, "eu", "a"]])).await;
    // Its exit is the outcome that counts, also if the command fails while the log elects a leader.
    until("node 2 retires", async || {
        let answer = trefoil(directory, port, "node decommission 2 --yes").await;
        if dev.said().contains("node 2: removed") { Ok(()) } else { Err(format!("{answer:?}")) }
    })
    .await;
    dev.stop().await;

    let mut dev = start(&["--spares", "1"]).await;
    dev.says("node 2: removed from the cluster").await;
    members_are(directory, port, json!([[1, "local", "a"], [3, "eu", "a"]])).await;
    dev.stop().await;
}
