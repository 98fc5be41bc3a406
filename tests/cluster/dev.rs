//! `trefoild dev`: a cluster from one command.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;

use trefoil_client::Client;

use crate::process::{free_run, signal};
use crate::wait::{SOAK_PATIENCE, until, until_within};

/// Ports that three nodes take: each ten above the one before, and three of its own.
const PORTS: u16 = 23;

/// Lines of the output, and of each node's log, that a failed test prints.
const LINES_SHOWN: usize = 8;

/// `trefoild dev` with what it says in a file.
pub struct Dev {
    child: Mutex<Child>,
    output: PathBuf,
    port: u16,
}

impl Dev {
    pub fn start(directory: &Path, port: u16, more: &[&str]) -> Dev {
        Dev::start_with(directory, port, more, &[])
    }

    /// The nodes inherit the `variables`.
    pub fn start_with(directory: &Path, port: u16, more: &[&str], variables: &[(&str, &str)]) -> Dev {
        let output = directory.join("output.txt");
        let file = std::fs::File::create(&output).unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_trefoild"))
            .args(["dev", "--dir"])
            .arg(directory.join("dev"))
            .args(["--port", &port.to_string()])
            .args(more)
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        Dev { child: Mutex::new(child), output, port }
    }

    pub fn said(&self) -> String {
        std::fs::read_to_string(&self.output).unwrap()
    }

    /// Waits for a line that starts with `line`. Fails at once if `dev` exits without it. The wait is long, because it
    /// may span many steps, each of which `dev` limits itself.
    pub async fn says(&self, line: &str) {
        until_within(SOAK_PATIENCE, &format!("it says {line:?}"), async || {
            // In this order, so that the output of a process that has exited is complete.
            let (status, said) = (self.exit_status(), self.said());
            match status {
                _ if said.lines().any(|found| found.starts_with(line)) => Ok(()),
                Some(status) => panic!("dev ended ({status}) before it said {line:?}:\n{}", self.last_lines()),
                None => Err(self.last_lines()),
            }
        })
        .await;
    }

    fn exit_status(&self) -> Option<ExitStatus> {
        self.child.lock().unwrap().try_wait().unwrap()
    }

    /// The end of the output and of each node's log. The long lines about the start of a node are left out.
    fn last_lines(&self) -> String {
        let tail = |file: &Path| {
            let text = std::fs::read_to_string(file).unwrap_or_default();
            let lines: Vec<&str> = text.lines().filter(|line| !line.contains(", again: ")).collect();
            lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n")
        };
        let mut logs: Vec<_> =
            entries(&self.output.with_file_name("dev")).iter().map(|it| it.join("node.log")).collect();
        logs.retain(|log| log.exists());
        logs.sort();
        logs.iter().fold(tail(&self.output), |text, log| format!("{text}\n{}:\n{}", log.display(), tail(log)))
    }

    /// The nodes it said it has started, and their processes.
    fn nodes(&self) -> BTreeMap<u32, u32> {
        let number = |text: &str| text.trim_end_matches([',', ':']).parse::<u32>().unwrap();
        let said = self.said();
        let lines = said.lines().filter(|line| line.starts_with("node "));
        let node = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            (number(words[1]), number(words[3]))
        };
        lines.map(node).collect()
    }

    async fn ended(&mut self) -> ExitStatus {
        until("it ends", async || self.exit_status().ok_or("it runs")).await
    }

    /// Presses Ctrl-C, and expects a clean stop.
    pub async fn stop(&mut self) {
        signal(self.child.get_mut().unwrap().id(), "INT").unwrap();
        assert_eq!(self.ended().await.code(), Some(0), "{}", self.said());
    }

    /// Rows of the demo, read through the node at this place in the order of ports.
    async fn flights(&self, node: u16) -> usize {
        let client = Client::connect(format!("127.0.0.1:{}", self.port + 10 * node)).await.unwrap();
        client.select("demo.flights").columns(Vec::<String>::new()).all().await.unwrap().len()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Its nodes end when it does.
        if let Ok(child) = self.child.get_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// What is in a directory, if it is there.
fn entries(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).map_or(Vec::new(), |read| read.flatten().map(|entry| entry.path()).collect())
}

async fn are_gone(nodes: &BTreeMap<u32, u32>) {
    until("its nodes have ended", async || {
        let alive: Vec<u32> = nodes.values().copied().filter(|process| signal(*process, "0").is_ok()).collect();
        if alive.is_empty() { Ok(()) } else { Err(format!("{alive:?} run")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_starts_stops_and_resumes_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_run(PORTS);
    let mut dev = Dev::start(directory.path(), port, &["--demo"]);
    dev.says(&format!("console: http://127.0.0.1:{}/", port + 2)).await;
    dev.says("ready").await;
    dev.says("demo: 3007 flights").await;
    let nodes = dev.nodes();
    assert_eq!(nodes.keys().copied().collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(dev.flights(1).await, 3_007);

    // Each node has found its bucket, and was let in.
    let bucket = directory.path().join("dev/s3/backups");
    until("three nodes have archived their logs", async || {
        let nodes: usize = entries(&bucket).iter().map(|cluster| entries(&cluster.join("log")).len()).sum();
        if nodes == 3 { Ok(()) } else { Err(format!("{nodes} did")) }
    })
    .await;

    // A node that dies stays dead, and the others serve.
    signal(nodes[&2], "KILL").unwrap();
    // Stopping dev before it has seen the death would count as an unclean stop.
    dev.says(&format!("node 2: pid {} has ended", nodes[&2])).await;
    assert_eq!(dev.flights(2).await, 3_007);
    assert!(dev.exit_status().is_none(), "it stays up: {}", dev.said());
    // Once the printed command has restarted it, it stops with the others.
    dev.says(&format!("To reach the other nodes: export TREFOIL_ENDPOINT=127.0.0.1:{port},127.0.0.1:{}", port + 20))
        .await;
    let said = dev.said();
    let (_, heal) = said.lines().find_map(|line| line.split_once("start it again with: ")).unwrap();
    let healed = Command::new("/bin/sh").args(["-c", heal]).env_remove("TREFOIL_ENDPOINT").output().unwrap();
    assert!(healed.status.success() && dev.nodes()[&2] != nodes[&2], "{heal}: {healed:?}");
    dev.stop().await;
    are_gone(&dev.nodes()).await;

    let mut other = Dev::start(directory.path(), port, &["--zones", "2"]);
    assert!(!other.ended().await.success());
    assert!(other.said().contains("--zones 3") && other.said().contains("--zones 2"), "{}", other.said());

    let dev = Dev::start(directory.path(), port, &[]);
    dev.says("ready").await;
    assert_eq!(dev.flights(0).await, 3_007, "what was there is there");
    let nodes = dev.nodes();
    // kill -9 of dev itself leaves no node behind.
    drop(dev);
    are_gone(&nodes).await;
}

#[tokio::test]
#[should_panic(expected = "is in use")]
async fn a_wait_for_a_cluster_that_has_exited_fails_with_its_error() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_run(PORTS));
    let _taken = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    Dev::start(directory.path(), port, &[]).says("ready").await;
}
