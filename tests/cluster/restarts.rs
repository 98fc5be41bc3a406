//! Rolling restarts and planned removals fail no request through any node, apart from the manual's exceptions.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use trefoil_client::Client;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::cql_client::CqlClient;
use trefoil_proto::v1::{ExecuteRequest, WatchRequest};

use crate::availability::caught_up;
use crate::cluster::Cluster;
use crate::door::Door;
use crate::process::{Place, Settings, free_run};
use crate::topology::{operate, settings};
use crate::wait::{PATIENCE, until};

/// `#` stands for a key, and `@` for a number of the caller: conditional writes that contend for a partition may time
/// out when its leader changes.
const STATEMENTS: [&str; 6] = [
    "INSERT INTO app.kv (k, v) VALUES (#, 1)",
    "SELECT v FROM app.kv WHERE k = #",
    "UPDATE app.counts SET n = n + 1 WHERE k = #",
    "UPDATE app.locks SET v = 1 WHERE k = @# IF v != 2",
    "BEGIN BATCH UPDATE app.kv SET v = 2 WHERE k = #; UPDATE app.kv SET v = 2 WHERE k = 1#; APPLY BATCH",
    "SELECT v FROM app.kv LIMIT 3",
];
const KEYS: usize = 7;

/// The pause before a caller connects again.
const REDIAL: Duration = Duration::from_millis(5);

/// Sends statements at LOCAL_QUORUM. The first two use one node, and never retry.
enum Caller {
    Grpc(Door),
    Cql(SocketAddr, Option<TcpStream>),
    Routed(Client),
}

#[derive(Debug)]
enum Fault {
    /// The connection was refused or closed.
    Connection(String),
    Answer(String),
}

impl Caller {
    async fn send(&mut self, text: String) -> Result<(), Fault> {
        match self {
            Caller::Routed(client) => {
                client.query(text).send().await.map(drop).map_err(|it| Fault::Answer(it.to_string()))
            }
            Caller::Grpc(door) => {
                match CqlClient::new(door.channel()).execute(ExecuteRequest { text, ..Default::default() }).await {
                    Ok(_) => Ok(()),
                    Err(status) if status.source().is_some() => Err(Fault::Connection(status.to_string())),
                    Err(status) => Err(Fault::Answer(status.message().to_owned())),
                }
            }
            Caller::Cql(address, socket) => match query(*address, socket, &text).await {
                Ok(error) => error.map_or(Ok(()), |error| Err(Fault::Answer(error))),
                Err(error) => Err(Fault::Connection(error.to_string())),
            },
        }
    }
}

/// Runs a statement over the native protocol, and returns the node's error, if any. Keeps a connection that works.
async fn query(address: SocketAddr, kept: &mut Option<TcpStream>, text: &str) -> io::Result<Option<String>> {
    const STARTUP: u8 = 1;
    const QUERY: u8 = 7;
    let mut socket = match kept.take() {
        Some(socket) => socket,
        None => {
            let mut socket = TcpStream::connect(address).await?;
            exchange(&mut socket, STARTUP, b"\0\x01\0\x0bCQL_VERSION\0\x053.0.0").await?;
            socket
        }
    };
    let body = [&(text.len() as u32).to_be_bytes()[..], text.as_bytes(), &[0, 6, 0]].concat();
    let error = exchange(&mut socket, QUERY, &body).await?;
    *kept = Some(socket);
    Ok(error)
}

async fn exchange(socket: &mut TcpStream, opcode: u8, body: &[u8]) -> io::Result<Option<String>> {
    let mut head = [4, 0, 0, 0, opcode];
    socket.write_all(&[&head[..], &(body.len() as u32).to_be_bytes(), body].concat()).await?;
    socket.read_exact(&mut head).await?;
    let mut answer = vec![0; socket.read_u32().await? as usize];
    socket.read_exact(&mut answer).await?;
    Ok((head[4] == 0).then(|| String::from_utf8_lossy(&answer[6..]).into_owned()))
}

#[derive(Default)]
struct Tally {
    /// By node: odd while it may close or refuse connections.
    phases: [AtomicU32; 6],
    /// By node; 0 stands for the routing client.
    served: [AtomicU64; 6],
    failures: Mutex<Vec<String>>,
}

impl Tally {
    async fn call(self: Arc<Self>, node: usize, mut caller: Caller) {
        let own = (2 * node + usize::from(matches!(caller, Caller::Cql(..))) + 1).to_string();
        for (number, statement) in STATEMENTS.iter().cycle().enumerate() {
            let phase = self.phases[node].load(SeqCst);
            match caller.send(statement.replace('@', &own).replace('#', &(number % KEYS).to_string())).await {
                Ok(()) => {
                    self.served[node].fetch_add(1, SeqCst);
                    continue;
                }
                Err(Fault::Connection(_)) if phase % 2 == 1 || phase != self.phases[node].load(SeqCst) => {}
                Err(Fault::Connection(text) | Fault::Answer(text)) => {
                    self.failures.lock().unwrap().push(format!("node {node}: {statement}: {text}"));
                }
            }
            tokio::time::sleep(REDIAL).await;
        }
    }

    fn next_phase(&self, node: u32) {
        self.phases[node as usize].fetch_add(1, SeqCst);
    }

    /// Waits until every running node has served more requests, and returns the failures since the last call.
    async fn take_failures(&self, cluster: &Cluster) -> Vec<String> {
        let before = self.served.each_ref().map(|served| served.load(SeqCst));
        for node in cluster.running().into_iter().chain([0]) {
            let served = || self.served[node as usize].load(SeqCst);
            let goal = before[node as usize] + STATEMENTS.len() as u64;
            let failure = || format!("{:?}", self.failures.lock().unwrap().last());
            until("requests are served", async || (served() >= goal).then_some(()).ok_or_else(failure)).await;
        }
        std::mem::take(&mut self.failures.lock().unwrap())
    }
}

/// Gives a node two lanes and a CQL port, and returns that.
fn equip(cluster: &mut Cluster, id: u32) -> SocketAddr {
    let (node, address) = (cluster.node_mut(id), SocketAddr::from(([127, 0, 0, 1], free_run(1))));
    node.set_variable("TREFOIL_NODE_RUNTIMES", "2");
    node.set_variable("TREFOIL_NODE_CQL_ADDRESS", &address.to_string());
    node.set_variable("TREFOIL_LIMITS_TIMEOUT_DEFAULT_MS", "30000");
    address
}

/// Stops a node, which must first tell the clients that watch it to use others.
async fn stop(cluster: &mut Cluster, id: u32) -> Option<String> {
    let mut watch = ClusterClient::new(cluster.door(id).channel()).watch(WatchRequest {}).await.unwrap().into_inner();
    let announced = async move {
        while let Ok(Some(topology)) = watch.message().await {
            if topology.nodes.iter().any(|node| node.id == id && !node.alive) {
                return None;
            }
        }
        Some(format!("node {id} did not announce its stop"))
    };
    let (status, failure) = tokio::join!(cluster.terminate(id), announced);
    assert!(status.success());
    failure
}

/// Nodes 4 and 5 are spares, so they forward every write.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_and_planned_removals_fail_no_request() {
    let mut cluster = Cluster::prepare(1, Settings { vnodes: 4, ..settings() });
    let mut ports: Vec<SocketAddr> = cluster.ids().map(|id| equip(&mut cluster, id)).collect();
    cluster.begin().await;
    for table in ["counts (k bigint PRIMARY KEY, n counter)", "locks (k bigint PRIMARY KEY, v bigint)"] {
        cluster.door(1).apply(&format!("CREATE TABLE app.{table}")).await.unwrap();
    }
    for zone in ["a", "b"] {
        let id = cluster.prepare_join(Place::new(zone)).await;
        ports.push(equip(&mut cluster, id));
        cluster.start_one(id).await;
    }
    let (tally, mut callers) = (Arc::new(Tally::default()), JoinSet::new());
    for (id, port) in cluster.ids().zip(ports) {
        caught_up(&cluster, id).await;
        callers.spawn(tally.clone().call(id as usize, Caller::Grpc(cluster.door(id))));
        callers.spawn(tally.clone().call(id as usize, Caller::Cql(port, None)));
    }
    let client =
        Client::builder(cluster.endpoints()).timeout(PATIENCE).attempt_timeout(PATIENCE).connect().await.unwrap();
    callers.spawn(tally.clone().call(0, Caller::Routed(client.clone())));

    let mut failures = vec![("before", tally.take_failures(&cluster).await)];
    for id in 1..=3 {
        tally.next_phase(id);
        failures.push(("stop", Vec::from_iter(stop(&mut cluster, id).await)));
        cluster.node_mut(id).start();
        caught_up(&cluster, id).await;
        tally.next_phase(id);
    }
    failures.push(("restarts", tally.take_failures(&cluster).await));
    for (id, command) in [(5, "node decommission 5 --yes --wait"), (1, "node replace 1 --yes --wait")] {
        tally.next_phase(id);
        operate(&cluster, command).await;
        until("the node has ended", async || cluster.node(id).has_retired().then_some(()).ok_or("it runs")).await;
        failures.push((command, tally.take_failures(&cluster).await));
    }
    println!("served by node: {:?}; the routing client retried {}", tally.served, client.retries());
    assert!(failures.iter().all(|(_, failures)| failures.is_empty()), "{failures:#?}");
}
