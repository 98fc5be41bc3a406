//! `trefoild dev --regions` and `trefoild dev wan`.

use std::path::Path;

use serde_json::Value as Json;
use tokio::process::Command;
use tokio::time::timeout;
use trefoil_client::{Client, Consistency, Tls};

use crate::dev::Dev;
use crate::process::free_run;
use crate::wait::{PATIENCE, until};

/// Ports that six nodes take.
const PORTS: u16 = 53;

/// Runs `trefoild dev` with these words on the cluster of [`Dev::start`]: its output, or its error.
async fn dev(directory: &Path, words: &str) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_trefoild"));
    command.args(["dev", "--dir"]).arg(directory.join("dev")).args(words.split(' ')).kill_on_drop(true);
    let output = timeout(PATIENCE, command.output()).await.unwrap().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

async fn refuses(directory: &Path, words: &str, expected: &str) {
    let error = dev(directory, words).await.unwrap_err();
    assert!(error.contains(expected), "{words}: {error}");
}

async fn links(directory: &Path) -> Json {
    serde_json::from_str(&dev(directory, "wan status --json").await.unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_runs_regions_that_can_be_cut_and_resumes_them() {
    let temporary = tempfile::tempdir().unwrap();
    let (directory, port) = (temporary.path(), free_run(PORTS));
    let mut running = Dev::start(directory, port, &["--regions", "us,eu", "--wan-rtt", "40ms", "--tls", "--demo"]);
    running.says("ready").await;
    running.says("demo: 3007 flights").await;
    running.says("Ctrl-C stops").await;
    assert!(running.said().contains("zone eu/c") && running.said().contains("dev wan cut eu"), "{}", running.said());
    let client_in_eu = async || {
        let tls = Tls::from_directory(directory.join("dev/certs/admin")).unwrap();
        Client::builder([format!("127.0.0.1:{}", port + 30)]).tls(tls).connect().await.unwrap()
    };
    let flights = async |client: &Client, level| {
        let select = client.select("demo.flights").key("origin", "JFK").key("year", 2013).key("month", 1);
        select.limit(3).consistency(level).all().await.map(|rows| rows.len())
    };
    let client = client_in_eu().await;
    assert_eq!((client.local_region(), flights(&client, Consistency::All).await.unwrap()), (Some("eu"), 3));
    let status = links(directory).await;
    let bytes = |at: usize| status["links"][at]["bytes"].as_u64().unwrap();
    assert!(status["links"][0]["from"] == "us" && bytes(0) > 3_007 * 20 && bytes(1) > 0, "{status}");

    refuses(directory, "wan cut asia", "there is no region \"asia\"; the regions are us, eu").await;
    assert_eq!(dev(directory, "wan cut eu").await.unwrap().matches(" cut ").count(), 2);
    let before = links(directory).await;
    flights(&client, Consistency::All).await.unwrap_err();
    assert_eq!(flights(&client, Consistency::LocalQuorum).await.unwrap(), 3);
    assert_eq!(links(directory).await, before, "nothing crosses a cut");
    assert_eq!(dev(directory, "wan mend").await.unwrap().matches(" up ").count(), 2);
    until("both regions answer", async || flights(&client, Consistency::All).await).await;

    running.stop().await;
    refuses(directory, "wan status", "no cluster with several regions is running").await;
    refuses(directory, "--regions us,asia", "holds a cluster in regions us,eu, not us,asia; omit --regions").await;
    refuses(directory, "--region us", "holds a cluster in regions us,eu; omit --region,").await;
    let running = Dev::start(directory, port, &["--tls"]);
    running.says("ready").await;
    assert_eq!(links(directory).await["rtt_ms"], 40);
    let client = client_in_eu().await;
    assert_eq!(until("all replicas answer", async || flights(&client, Consistency::All).await).await, 3);
}

#[tokio::test]
async fn contradictory_options_are_refused_and_leave_nothing_behind() {
    let directory = tempfile::tempdir().unwrap();
    for (words, expected) in [
        ("--regions us,eu --region us", "cannot be used with"),
        ("--regions us", "needs two or more names"),
        ("--regions us,eu,us", "names us twice"),
        ("--regions us,,eu", "a region name has 1 to 64"),
        ("--regions us,eu --nodes-per-zone 6", "at most 30 nodes, and this one needs 36"),
        ("--regions us,eu --port 65500", "needs ports up to 65552"),
        ("--wan-rtt 100ms", "--wan-rtt needs --regions"),
        ("--regions us,eu --wan-rtt 100", "from 0ms to 500ms"),
        ("--regions us,eu --wan-rtt 501ms", "from 0ms to 500ms"),
        ("wan mend", "no cluster with several regions is running"),
    ] {
        refuses(directory.path(), words, expected).await;
        assert!(!directory.path().join("dev").exists(), "{words}");
    }
    std::fs::create_dir(directory.path().join("dev")).unwrap();
    std::fs::write(directory.path().join("dev/dev.toml"), "zones = 3\nnodes_per_zone = 1\nport = 9440\n").unwrap();
    refuses(directory.path(), "--regions us,eu", "holds a cluster in one region; omit --regions").await;
}
