//! Commands that are run while no node is listening.

use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, BufReader, copy_bidirectional};
use tokio::net::{TcpSocket, TcpStream};
use tokio::process::Command;

use super::{Cli, always, json, texts};

/// A socket that is bound but not listening, so it refuses connections; and its endpoint.
fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let endpoint = format!("http://{}", socket.local_addr().unwrap());
    (socket, endpoint)
}

fn trefoil(endpoint: &str, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_trefoil"));
    command.args(line.split(' ')).env_clear().env("TREFOIL_ENDPOINT", endpoint).kill_on_drop(true);
    command
}

#[tokio::test]
async fn status_commands_fail_at_once_and_name_the_endpoints() {
    let ((_first, first), (_second, second)) = (closed_port(), closed_port());
    let second = second.trim_start_matches("http://");
    let expected = format!("error: no node is listening at {first}, {second}; start one");
    let status = ["status", "ring", "hints", "compaction", "rebuild", "clock"];
    let others = ["snapshot list", "backup status", "restore status", "flush --connect-wait 0"];
    for line in status.into_iter().chain(others) {
        let output = trefoil(&format!("{first},{second}"), line).output().await.unwrap();
        let (_, error) = texts(&output);
        // A command that waits prints a note first.
        assert!(output.status.code() == Some(1) && error.starts_with(&expected), "{line}: {error}");
    }
}

#[tokio::test]
async fn a_wait_ends_and_leaves_json_output_parseable() {
    let (_socket, endpoint) = closed_port();
    let started = Instant::now();
    let output = trefoil(&endpoint, "status --json").env("TREFOIL_CONNECT_WAIT", "1").output().await.unwrap();
    assert!(started.elapsed() >= Duration::from_secs(1), "{:?}", started.elapsed());
    let error = json(&texts(&output).1);
    assert!(error["error"].as_str().unwrap().contains(&endpoint) && error["exit_code"] == 1, "{error}");
    assert_eq!(error["code"], "UNAVAILABLE");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_listening_endpoint_is_enough() {
    let (cli, (_socket, closed)) = (Cli::start(always).await, closed_port());
    let output = trefoil(&format!("{closed},{}", cli.cluster.address()), "status").output().await.unwrap();
    assert!(output.status.success(), "{}", texts(&output).1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_commands_wait_for_a_starting_node_and_status_does_on_request() {
    let cli = Cli::start(always).await;
    for (line, wait_s) in [("flush", 15), ("scan demo.flights --count", 15), ("status --connect-wait 60", 60)] {
        let (socket, endpoint) = closed_port();
        let mut child = trefoil(&endpoint, line).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut notes = BufReader::new(child.stderr.take().unwrap()).lines();
        let expected = format!("no node is listening at {endpoint} yet; waiting up to {wait_s} s");
        assert_eq!(notes.next_line().await.unwrap(), Some(expected), "{line}");

        let (listener, node) = (socket.listen(16).unwrap(), cli.cluster.address());
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut server = TcpStream::connect(&node).await.unwrap();
                tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
            }
        });
        assert_eq!(notes.next_line().await.unwrap(), None, "{line}");
        assert!(child.wait().await.unwrap().success(), "{line}");
    }
}
