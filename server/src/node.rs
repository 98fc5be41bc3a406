//! Starts the parts of a node in order, and stops them in reverse order.
//!
//! ```text
//!   listeners ─► lanes, with the peer port open for single calls ─► identity (bootstrap, metadata log)
//!     ─► migration of an older cluster ─► store (replays its log) ─► handshake: is any data missing?
//!     ─► clock and mutation IDs ─► replica threads ─► lanes coordinate, links are dialled
//!     ─► metadata caught up ─► client port ─► serving
//! ```
//!
//! **Invariants:**
//! - No mutation ID is assigned until the start timestamp of this run is below the persisted clock bound.
//! - The client port opens last, and only with a fully recovered store (B122) and the latest available metadata.
//! - The store opens only at the cluster level of the last release or above.
//! - The store knows a table before a request can refer to it.

mod address_book;
mod background;
mod backups;
mod catch_up;
mod client_port;
mod clock_check;
mod discovery;
mod health;
mod incarnation;
mod links;
mod live_settings;
mod peer_port;
mod readiness;
mod revocations;
mod sstables;
mod start_error;
mod tasks;
#[cfg(test)]
mod tests;
pub(crate) mod tiny_store;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::TryFutureExt;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Identity, Instant, NodeId, Stamp};
use trefoil_storage::commitlog::Position;
use trefoil_storage::snapshot::TableLabel;
use trefoil_storage::store::{Content, SpaceOptions, Store, StoreOptions, TableSpec};
use trefoil_storage::vfs::Vfs;

use crate::admin::Admin;
use crate::archive::{Archive, BackupSettings, States};
use crate::auth::Auth;
use crate::bootstrap::{self, BootstrapConfig, BootstrapError, BootstrapHandler, InitialMember};
use crate::clock;
use crate::cluster::Cluster;
use crate::config::{Config, CqlAddresses};
use crate::coordinate::{Admission, Guardrails, Lane, LaneHintSender, Limits, PartitionQueues, Shared};
use crate::features::clock::timekeeping::{ClockBoundFile, Timekeeper};
use crate::features::repair::audit::Auditor;
use crate::features::restore::job::task::{RestoreTasks, S3Buckets, TaskContext};
use crate::foreground::Foreground;
use crate::hints::{Ground, HintSettings, Hints};
use crate::metadata_log::{MetadataLog, RaftLog, Timing};
use crate::net::accept::Acceptor;
use crate::net::transport::{Transport, TransportSettings};
use crate::net::{connections, listen};
use crate::peers::Peers;
use crate::priority::Behind;
use crate::replica::{CompactionSettings, Completion, Completions, Replica, ScrubSettings};
use crate::replication::{HeardClocks, Intake, Replication, ReplicationSettings, handshake};
use crate::runtime::ThreadRuntime;
use crate::runtime::erased::{spawn, spawn_blocking};
use crate::settings::Catalog;
use client_port::{Claimed, ClientPort};
use incarnation::{PreviousRuns, StartedRun};
use live_settings::LiveSettings;
use peer_port::{PeerPort, serve_peers};
use tasks::run_lane;

pub use address_book::AddressBook;
pub use start_error::StartError;

/// How long a clean stop waits for the work in progress.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a stopping node checks whether that work has finished.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The validated settings with which a node starts.
pub struct NodeSettings {
    /// The directory of the metadata log and the persisted clock bound. The store's directory is inside it.
    pub data_directory: PathBuf,
    /// Where the node listens for peers, `ip:port`; `birth` has the advertised address.
    pub peer_address: String,
    /// Where the node listens for clients, `ip:port`; `birth` has the advertised address.
    pub client_address: String,
    /// The CQL port, if the node has one.
    pub cql: Option<CqlAddresses>,
    /// The settings that identify this node and its cluster.
    pub bootstrap: BootstrapConfig,
    /// Further peer addresses at which to ask for the addresses of nodes that have moved.
    pub seeds: Vec<String>,
    /// The settings that a node gets when it joins through this one, in TOML.
    pub shared_settings: String,
    /// The initial member that is the witness.
    pub witness: Option<NodeId>,
    /// The store's files and memory.
    pub store: StoreOptions,
    /// The compaction settings.
    pub compaction: CompactionSettings,
    /// The settings of the scrub, which checks the store's files.
    pub scrub: ScrubSettings,
    /// The settings for the exchange of replication reports.
    pub replication: ReplicationSettings,
    /// The limits of repair jobs.
    pub repair: crate::config::RepairConfig,
    /// The limits for topology plans and replacements.
    pub topology: trefoil_cluster::topology::Limits,
    /// The rate limit of moves and rebuilds.
    pub streaming: crate::config::StreamingConfig,
    /// The limits of one request.
    pub limits: Limits,
    /// The guardrails that requests are checked against.
    pub guardrails: Guardrails,
    /// The limits of the hints that are kept for nodes that miss writes.
    pub hints: HintSettings,
    /// The backup settings; `None` if backups are not configured.
    pub backup: Option<BackupSettings>,
    /// Identifies clients and checks their rights.
    pub auth: Arc<Auth>,
    /// Admission control for requests.
    pub admission: Arc<Admission>,
    /// The number of lanes; at least 1.
    pub lanes: usize,
    /// Whether and how connections use TLS.
    pub transport: TransportSettings,
    /// The log level and the threshold of the slow log, unless cluster settings override them.
    pub log: crate::config::LogConfig,
    /// The settings that `trefoil settings` shows and accepts.
    pub catalog: Catalog,
}

impl NodeSettings {
    /// Derives the settings from a configuration.
    pub fn new(config: &Config) -> NodeSettings {
        let members = config.cluster.initial_members.iter().zip(config.network.member_addresses(&config.cluster));
        let members = members.map(|(member, address)| InitialMember { address, zone: member.zone.clone() });
        NodeSettings {
            data_directory: config.node.data_dir.clone(),
            peer_address: config.node.peer_address.to_string(),
            client_address: config.node.client_address.to_string(),
            cql: config.network.cql.clone(),
            bootstrap: BootstrapConfig {
                cluster: config.cluster.name.clone(),
                vnode_bits: config.cluster.vnodes,
                peer_address: config.advertised_peer_address(),
                client_address: config.advertised_client_address(),
                zone: config.node.zone.clone(),
                initial_members: members.collect(),
            },
            seeds: config.network.seeds.clone(),
            shared_settings: config.shared_settings(),
            witness: config.network.witness.map(|index| NodeId(index as u32 + 1)),
            store: tiny_store::shrink(config.store()),
            compaction: config.compaction.of_threads(),
            scrub: config.scrub.of_thread(),
            replication: config.replication.of_nodes(),
            repair: config.repair.clone(),
            topology: config.topology_limits(),
            streaming: config.streaming.clone(),
            limits: config.limits.of_requests(),
            guardrails: config.guardrails.of_requests(),
            hints: config.hints.bounds(),
            backup: config.backup_of_nodes(),
            auth: Arc::new(Auth::new(config.auth_settings())),
            admission: Arc::new(config.limits.admission()),
            lanes: config.node.runtimes,
            transport: config.transport(),
            log: config.log.clone(),
            catalog: config.catalog(),
        }
    }

    /// The setting that names where the node listens for peers.
    fn peer_setting(&self) -> &'static str {
        if self.peer_address == self.bootstrap.peer_address { "node.peer_address" } else { "node.peer_listen" }
    }

    /// The setting that names where the node listens for clients.
    fn client_setting(&self) -> &'static str {
        if self.client_address == self.bootstrap.client_address { "node.client_address" } else { "node.client_listen" }
    }
}

/// A running node.
pub struct Node {
    shared: Arc<Shared>,
    restore_tasks: Arc<RestoreTasks>,
    log: Arc<RaftLog>,
    lanes: Vec<Arc<Lane>>,
    /// One for each lane, and then that of the backup uploads, if any.
    runtimes: Vec<ThreadRuntime>,
    /// The runtime that exchanges replication reports with other replicas.
    replicating: ThreadRuntime,
    clients: ClientPort,
    port: Arc<PeerPort>,
    tasks: Vec<JoinHandle<()>>,
    discovery: JoinSet<()>,
}

impl Node {
    /// Starts a node and returns once it serves requests. In a new cluster, this waits until all other initial members
    /// have appeared.
    pub async fn start(settings: NodeSettings, vfs: Arc<dyn Vfs>) -> Result<Node, StartError> {
        let transport = Transport::open(&settings.transport, &settings.bootstrap.cluster)?;
        Node::launch(transport, settings, vfs, &|_| ()).await
    }

    /// As [`Node::start`], for a caller that has opened the transport for a port of its own. `progress` gets what
    /// the start waits for.
    pub(crate) async fn launch(
        net: Transport,
        settings: NodeSettings,
        vfs: Arc<dyn Vfs>,
        progress: &(dyn Fn(&str) + Sync),
    ) -> Result<Node, StartError> {
        let listener = listen(settings.peer_setting(), &settings.peer_address)?;
        let acceptor = Acceptor::new(&connections::PEER, listener, &net);
        let (client_ports, settings) = Claimed::new(settings)?;

        // Open the peer port first: other nodes need its answers to bootstrap and to elect a leader.
        let replicating = ThreadRuntime::start_behind("replication", Behind::Short).map_err(StartError::Thread)?;
        let handler =
            BootstrapHandler::new(settings.bootstrap.clone(), net.tls().map(|tls| tls.node()), settings.witness);
        let port = Arc::new(PeerPort::new(handler.clone(), replicating.handle().clone()));
        let runtimes = start_runtimes(settings.lanes)?;
        let clients = ClientPort::new(settings.auth.clone());
        let mut tasks = vec![serve_peers(acceptor, &runtimes, &port), revocations::start(&port, &net)];

        let rpc = Arc::new(AddressBook::new(handler.clone(), net.clone()));
        let discovery = discovery::start(&settings, &port, &rpc);
        let heard = Arc::new(HeardClocks::open(vfs.clone(), &settings.data_directory)?);
        let _ = port.heard.set(heard.clone()); // Set once, and early: voters need a handshake before they vote.

        // Join the metadata log, and learn the cluster state.
        let directory = &settings.data_directory;
        let log = bootstrap::enter(&handler, vfs.clone(), directory, rpc.clone(), Timing::default()).await?;
        let clock_bound = Arc::new(ClockBoundFile::new(vfs.clone(), directory));

        // These run together: a voter takes no part before the check, and the check waits for other nodes.
        let without_others = settings.replication.without_others;
        let check = handshake::check_directory(&*rpc, &*log, &heard, clock_bound.read()?, without_others);
        let migration = handler.migrate(&*rpc, &log, progress);
        let (is_older_copy, ()) = tokio::try_join!(check.map_err(BootstrapError::Core), migration)?;
        if is_older_copy {
            handshake::learn_metadata(&*log, &heard, without_others).await?;
        }

        let state = log.state();
        let settings = backups::with_cluster_defaults(settings, &state);
        let identity = Identity { cluster: state.cluster(), node: log.me(), vnode_bits: state.ring().vnode_bits() };

        // Recover the store, check the clock, and begin a new incarnation.
        remove_kept_shards(&*vfs, &settings.data_directory)?;
        let store = open_store(vfs.clone(), &settings, identity, &state).await?;
        let site = backups::site(&*vfs, &settings, &store);
        let timekeeper = clock_check::start_clock(&*rpc, state.ring(), identity.node, &clock_bound).await?;
        let before = PreviousRuns { identity, store: &store, clock_bound: &clock_bound, heard };
        let StartedRun { naming, incarnation, replication } =
            before.begin(&*rpc, &state, &settings.replication).await?;
        replication.limit_streaming(settings.streaming.mib_per_s << 20);

        let foreground = Arc::new(Foreground::new(runtimes.iter().map(|runtime| runtime.handle().clone()).collect()));
        let archive = open_archive(&vfs, &settings, identity, &foreground).await?;
        if let Some(archive) = &archive {
            archive.writer.set_site(site);
            archive.learned(&state, Stamp(incarnation as i64))?;
        }

        // Start the request path. Each lane has a channel for completed writes, and catch-up has the last one.
        let (completions, mut receivers): (Vec<Completions>, Vec<_>) =
            (0..=settings.lanes).map(|_| mpsc::unbounded_channel()).unzip();
        let shared = Arc::new(Shared {
            identity,
            cluster: ArcSwap::new(state),
            peers: Arc::new(Peers::new(identity.node, net).with_addresses(handler.addresses().clone())),
            replica: start_replica(store, completions, &settings, &replication, &timekeeper)?,
            replication,
            naming,
            admission: settings.admission.clone(),
            limits: settings.limits.clone(),
            guardrails: settings.guardrails.clone(),
            hints: Arc::new(Hints::new(settings.hints).with_clock(timekeeper.trusted())),
            counters: PartitionQueues::of_run(rand::random()),
            archive,
            dropped_out: log.dropped_out().clone(),
            incarnation,
        });
        shared.replica.yield_to(&foreground);

        let lanes: Vec<Arc<Lane>> = (0..settings.lanes).map(|number| Lane::new(number, shared.clone())).collect();
        let cluster = cluster(&shared, &lanes, &rpc, &log, &foreground, receivers.pop());
        for ((lane, runtime), receiver) in lanes.iter().zip(&runtimes).zip(receivers) {
            tasks.extend(run_lane(lane, runtime, receiver));
        }

        let restore_tasks = restore_tasks(&vfs, &settings, &shared, foreground);
        let backups = backups::context(&vfs, &settings, &shared, &rpc, (&lanes, &runtimes))?;

        let hint_sender = Arc::new(LaneHintSender::new(lanes.clone()));
        let directory = settings.data_directory.join("hints");
        let ground = Ground { vfs: vfs.clone(), directory, owner: identity, hint_sender };
        shared.hints.start(ground).map_err(StartError::Thread)?;

        let auditor = Auditor::new(cluster.clone(), settings.repair.disk_mib_per_s, settings.repair.wan_mib_per_s);
        let admin = Arc::new(Admin::new(cluster.clone(), restore_tasks.clone(), backups.clone(), auditor));
        let _ = port.admin.set(admin.clone()); // Set once, here.

        let mut node =
            Node { shared, restore_tasks, log, lanes, runtimes, replicating, clients, port, tasks, discovery };
        node.tasks.push(spawn(health::watch(node.shared.clone(), node.log.clone(), clock_bound.clone(), rpc)));
        node.start_followers(clock_bound, timekeeper, cluster, LiveSettings::new(&settings, &admin));
        node.start_jobs(&admin, &settings, vfs);

        // Open the client ports last, once the links are up and the metadata is current.
        tokio::join!(node.link_up(), node.catch_up(), admin.joins.learn_issuer_keys());
        node.runtimes.extend(backups::start(backups.as_ref()).map_err(StartError::Thread)?);
        node.serve_clients(client_ports, &admin)?;
        Ok(node)
    }

    /// The state that the node's parts share.
    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Stops accepting requests, finishes those in progress, flushes the memtables and ends all threads.
    pub async fn stop(self) -> Result<(), trefoil_model::Error> {
        self.drain_clients().await;

        let patience = clock::after(STOP_TIMEOUT);
        self.shared.admission.close();
        wait_until(patience, || self.shared.admission.requests() == 0).await;

        // The peer port stops only now, because this node's requests needed the answers of its peers. The peers'
        // requests end with their replies.
        self.port.stop.send_replace(true);
        wait_until(patience, || self.port.links.is_closed()).await;
        wait_until(patience, || self.lanes.iter().all(|lane| lane.serves_nobody())).await;

        drop(self.discovery);
        for task in &self.tasks {
            task.abort();
        }
        if let Some(archive) = &self.shared.archive {
            archive.stop();
            archive.finish_summary().await;
        }
        self.log.shutdown().await;

        // Replicas that have not acknowledged a write by now may need it later.
        for lane in &self.lanes {
            lane.give_up_writes();
        }

        let replica = self.shared.replica.clone();
        let hints = self.shared.hints.clone();
        let restore_tasks = self.restore_tasks.clone();
        let auth = self.clients.auth.clone();
        let drills = self.port.admin.get().map(|admin| admin.jobs.drills.clone());
        let stopped = spawn_blocking(move || {
            auth.flush();
            restore_tasks.stop();
            if let Some(drills) = &drills {
                drills.stop();
            }
            hints.stop();
            replica.stop()
        });
        let stopped = stopped.await;

        let runtimes = (self.runtimes, self.replicating);
        // Dropping a runtime joins its thread.
        let dropped = spawn_blocking(move || drop(runtimes)).await;
        if let Err(error) = dropped {
            tracing::error!(%error, "a runtime thread did not stop cleanly");
        }

        stopped.unwrap_or_else(|error| {
            tracing::error!(%error, "the replica did not stop cleanly");
            Ok(())
        })
    }
}

/// Waits until `is_so` returns true, or until the deadline.
async fn wait_until(deadline: Instant, is_so: impl Fn() -> bool) {
    while !is_so() && clock::now() < deadline {
        tokio::time::sleep(STOP_POLL_INTERVAL).await;
    }
}

fn listen(setting: &'static str, address: &str) -> Result<TcpListener, StartError> {
    open(claim(setting, address)?, setting, address)
}

fn claim(setting: &'static str, address: &str) -> Result<TcpSocket, StartError> {
    listen::bind(address).map_err(|source| StartError::Listen { setting, address: address.to_owned(), source })
}

fn open(port: TcpSocket, setting: &'static str, address: &str) -> Result<TcpListener, StartError> {
    listen::open(port).map_err(|source| StartError::Listen { setting, address: address.to_owned(), source })
}

/// Removes the counter shards that release 0.1.2 saves at a clean stop. They are outdated once a later build has run.
fn remove_kept_shards(vfs: &dyn Vfs, directory: &Path) -> trefoil_model::Result<()> {
    let path = directory.join("counters");
    if vfs.exists(&path)? {
        vfs.remove(&path)?;
        vfs.sync_dir(directory)?;
    }
    Ok(())
}

fn start_runtimes(lanes: usize) -> Result<Vec<ThreadRuntime>, StartError> {
    (0..lanes).map(ThreadRuntime::start_lane).collect::<Result<_, _>>().map_err(StartError::Thread)
}

/// Builds the handles that jobs share. `found` receives the completions of the records that catch-up logs; it is the
/// channel after those of the lanes.
fn cluster(
    shared: &Arc<Shared>,
    lanes: &[Arc<Lane>],
    rpc: &Arc<AddressBook>,
    log: &Arc<RaftLog>,
    foreground: &Arc<Foreground>,
    found: Option<mpsc::UnboundedReceiver<Vec<Completion>>>,
) -> Arc<Cluster> {
    // There is one more channel than there are lanes, so this one always exists.
    let found = found.unwrap_or_else(|| mpsc::unbounded_channel().1);
    Arc::new(Cluster {
        shared: shared.clone(),
        lane: lanes[0].clone(),
        rpc: rpc.clone(),
        log: log.clone(),
        intake: Intake::new(lanes.len(), found),
        foreground: foreground.clone(),
    })
}

/// Creates the runner of this node's restore tasks.
fn restore_tasks(
    vfs: &Arc<dyn Vfs>,
    settings: &NodeSettings,
    shared: &Shared,
    foreground: Arc<Foreground>,
) -> Arc<RestoreTasks> {
    Arc::new(RestoreTasks::new(TaskContext {
        vfs: vfs.clone(),
        directory: settings.data_directory.join("restore"),
        store: shared.replica.store().clone(),
        node: shared.identity.node,
        runtime: Handle::current(),
        buckets: Arc::new(S3Buckets),
        foreground,
    }))
}

/// The tables of a cluster state, in the form that the store needs.
pub(crate) fn table_specs(state: &ClusterState) -> Vec<TableSpec> {
    state
        .schema()
        .stored_tables()
        .map(|table| TableSpec {
            id: table.id,
            keyspace: table.keyspace,
            durability: table.options.durability,
            lateness_s: table.options.lateness_s,
            compaction: table.options.compaction.clone(),
            space: SpaceOptions::of(&table.options),
            clustering: table.clustering_types(),
            columns: table.columns.iter().map(|column| (column.id, column.ty.clone())).collect(),
            content: if state.loads().may_write(table.id) { Content::Whole } else { Content::Loading },
            live: state.schema().live_columns(table.id),
            label: TableLabel {
                keyspace: state
                    .schema()
                    .keyspace(table.keyspace)
                    .map(|keyspace| keyspace.name.clone())
                    .unwrap_or_default(),
                table: table.name.clone(),
                version: table.version,
                definition: state.definition_of(table),
            },
        })
        .collect()
}

/// Like `table_specs`, for the store of `node`, which keeps loading the restored tables that opened without it.
fn own_table_specs(state: &ClusterState, node: NodeId) -> Vec<TableSpec> {
    let mut specs = table_specs(state);
    for spec in &mut specs {
        if state.loads().is_filling(node, spec.id) {
            spec.content = Content::Loading;
        }
    }
    specs
}

/// The size of a commit log segment: up to a quarter more than configured, depending on the node's ID. Replicas receive
/// the same writes, so with equal sizes they would all begin a new segment at the same time. That takes several syncs,
/// and writes at QUORUM would wait for them.
fn segment_bytes(configured: u64, node: NodeId) -> u64 {
    // Multiplying by the golden ratio spreads consecutive IDs far apart.
    let part = u64::from(node.0.wrapping_mul(0x9e37_79b9));
    let longer = (configured / 4 * part) >> 32;
    configured + (longer >> 20 << 20)
}

async fn open_store(
    vfs: Arc<dyn Vfs>,
    settings: &NodeSettings,
    identity: Identity,
    state: &ClusterState,
) -> Result<Arc<Store>, StartError> {
    let segment_bytes = segment_bytes(settings.store.segment_bytes, identity.node);
    let options =
        StoreOptions { segment_bytes, opening_threads: Some(sstables::open_on_threads), ..settings.store.clone() };
    let specs = own_table_specs(state, identity.node);
    let opened = spawn_blocking(move || Store::open(vfs, options, identity, &specs)).await;

    match opened {
        Ok(store) => {
            let store = store?;
            if tiny_store::is_on() {
                store.use_tiny_blocks();
            }
            store.table_lifecycle().record_loading_tables()?;
            store.indexer().set_indexes(state.schema().tables());
            store.follow_bases(|table| state.loads().is_hydrating(table));
            store.purge_rules().set_purge_rules(|table| state.purge_rule(table));

            let guardrails = &settings.guardrails;
            if settings.backup.is_some() {
                // Keep all commit log segments until the bucket's contents are known.
                store.replication_log().set_archived(Some(Position::default()))?;
            }
            store.watch_partitions(guardrails.partition_bytes_warn, guardrails.partition_rows_warn);
            Ok(Arc::new(store))
        }
        Err(error) => Err(StartError::Thread(io::Error::other(error))),
    }
}

/// Opens the archive, if backups are configured. The caller must give it the current cluster state first.
async fn open_archive(
    vfs: &Arc<dyn Vfs>,
    settings: &NodeSettings,
    identity: Identity,
    foreground: &Arc<Foreground>,
) -> Result<Option<Arc<Archive>>, StartError> {
    let Some(backup) = settings.backup.clone() else { return Ok(None) };
    let states = States::open(vfs.clone(), &settings.data_directory, identity)?;
    Ok(Some(Arc::new(Archive::open(backup, identity, foreground.clone(), states).await?)))
}

fn start_replica(
    store: Arc<Store>,
    lanes: Vec<Completions>,
    settings: &NodeSettings,
    replication: &Arc<Replication>,
    timekeeper: &Timekeeper,
) -> Result<Arc<Replica>, StartError> {
    let compaction = settings.compaction;
    let scrub = settings.scrub;
    let started = Replica::start(store, lanes, compaction, scrub, replication.clone(), timekeeper.trusted());
    started.map(Arc::new).map_err(StartError::Thread)
}
