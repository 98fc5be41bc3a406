//! The commands that `trefoild` prints for a shell: the suggestions of `dev`, and completions.

use std::process::Command;

use crate::dev::Dev;
use crate::process::free_run;

/// Ports that three nodes take.
const PORTS: u16 = 23;

/// Starts a cluster and runs each suggested command as printed, without `trefoil` on the PATH. Returns their output.
async fn run_suggestions(options: &[&str]) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(directory.path(), free_run(PORTS), options);
    // The block is written at once.
    dev.says("Ctrl-C stops the cluster").await;
    let said = std::fs::read_to_string(directory.path().join("output.txt")).unwrap();
    let run = |line: &str| {
        let output = Command::new("/bin/sh").args(["-c", line]).env("PATH", directory.path()).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    said.lines().filter_map(|line| line.strip_prefix("  ")).map(run).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_suggestions_after_the_demo_read_it_and_back_it_up() {
    check_demo(&["--demo"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_demo_and_its_suggestions_work_with_tls() {
    check_demo(&["--demo", "--tls"]).await;
}

async fn check_demo(options: &[&str]) {
    let outputs = run_suggestions(options).await;
    let [status, rows, backup] = &outputs[..] else { panic!("{outputs:#?}") };
    assert_eq!(status.matches(" up ").count(), 3, "{status}");
    assert_eq!(rows.matches("JFK").count(), 3, "{rows}");
    assert!(backup.contains("complete"), "{backup}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_suggestions_for_an_empty_cluster_create_and_use_a_table() {
    let outputs = run_suggestions(&[]).await;
    let [_status, _schema, _put, row, backup] = &outputs[..] else { panic!("{outputs:#?}") };
    assert!(row.contains("Ada"), "{row}");
    assert!(backup.contains("complete"), "{backup}");
}

#[test]
fn completions_cover_the_options() {
    let completions =
        |shell| Command::new(env!("CARGO_BIN_EXE_trefoild")).args(["completions", shell]).output().unwrap();
    for shell in ["bash", "zsh", "fish"] {
        let output = completions(shell);
        let script = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && script.contains("nodes-per-zone"), "{shell}: {script}");
    }
    assert_eq!(completions("no-such-shell").status.code(), Some(2));
}
