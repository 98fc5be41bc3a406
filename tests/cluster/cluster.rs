//! A cluster of child processes in a temporary directory. Nodes are numbered as the cluster numbers them: the initial
//! members from 1, then those that join.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitStatus;

use tempfile::TempDir;
use trefoil_client::certs::{Directory, Validity};
use trefoil_client::{Client, Tls};
use trefoil_proto::v1::{Consistency, HintsAction};

use crate::bucket::Bucket;
use crate::door::Door;
use crate::identity::Identity;
use crate::process::{Place, Process, Settings, WITNESS_REGION, settings_text};
use crate::wait::until;

/// The zones of each region.
pub const ZONES: [&str; 3] = ["a", "b", "c"];

/// The table that most tests use: `Door::write` and `Door::read` know its columns.
pub const SCHEMA: [&str; 2] = ["CREATE KEYSPACE app", "CREATE TABLE app.kv (k bigint PRIMARY KEY, v bigint)"];

/// Nodes that list each other. They end with the test.
pub struct Cluster {
    nodes: Vec<Process>,
    settings: Settings,
    /// Dropped after the nodes.
    directory: TempDir,
}

impl Cluster {
    /// Starts a cluster with so many nodes in each of three zones, and [`SCHEMA`]. Returns when all nodes serve and see
    /// each other.
    pub async fn start(nodes_per_zone: usize) -> Cluster {
        Cluster::start_with(nodes_per_zone, Settings::default()).await
    }

    /// The same, with nodes that tell each other so seldom what they have that nothing is found and filled by that.
    pub async fn start_taciturn() -> Cluster {
        let replication = "report_ms = 60000\n".to_owned();
        Cluster::start_with(1, Settings { replication, ..Settings::default() }).await
    }

    /// The same with settings.
    pub async fn start_with(nodes_per_zone: usize, settings: Settings) -> Cluster {
        let mut cluster = Cluster::prepare(nodes_per_zone, settings);
        cluster.begin().await;
        cluster
    }

    /// Starts what was prepared, and makes [`SCHEMA`].
    pub async fn begin(&mut self) {
        self.start_all().await;
        for statement in SCHEMA {
            self.door(1).apply(statement).await.unwrap();
        }
    }

    /// Nodes with settings and directories, none of them started.
    pub fn prepare(nodes_per_zone: usize, settings: Settings) -> Cluster {
        let zones: Vec<&str> = ZONES.iter().cycle().take(ZONES.len() * nodes_per_zone).copied().collect();
        Cluster::prepare_in(&zones, settings)
    }

    /// The same, with a node in each of these zones; a zone that is named again has more of them.
    pub fn prepare_in(zones: &[&str], settings: Settings) -> Cluster {
        Cluster::prepare_at(zones.iter().map(|zone| Place::new(*zone)).collect(), settings)
    }

    /// The same, with a node in each of these places.
    pub fn prepare_at(places: Vec<Place>, settings: Settings) -> Cluster {
        let directory = tempfile::tempdir().unwrap();
        let node = |(at, place): (usize, &Place)| {
            let text = settings_text(place, &places, &settings);
            Process::new(directory.path().join(format!("node-{}", at + 1)), place.clone(), &text)
        };
        let mut nodes: Vec<Process> = places.iter().enumerate().map(node).collect();
        if !settings.backup.is_empty() {
            nodes.iter_mut().for_each(Bucket::give_credentials);
        }
        Cluster { nodes, settings, directory }
    }

    /// Creates a CA and certificates, and gives all nodes `[tls]` settings for their next start. From then on the
    /// harness connects as the client `admin`. Returns the CA, which can issue further certificates.
    pub fn use_tls(&mut self) -> Directory {
        let (certs, nodes) = (self.certs(), self.nodes.len() as u32);
        let directory = Directory::init(&certs, &self.settings.cluster_name, nodes, &[], Validity::days(90)).unwrap();
        for (id, node) in (1..).zip(&mut self.nodes) {
            let own = format!("../certs/node-{id}");
            node.add_settings(&format!(
                "[tls]\nca_file = \"{own}/ca.crt\"\ncert_file = \"{own}/tls.crt\"\nkey_file = \"{own}/tls.key\"\n"
            ));
            node.tls_client = Some(certs.join("admin"));
        }
        directory
    }

    /// Adds a spare in `zone`. Returns its number once it serves and all running nodes see each other.
    pub async fn join(&mut self, zone: &str) -> u32 {
        self.join_at(Place::new(zone)).await
    }

    /// The same in a region of its own.
    pub async fn join_in(&mut self, region: &str, zone: &str) -> u32 {
        self.join_at(Place::in_region(region, zone)).await
    }

    /// The same at any place, such as that of a dead node.
    pub async fn join_at(&mut self, place: Place) -> u32 {
        let id = self.prepare_join(place).await;
        self.start_one(id).await;
        id
    }

    /// A node with a token of its own, which joins when it is started. Its number holds if nodes are started in the order
    /// of these calls, each after the previous one serves. Its file of settings has only `[node]` and `[storage]`.
    pub async fn prepare_join(&mut self, place: Place) -> u32 {
        let (token, id) = (self.token(3_600, 1).await, self.nodes.len() as u32 + 1);
        let (seeds, zone) = (self.seeds(), format!("{}/{}", place.region(&self.settings), place.zone));
        let Place { client, peer, http, .. } = place;
        let text = format!(
            "[node]\ndata_dir = \"data\"\nruntimes = 1\nclient_address = \"{client}\"\npeer_address = \"{peer}\"\n\
             http_address = \"{http}\"\n[storage]\n{}",
            self.settings.storage
        );
        let mut node = Process::new(self.directory.path().join(format!("node-{id}")), place, &text);
        let file = node.settings_file();
        node.set_arguments(&["--config", file.to_str().unwrap(), "--join", &seeds, "--zone", &zone, "--token", &token]);
        node.tls_client = self.nodes[0].tls_client.clone();
        if !self.settings.backup.is_empty() {
            Bucket::give_credentials(&mut node);
        }
        self.nodes.push(node);
        id
    }

    /// A new join token.
    pub async fn token(&self, valid_s: u32, uses: u32) -> String {
        until("a join token is created", async || self.client().await.create_join_token(valid_s, uses).await)
            .await
            .token
    }

    /// The client addresses of the running nodes, except a witness, as `--join` takes them.
    pub fn seeds(&self) -> String {
        let seeds = self.running().into_iter().filter(|id| !self.is_witness(*id));
        seeds.map(|id| self.node(id).place.client.to_string()).collect::<Vec<_>>().join(",")
    }

    /// A client of the running nodes; with TLS, as `admin`.
    pub async fn client(&self) -> Client {
        until("a client connects", async || {
            let builder = Client::builder(self.seeds().split(',').map(str::to_owned).collect::<Vec<_>>());
            match &self.nodes[0].tls_client {
                Some(directory) => builder.tls(Tls::from_directory(directory)?).connect().await,
                None => builder.connect().await,
            }
        })
        .await
    }

    /// With TLS, the variable that makes `trefoil` connect as `admin`.
    pub fn tls_variable(&self) -> Option<(&'static str, PathBuf)> {
        self.nodes[0].tls_client.clone().map(|directory| ("TREFOIL_TLS_DIR", directory))
    }

    fn is_witness(&self, id: u32) -> bool {
        self.node(id).place.region(&self.settings) == WITNESS_REGION
    }

    /// Kills a node and deletes its data directory.
    pub fn wipe(&mut self, id: u32) {
        self.node_mut(id).wipe();
    }

    /// The directory of [`Cluster::use_tls`], as `trefoil certs init` lays it out.
    pub fn certs(&self) -> PathBuf {
        self.directory.path().join("certs")
    }

    /// The client `admin` of [`Cluster::use_tls`].
    pub fn admin(&self) -> Identity {
        Identity::read(&self.certs().join("admin"))
    }

    /// The numbers of all nodes.
    pub fn ids(&self) -> impl Iterator<Item = u32> + use<> {
        1..=self.nodes.len() as u32
    }

    /// The numbers of the nodes that run.
    pub fn running(&self) -> BTreeSet<u32> {
        self.ids().filter(|id| self.node(*id).is_running()).collect()
    }

    pub fn node(&self, id: u32) -> &Process {
        &self.nodes[id as usize - 1]
    }

    pub fn node_mut(&mut self, id: u32) -> &mut Process {
        &mut self.nodes[id as usize - 1]
    }

    /// Where all nodes are.
    pub fn places(&self) -> Vec<Place> {
        self.nodes.iter().map(|node| node.place.clone()).collect()
    }

    /// The settings that all nodes began with.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Where clients connect, as the client library takes it.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.place.client.to_string()).collect()
    }

    /// Requests to this node and no other.
    pub fn door(&self, id: u32) -> Door {
        let node = self.node(id);
        match &node.tls_client {
            Some(directory) => Door::over(Identity::read(directory).channel(node.place.client)),
            None => Door::new(node.place.client),
        }
    }

    /// Starts all nodes that do not run, except those that ended on their removal; returns when all serve and see each other.
    pub async fn start_all(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| !node.is_running() && !node.has_retired()) {
            node.start();
        }
        for node in self.nodes.iter_mut().filter(|node| !node.has_retired()) {
            node.ready().await;
        }
        self.settled().await;
    }

    /// Starts one node; returns when it serves and all that run see each other.
    pub async fn start_one(&mut self, id: u32) {
        self.node_mut(id).start();
        self.node_mut(id).ready().await;
        self.settled().await;
    }

    /// Waits until every node that runs sees exactly those alive that run.
    pub async fn settled(&self) {
        for id in self.running() {
            let door = self.door(id);
            // A removed node may end meanwhile.
            until(&format!("node {id} sees the running nodes alive"), async || match self.running() {
                running if running.contains(&id) => self.check_alive(&door, &running).await,
                _ => Ok(()),
            })
            .await;
        }
    }

    /// Waits until every node that runs has what the others held when it started, and reads all its vnodes.
    pub async fn whole(&self) {
        for id in self.running() {
            until(&format!("node {id} reads all its vnodes"), async || self.check_whole(id).await).await;
        }
    }

    /// The same for one node of [`Cluster::start_taciturn`]. Between its reports, only a read of a vnode makes a node
    /// notice that it has caught up, so this scans `app.kv`.
    pub async fn whole_by_reads(&self, id: u32) {
        let door = self.door(id);
        until(&format!("node {id} reads all its vnodes"), async || {
            door.scan(Consistency::All).await.map_err(|error| error.message)?;
            self.check_whole(id).await
        })
        .await;
    }

    async fn check_whole(&self, id: u32) -> Result<(), String> {
        let text = self.node(id).get("/metrics").await.map_err(|error| error.to_string())?;
        match text.lines().find(|line| line.starts_with("trefoil_replication_vnodes_not_read ")) {
            Some("trefoil_replication_vnodes_not_read 0") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    }

    /// Waits until node `id` sees exactly these alive.
    pub async fn sees_alive(&self, id: u32, alive: &BTreeSet<u32>) {
        let door = self.door(id);
        until(&format!("node {id} sees {alive:?} alive"), async || self.check_alive(&door, alive).await).await;
    }

    async fn check_alive(&self, door: &Door, alive: &BTreeSet<u32>) -> Result<(), String> {
        // The topology omits the witness, spares and removed nodes.
        let has_data = |id: &u32| *id as usize > self.nodes.len() || !self.is_witness(*id);
        let mut nodes = door.ring().await.map_err(|error| error.message)?.nodes;
        if !self.ids().filter(has_data).all(|id| nodes.iter().any(|node| node.id == id)) {
            nodes = door.members().await.map_err(|error| error.message)?;
        }
        let seen: BTreeSet<u32> =
            nodes.iter().filter(|node| node.alive || node.on_probation).map(|node| node.id).filter(has_data).collect();
        if seen.iter().copied().eq(alive.iter().copied().filter(has_data)) {
            return Ok(());
        }
        Err(format!("it sees {seen:?}, not {alive:?}"))
    }

    /// No hints are delivered by the nodes that run, so that reads alone mend what a node misses.
    pub async fn pause_hints(&self) {
        let client = Client::builder(self.endpoints()).connect().await.unwrap();
        let nodes = client.hints(HintsAction::Pause, &[], 0).await.unwrap();
        assert!(nodes.iter().all(|node| node.error.is_empty()), "{nodes:?}");
    }

    pub fn kill(&mut self, id: u32) {
        self.node_mut(id).kill();
    }

    /// kill -9 of all nodes, none of which outlives another by much.
    pub fn kill_all(&mut self) {
        for node in &mut self.nodes {
            node.kill();
        }
    }

    /// SIGTERM to one node.
    pub async fn terminate(&mut self, id: u32) -> ExitStatus {
        self.node_mut(id).terminate().await
    }
}
