//! A real cluster on this machine: one `trefoild` process in each of three zones.

pub mod load;
pub mod metrics;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use trefoil_client::{Client, Consistency};

use crate::Result;

const ZONES: [&str; 3] = ["a", "b", "c"];

/// How long the birth of a cluster may take on a busy machine.
const START_PATIENCE: Duration = Duration::from_secs(60);

/// How long to wait between two looks at something that is not there yet.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// The binary beside this one, built first, as this one was, if cargo is at hand.
pub fn binary() -> Result<PathBuf> {
    let binary = std::env::current_exe()?.with_file_name("trefoild");
    if let Some(cargo) = std::env::var_os("CARGO") {
        // Directories are called as the profiles are, but for one.
        let directory = binary.parent().and_then(Path::file_name).and_then(OsStr::to_str);
        let profile = directory.filter(|name| *name != "debug").unwrap_or("dev");
        let build = ["build", "--quiet", "--package", "trefoil-server", "--profile", profile];
        if !Command::new(cargo).args(build).status()?.success() {
            return Err("trefoild could not be built".into());
        }
    }
    if !binary.exists() {
        return Err(format!("{} is missing: cargo build --release -p trefoil-server", binary.display()).into());
    }
    Ok(binary)
}

/// How long a node may take to end in order.
const END_PATIENCE: Duration = Duration::from_secs(60);

/// Nodes. They end with this, by force: their data goes too, so nothing would be gained by an orderly end, but see [`Cluster::end`].
pub struct Cluster {
    binary: PathBuf,
    variables: Vec<(&'static str, String)>,
    nodes: Vec<Node>,
    directory: TempDir,
}

struct Node {
    zone: &'static str,
    /// Of its directory, its settings and its log.
    name: String,
    /// None until it has started.
    process: Option<Child>,
    client_address: SocketAddr,
    peer_address: SocketAddr,
    http_address: SocketAddr,
    cql_address: Option<SocketAddr>,
}

/// What the settings of nodes say beside who they are.
#[derive(Debug, Default)]
pub struct Settings {
    /// Memory of all memtables.
    pub memtable_mib: u64,
    /// Whether they have a CQL port. Drivers need one port number for all, so node N then uses 127.0.0.N.
    pub serves_cql: bool,
    /// Sections of their own.
    pub sections: String,
    /// What their environment has beside that of this process.
    pub variables: Vec<(&'static str, String)>,
}

impl Node {
    fn settings(&self, members: &str, settings: &Settings) -> String {
        let Node { zone, name, client_address, peer_address, http_address, .. } = self;
        let Settings { memtable_mib, sections, .. } = settings;
        let cql_address = self.cql_address.map_or("none".to_owned(), |address| address.to_string());
        format!(
            "[cluster]\nname = \"bench\"\ninitial_members = [{members}]\n[node]\ndata_dir = \"{name}\"\n\
             region = \"local\"\nzone = \"{zone}\"\nclient_address = \"{client_address}\"\n\
             peer_address = \"{peer_address}\"\nhttp_address = \"{http_address}\"\ncql_address = \"{cql_address}\"\n\
             [storage]\nmemtable_mib = {memtable_mib}\ncache_mib = 256\n[log]\nlevel = \"warn\"\n{sections}"
        )
    }
}

impl Cluster {
    /// Starts the nodes in a new directory.
    pub fn start(binary: &Path, settings: &Settings) -> Result<Cluster> {
        let directory = tempfile::tempdir()?;
        let addresses = free_addresses(3 * ZONES.len() + 1)?;
        let cql_port = addresses[3 * ZONES.len()].port();
        let node = |((zone, of_node), host): ((&'static str, &[SocketAddr]), u8)| Node {
            zone,
            name: format!("{zone}0"),
            process: None,
            client_address: of_node[0],
            peer_address: of_node[1],
            http_address: of_node[2],
            cql_address: settings.serves_cql.then(|| SocketAddr::from(([127, 0, 0, host], cql_port))),
        };
        let nodes: Vec<Node> = ZONES.into_iter().zip(addresses.chunks(3)).zip(1..).map(node).collect();
        let member = |node: &Node| {
            format!("{{ address = \"{}\", region = \"local\", zone = \"{}\" }}", node.peer_address, node.zone)
        };
        let members = nodes.iter().map(member).collect::<Vec<_>>().join(", ");
        let variables = settings.variables.clone();
        let mut cluster = Cluster { binary: binary.to_owned(), variables, nodes, directory };
        for at in 0..cluster.nodes.len() {
            let node = &cluster.nodes[at];
            let data = cluster.directory.path().join(&node.name);
            fs::create_dir(&data)?;
            fs::write(data.with_extension("toml"), node.settings(&members, settings))?;
            cluster.start_node(at)?;
        }
        Ok(cluster)
    }

    fn start_node(&mut self, at: usize) -> Result<()> {
        let node = &mut self.nodes[at];
        let data = self.directory.path().join(&node.name);
        let log = File::options().create(true).append(true).open(data.with_extension("log"))?;
        let process = Command::new(&self.binary)
            .arg("serve")
            .arg("--config")
            .arg(data.with_extension("toml"))
            .arg("--until-input-ends")
            .envs(self.variables.iter().cloned())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()?;
        node.process = Some(process);
        Ok(())
    }

    /// A client in the first zone, once every node serves; operations are at QUORUM.
    pub async fn connect(&mut self, in_flight_max: usize) -> Result<Client> {
        let give_up = Instant::now() + START_PATIENCE;
        let endpoints: Vec<String> = self.client_addresses().map(|address| address.to_string()).collect();
        loop {
            self.check()?;
            let client = Client::builder(endpoints.clone())
                .region("local")
                .zone(ZONES[0])
                .consistency(Consistency::Quorum)
                .timeout(Duration::from_secs(10))
                .in_flight_max(in_flight_max)
                .connect()
                .await;
            let error = match client {
                Ok(client) => match self.who_is_missing(&client).await {
                    None => return Ok(client),
                    Some(missing) => missing,
                },
                Err(error) => error.to_string(),
            };
            if Instant::now() > give_up {
                return Err(format!("the cluster does not serve: {error}\n{}", self.logs()).into());
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    async fn who_is_missing(&self, client: &Client) -> Option<String> {
        match client.ring().await {
            Ok(ring) if ring.nodes.iter().filter(|node| node.alive).count() == self.nodes.len() => None,
            Ok(ring) => Some(format!("not all nodes are alive: {:?}", ring.nodes)),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Ends all nodes in order, as a profile of what they did is only written then.
    pub fn end(mut self) -> Result<()> {
        for process in self.nodes.iter_mut().filter_map(|node| node.process.as_mut()) {
            drop(process.stdin.take());
        }
        let give_up = Instant::now() + END_PATIENCE;
        for Node { name, process, .. } in &mut self.nodes {
            let Some(process) = process else { continue };
            let status = loop {
                match process.try_wait()? {
                    Some(status) => break status,
                    None if Instant::now() > give_up => return Err(format!("node {name} did not end").into()),
                    None => std::thread::sleep(LOOK_AGAIN),
                }
            };
            if !status.success() {
                return Err(format!("node {name} ended: {status}").into());
            }
        }
        Ok(())
    }

    /// The processes of the nodes that are up.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(|node| node.process.as_ref()).map(Child::id).collect()
    }

    /// Where clients connect.
    pub fn client_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.nodes.iter().map(|node| node.client_address)
    }

    /// Where drivers connect.
    pub fn cql_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.nodes.iter().filter_map(|node| node.cql_address)
    }

    /// Where they tell metrics.
    pub fn http_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.nodes.iter().map(|node| node.http_address)
    }

    /// An error if a node has exited.
    pub fn check(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            if let Some(process) = &mut node.process
                && let Some(status) = process.try_wait()?
            {
                return Err(format!("node {} ended: {status}", node.name).into());
            }
        }
        Ok(())
    }

    /// What the nodes have logged: warnings and errors.
    pub fn logs(&self) -> String {
        let log = |Node { name, .. }: &Node| {
            let file = self.directory.path().join(name).with_extension("log");
            format!("node {name}: {}\n", fs::read_to_string(file).unwrap_or_default())
        };
        self.nodes.iter().map(log).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let mut processes: Vec<Child> = self.nodes.iter_mut().filter_map(|node| node.process.take()).collect();
        for process in &mut processes {
            let _ = process.kill();
        }
        for process in &mut processes {
            let _ = process.wait();
        }
    }
}

/// Addresses on which nobody listens now.
fn free_addresses(count: usize) -> Result<Vec<SocketAddr>> {
    // All are held until all are known, so that no two are the same.
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<std::io::Result<_>>()?;
    Ok(listeners.iter().map(TcpListener::local_addr).collect::<std::io::Result<_>>()?)
}
