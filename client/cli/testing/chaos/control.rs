//! Sends commands to a running `trefoild dev`; `server/src/dev/chaos.rs` receives them.
//!
//! The port and the token come from a file in the cluster's directory, and the address is always loopback. This side
//! sends no signal and calls no node, so it cannot affect a cluster that `trefoild dev` has not started.

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::terminal::error::{Error, Result};
use crate::terminal::output;

const FILE: &str = "chaos-control.json";

/// The size limit of a response.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// The time limit of an exchange; longer than the cluster's own.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How long healed nodes may take until they serve.
const HEAL_TIMEOUT: Duration = Duration::from_secs(120);

/// How long nodes may take to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The action of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verb {
    Status,
    Kill,
    Stop,
    Pause,
    /// Milliseconds in each direction.
    Delay(u16),
    Cut,
    CutPair,
    BlockInbound,
    BlockOutbound,
    StallLarge,
    /// Mbit/s in each direction of each link.
    Throttle(u16),
    /// Percent of the packets.
    Loss(u8),
    Stutter,
    StallLog,
    Heal,
}

/// The nodes that a command affects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct Target {
    /// These nodes, separated by commas
    #[arg(long = "node", value_name = "NODE", value_delimiter = ',')]
    pub nodes: Vec<u32>,
    /// All nodes of these zones, separated by commas
    #[arg(long = "zone", value_name = "[REGION/]ZONE", value_delimiter = ',')]
    pub zones: Vec<String>,
}

/// The cluster after a command.
#[derive(Debug, Deserialize)]
pub struct View {
    /// Whether links can be delayed and cut.
    pub has_proxies: bool,
    pub nodes: Vec<Node>,
    /// Empty if `trefoild` was built without its S3 server.
    #[serde(default)]
    pub buckets: Vec<Bucket>,
}

/// One local S3 server. The field names are JSON keys.
#[derive(Debug, Serialize, Deserialize)]
pub struct Bucket {
    /// The regions whose nodes back up to it.
    pub regions: Vec<String>,
    pub endpoint: String,
    /// `up` or `stopped`.
    pub state: String,
}

/// One node. The field names are JSON keys.
#[derive(Debug, Serialize, Deserialize)]
pub struct Node {
    pub node: u32,
    pub region: String,
    pub zone: String,
    pub endpoint: String,
    pub pid: Option<u32>,
    /// `up`, `unready`, `paused`, `killed`, `stopping`, `stopped` or `exited`.
    pub state: String,
    pub reason: Option<String>,
    pub delay_ms: u16,
    pub cut: bool,
    /// Descriptions of the node's other faults.
    #[serde(default)]
    pub faults: Vec<String>,
}

impl Node {
    /// `REGION/ZONE`.
    pub fn zone_name(&self) -> String {
        format!("{}/{}", self.region, self.zone)
    }

    /// The state, with its reason.
    pub fn condition(&self) -> String {
        self.reason.as_ref().map_or_else(|| self.state.clone(), |reason| format!("{}: {reason}", self.state))
    }
}

impl Target {
    /// Whether the target names nothing.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.zones.is_empty()
    }

    fn contains(&self, node: &Node) -> bool {
        self.nodes.contains(&node.node) || self.zones.contains(&node.zone) || self.zones.contains(&node.zone_name())
    }

    /// The target as text: "zone b", "nodes 1, 2".
    pub fn text(&self) -> String {
        let nodes = (!self.nodes.is_empty()).then(|| output::nodes(&self.nodes));
        self.zones.iter().map(|zone| format!("zone {zone}")).chain(nodes).collect::<Vec<_>>().join(", ")
    }
}

#[derive(Deserialize)]
struct Contact {
    port: u16,
    token: String,
}

/// The development cluster in a directory.
pub struct DevCluster {
    directory: PathBuf,
    /// Names the command in the event log.
    cause: String,
}

impl DevCluster {
    pub fn new(directory: &Path, cause: &str) -> DevCluster {
        DevCluster { directory: directory.to_owned(), cause: cause.to_owned() }
    }

    /// Sends one command, and returns once the cluster has carried it out.
    pub async fn send(&self, verb: Verb, Target { nodes, zones }: &Target) -> Result<View> {
        self.request(json!({ "verb": verb, "nodes": nodes, "zones": zones, "cause": self.cause })).await
    }

    /// Stops or heals the bucket of a region.
    pub async fn send_to_bucket(&self, verb: Verb, region: &str) -> Result<View> {
        if self.status().await?.buckets.is_empty() {
            return Err(Error::Chaos("this cluster's trefoild cannot stop or heal a bucket".to_owned()));
        }
        self.request(json!({ "verb": verb, "nodes": [], "zones": [], "buckets": [region], "cause": self.cause })).await
    }

    async fn request(&self, action: Json) -> Result<View> {
        let directory = self.directory.display();
        let not_running = || {
            format!("no `trefoild dev` cluster is running in {directory}; start one, or pass its directory as --dir")
        };

        let exchanged = timeout(TIMEOUT, self.exchange(action)).await;
        let response = match exchanged.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
            Ok(response) => response.unwrap_or_else(|| Err(not_running())),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                Err(not_running())
            }
            Err(error) => Err(format!("cannot control the cluster in {directory} through its {FILE}: {error}")),
        };
        response.map_err(Error::Chaos)
    }

    /// Causes a fault. A stop can take longer than one exchange, so this side waits for the nodes to exit.
    pub async fn inject(&self, verb: Verb, target: &Target) -> Result<View> {
        let mut view = self.send(verb, target).await?;
        if verb != Verb::Stop {
            return Ok(view);
        }

        let deadline = Instant::now() + STOP_TIMEOUT;
        let is_late = |node: &&Node| target.contains(node) && matches!(&*node.state, "stopping" | "exited");
        while let Some(late) = view.nodes.iter().find(is_late) {
            if late.state == "exited" || Instant::now() >= deadline {
                return Err(Error::Chaos(format!("node {} has not stopped cleanly ({})", late.node, late.condition())));
            }
            sleep(POLL_INTERVAL).await;
            view = self.status().await?;
        }
        Ok(view)
    }

    /// Sends one request and reads the response; `None` if another cluster answers.
    async fn exchange(&self, action: Json) -> io::Result<Option<Result<View, String>>> {
        let directory = self.directory.canonicalize()?;
        let Contact { port, token } = serde_json::from_reader(std::fs::File::open(directory.join(FILE))?)?;
        let request = json!({ "token": token, "directory": directory.to_string_lossy(), "action": action });

        let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        socket.write_all(request.to_string().as_bytes()).await?;
        socket.shutdown().await?;

        let mut bytes = Vec::new();
        if socket.take(RESPONSE_BYTES_MAX).read_to_end(&mut bytes).await? == 0 {
            return Err(io::Error::other("no response; it may still be starting"));
        }
        Ok(serde_json::from_slice(&bytes)?)
    }

    /// The state of all nodes.
    pub async fn status(&self) -> Result<View> {
        self.send(Verb::Status, &Target::default()).await
    }

    /// Waits until the target's nodes serve, or all running nodes if it is empty. Fails if a node that it names by
    /// number has retired.
    pub async fn until_serving(&self, target: &Target) -> Result<View> {
        let mut view = self.status().await?;
        let deadline = Instant::now() + HEAL_TIMEOUT;
        let is_healed = |node: &&Node| target.contains(node) || (target.is_empty() && node.pid.is_some());
        let healed: Vec<u32> = view.nodes.iter().filter(is_healed).map(|node| node.node).collect();

        while let Some(late) = view.nodes.iter().find(|node| healed.contains(&node.node) && node.state != "up") {
            if late.state != "unready" || Instant::now() >= deadline {
                return Err(Error::Chaos(format!("node {} has not recovered ({})", late.node, late.condition())));
            }
            sleep(POLL_INTERVAL).await;
            view = self.status().await?;
        }

        // A node that was retired while it was down learns that at its start, and then leaves the view.
        let is_gone = |number: &&u32| !view.nodes.iter().any(|node| node.node == **number);
        if let Some(retired) = target.nodes.iter().find(is_gone) {
            return Err(Error::Chaos(format!(
                "node {retired} has retired, so it cannot be healed; `trefoild dev --spares N` adds new nodes"
            )));
        }
        Ok(view)
    }
}
