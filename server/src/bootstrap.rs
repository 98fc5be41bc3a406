//! Bootstrap: forms a new cluster from its initial members, and establishes this node's identity at each start.
//!
//! ```text
//!  directory holds a state ──────────────────────────────► use its identity, at any address (moves.rs)
//!  empty: poll every initial member
//!     one has a state that lists this address ───────────► take the node ID and the state from it
//!     all are empty, all list the same members, and
//!        this node is the first of them ─────────────────► decide: new cluster ID, members numbered in order
//!        another is the first ───────────────────────────► poll again until it has decided
//!     one lists other members, or refuses ───────────────► stop, with the reason
//!  the state is below the last release's level ──────────► stop if an older build answers (migration.rs)
//!  then: record in the metadata log that this node has started, and wait for the commit
//! ```
//!
//! Only the first member ever decides, and only its durable state counts. If it crashes before the state is durable,
//! all members are still empty. If it crashes afterwards, the others wait for it or take the state from each other. A
//! node that has started once never gets its ID again for an empty directory, because it could vote twice and would
//! lack data that it has acknowledged.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::SetOnce;
use trefoil_meta::metadata::{
    BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, Refusal, bootstrap_with_witness, initial_state,
};
use trefoil_meta::ring::{Node, Zone};
use trefoil_model::{Error, NodeId, Result, VnodeBits};
use trefoil_proto::v1::CallKind;
use trefoil_storage::vfs::Vfs;
use uuid::Uuid;

use crate::metadata_log::{Files, MetadataLog, ProposeError, RaftLog, Timing};
use crate::net::rpc::{CallError, PeerRpc};
use crate::peers::Addresses;
use crate::systemd;
use messages::{Hello, Introduction, first_difference, witness_difference, witness_name};

pub(crate) mod certificate;
mod messages;
mod migration;
mod moves;
#[cfg(test)]
mod tests;
pub(crate) mod token;

/// For tests: the variable that founds a cluster without a witness at the level of the last release.
pub(crate) const FOUNDING_LEVEL: &str = "TREFOIL_FOUNDING_LEVEL";

/// The first initial member.
const FOUNDER: NodeId = NodeId(1);
/// How long a member may take to answer the handshake.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of one attempt to record that this node has started.
const STARTED_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of polling rounds between two log messages about missing members.
const ROUNDS_BETWEEN_REPORTS: u64 = 20;

/// The settings that identify this node and its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootstrapConfig {
    /// The cluster's name.
    pub cluster: String,
    /// The number of vnodes, if the cluster has not been bootstrapped yet.
    pub vnode_bits: VnodeBits,
    /// `host:port` by which other nodes reach this one, as listed.
    pub peer_address: String,
    /// `host:port` by which clients reach this one.
    pub client_address: String,
    /// This node's zone.
    pub zone: Zone,
    /// The cluster's members at bootstrap. Each of them must have the same list, in the same order.
    pub initial_members: Vec<InitialMember>,
}

/// A line of `cluster.initial_members`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialMember {
    /// `host:port` by which other nodes reach it.
    pub address: String,
    /// The member's zone.
    pub zone: Zone,
}

/// Why a node cannot start. None of these errors is resolved by waiting.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// This node is not in its own list of initial members.
    #[error(
        "{address} in {zone} is not an initial member of cluster {cluster}; add a new node with `trefoild serve \
         --join`, or check cluster.initial_members: {found}"
    )]
    NotListed {
        /// This node's address.
        address: String,
        /// This node's zone.
        zone: Zone,
        /// The cluster.
        cluster: String,
        /// A description of how the list differs.
        found: String,
    },
    /// Another member was given another list.
    #[error(
        "{address} was configured differently: {difference}; every initial member needs the same [cluster] section"
    )]
    Different {
        /// The other member's address.
        address: String,
        /// The first difference.
        difference: String,
    },
    /// A node of the cluster refuses this one.
    #[error("{address} refuses this node: {reason}")]
    Turned {
        /// The address of the refusing node.
        address: String,
        /// The reason that it gave.
        reason: String,
    },
    /// The cluster is below the lowest level at which this build serves, and has not been stopped.
    #[error(
        "{address} runs an older build at cluster level {level}, and this build needs level {needed}; finish the \
         upgrade with release 0.1.3, or stop all nodes first and then start them with this build (see \
         docs/upgrading.md)",
        needed = Level::RELEASED
    )]
    OlderBuild {
        /// The address of the node that runs it.
        address: String,
        /// The cluster's level.
        level: Level,
    },
    /// The members contradict each other.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The data directory cannot be used.
    #[error(transparent)]
    Core(#[from] Error),
}

/// Serves the bootstrap and metadata calls of other nodes, from before this node has an identity until it stops.
pub struct BootstrapHandler {
    config: BootstrapConfig,
    /// The node that the TLS certificate identifies; `None` without TLS.
    certified: Option<NodeId>,
    /// The initial member that the settings mark as the witness.
    witness: Option<NodeId>,
    /// Set once the directory has been found empty. Until then, this node does not answer bootstrap handshakes.
    empty: OnceLock<()>,
    /// The first member that asked with another list, and how it differs.
    different: OnceLock<(String, String)>,
    /// The cluster and the node that the directory belongs to.
    identity: OnceLock<(Uuid, NodeId)>,
    log: SetOnce<Arc<RaftLog>>,
    addresses: Arc<Addresses>,
}

impl BootstrapHandler {
    /// Creates a handler that does not know yet whether the directory is empty. `certified` is the node that the TLS
    /// certificate identifies.
    pub(crate) fn new(
        config: BootstrapConfig,
        certified: Option<NodeId>,
        witness: Option<NodeId>,
    ) -> Arc<BootstrapHandler> {
        let (empty, different, identity, log, addresses) = Default::default();
        Arc::new(BootstrapHandler { config, certified, witness, empty, different, identity, log, addresses })
    }

    pub(crate) fn certified(&self) -> Option<NodeId> {
        self.certified
    }

    /// The metadata log. It is available once this node has an identity, before its peers know that it has started.
    pub fn log(&self) -> Option<&Arc<RaftLog>> {
        self.log.get()
    }

    /// Waits for [`BootstrapHandler::log`].
    pub(crate) async fn opened_log(&self) -> Arc<RaftLog> {
        self.log.wait().await.clone()
    }

    /// The IDs of the cluster and of this node, once the directory has them.
    pub(crate) fn identity(&self) -> Option<(Uuid, NodeId)> {
        self.identity.get().copied()
    }

    /// The announced addresses of the nodes.
    pub(crate) fn addresses(&self) -> &Arc<Addresses> {
        &self.addresses
    }

    /// Serves a call from another node.
    pub async fn handle(&self, kind: CallKind, body: Bytes) -> Result<Bytes, CallError> {
        match (self.log.get(), kind) {
            (Some(log), CallKind::Birth) => Ok(self.introduce(&log.state(), body)?.encode()),
            (Some(log), _) => log.handle(kind, body).await,
            (None, CallKind::Birth) if self.empty.get().is_some() => {
                let theirs = Hello::decode(body).map_err(|error| CallError::Refused(error.to_string()))?;
                if let Some(difference) = self.hello().difference(&theirs) {
                    self.different.get_or_init(|| (theirs.peer_address, difference));
                }
                Ok(Introduction::Empty(self.hello()).encode())
            }
            (None, _) => Err(CallError::Refused("this node is starting".into())),
        }
    }

    fn hello(&self) -> Hello {
        Hello {
            cluster: self.config.cluster.clone(),
            vnode_bits: self.config.vnode_bits.bits(),
            peer_address: self.config.peer_address.clone(),
            client_address: self.config.client_address.clone(),
            members: self.config.initial_members.clone(),
            witness: self.witness,
        }
    }

    /// Answers the handshake of a node with an empty directory, when this node has a cluster state.
    fn introduce(&self, state: &ClusterState, body: Bytes) -> Result<Introduction, CallError> {
        let hello = Hello::decode(body).map_err(|error| CallError::Refused(error.to_string()))?;
        let refuse = |reason: String| Ok(Introduction::Refused(reason));
        if hello.cluster != state.name() {
            return refuse(format!("it belongs to cluster {}, not to {}", state.name(), hello.cluster));
        }

        let claimed = founder_id(&hello.members, &hello.peer_address).and_then(|id| state.ring().node(id));
        let claimed = claimed.filter(|node| !state.joins().has_joined(node.id));
        let is_there = |node: &&Node| self.addresses.current(state, node).peer_address == hello.peer_address;
        let mut candidates = claimed.into_iter().chain(state.ring().nodes().filter(is_there));
        if let Some(node) = candidates.find(|node| state.has_started(node.id) || !state.ring().is_member(node.id)) {
            return refuse(format!(
                "{} at {} has been part of cluster {} before, but its data directory is empty; check data_dir or \
                 restore the directory (see docs/recovery.md); if it is lost, join as a new node with `trefoild \
                 serve --join` (see docs/topology.md)",
                node.id,
                hello.peer_address,
                state.name()
            ));
        }

        if !claimed.as_ref().is_some_and(is_there) {
            return refuse(format!(
                "{} is not an initial member of cluster {}; add a new node with `trefoild serve --join`",
                hello.peer_address,
                state.name()
            ));
        }

        let difference = first_difference(&members_of(state, &hello.members), &hello.members);
        // The asking node shows this text, so "here" means its settings.
        if let Some(difference) = difference.or_else(|| witness_difference(hello.witness, state.ring().witness())) {
            return refuse(format!("cluster.initial_members: {difference}"));
        }

        Ok(Introduction::Bootstrapped(Box::new(state.clone())))
    }
}

/// Establishes this node's identity, waits for the cluster's bootstrap if necessary, and opens the metadata log, which
/// `handler` serves from then on. The caller must then call [`MetadataLog::directory_checked`], and must not use the
/// state before [`BootstrapHandler::migrate`] has returned.
///
/// The start is reported to systemd after the last local check, and before the first wait for another node.
pub(crate) async fn enter(
    handler: &BootstrapHandler,
    vfs: Arc<dyn Vfs>,
    data_directory: &std::path::Path,
    rpc: Arc<dyn PeerRpc>,
    timing: Timing,
) -> Result<Arc<RaftLog>, BootstrapError> {
    let files = Files::open(vfs, data_directory)?;
    let saved = match files.read_state()? {
        Some(saved) => saved,
        None => {
            check_listed(&handler.config)?;
            certificate::check_founder(handler)?;
            systemd::report_started();

            handler.empty.get_or_init(|| ());
            let (id, state) = await_bootstrap(handler, &*rpc, timing).await?;
            handler.refuse_older_builds(&*rpc, &state).await?;
            files.begin(id, &state)?;
            files
                .read_state()?
                .ok_or_else(|| Error::invalid("metadata/state", "the file is missing although it was just written"))?
        }
    };

    check_identity(handler, saved.node, &saved.state)?;
    certificate::check_directory(handler, saved.node)?;
    systemd::report_started();

    handler.identity.get_or_init(|| (saved.state.cluster(), saved.node));
    handler.refuse_older_builds(&*rpc, &saved.state).await?;
    handler.check_move(&*rpc, saved.node, &saved.state).await?;

    let is_founding = saved.state.epoch() == Epoch::default() && saved.node == FOUNDER;
    let log = RaftLog::open(files, saved, rpc, timing).await?;
    drop(handler.log.set(log));
    let log = handler.opened_log().await;

    let campaign = async {
        if is_founding {
            log.campaign(timing.bootstrap_retry, timing.election_max).await;
        }
    };
    let (started, ()) = tokio::join!(record_started(&log), campaign);
    started?;
    Ok(log)
}

fn check_listed(config: &BootstrapConfig) -> Result<(), BootstrapError> {
    let own = config.initial_members.iter().find(|member| member.address == config.peer_address);
    let found = match own {
        Some(member) if member.zone == config.zone => return Ok(()),
        Some(member) => format!("it is listed there in {}", member.zone),
        None => {
            let listed: Vec<&str> = config.initial_members.iter().map(|member| member.address.as_str()).collect();
            format!("it lists {}", listed.join(", "))
        }
    };

    let address = config.peer_address.clone();
    let zone = config.zone.clone();
    let cluster = config.cluster.clone();
    Err(BootstrapError::NotListed { address, zone, cluster, found })
}

/// A directory belongs to one node in one zone: the configuration must agree with the log. Addresses may change.
fn check_identity(handler: &BootstrapHandler, id: NodeId, state: &ClusterState) -> Result<(), Error> {
    let config = &handler.config;
    let Some(Node { zone, .. }) = state.ring().node(id) else {
        return Err(Error::invalid(format!("node {id}"), "it is not a member of the cluster"));
    };

    // Only the settings of initial members name the witness, and they stay as they are when it is removed.
    let is_outdated =
        state.joins().has_joined(id) || handler.witness.is_some_and(|witness| !state.ring().is_member(witness));
    let witness = if is_outdated { state.ring().witness() } else { handler.witness };
    let known = [
        ("cluster", state.name().to_string(), config.cluster.clone()),
        ("zone", zone.to_string(), config.zone.to_string()),
        ("number of vnodes", state.ring().vnode_bits().count().to_string(), config.vnode_bits.count().to_string()),
        ("witness", witness_name(state.ring().witness()), witness_name(witness)),
    ];

    for (what, logged, configured) in known {
        if logged != configured {
            let reason = format!(
                "its {what} was {logged} at bootstrap, but the settings say {configured}; this cannot be changed, so \
                 check data_dir and the settings"
            );
            return Err(Error::invalid(format!("node {id} of cluster {}", state.name()), reason));
        }
    }
    Ok(())
}

/// The list that a cluster began with. A node that has started may have moved, so its address is taken from `listed`.
fn members_of(state: &ClusterState, listed: &[InitialMember]) -> Vec<InitialMember> {
    let member = |(at, node): (usize, &Node)| {
        let listed = listed.get(at).filter(|_| state.has_started(node.id));
        let address = listed.map_or(&node.peer_address, |member| &member.address).clone();
        InitialMember { address, zone: node.zone.clone() }
    };
    state.ring().nodes().filter(|node| !state.joins().has_joined(node.id)).enumerate().map(member).collect()
}

/// An initial member's ID is its position in the list.
fn founder_id(members: &[InitialMember], address: &str) -> Option<NodeId> {
    members.iter().position(|member| member.address == address).map(|at| NodeId(at as u32 + 1))
}

/// Waits until this node has an ID and a cluster state. The first member decides them; the others get them from a peer.
async fn await_bootstrap(
    handler: &BootstrapHandler,
    rpc: &dyn PeerRpc,
    timing: Timing,
) -> Result<(NodeId, ClusterState), BootstrapError> {
    let mut round = 0;
    loop {
        let asked = ask_all(handler, rpc).await?;
        if let Some((address, difference)) = handler.different.get().cloned() {
            return Err(BootstrapError::Different { address, difference });
        }

        match asked {
            Round::Bootstrapped(state) => return Ok((own_node_id(&handler.config, &state)?, *state)),
            Round::AllEmpty(hellos) if is_first(&handler.config) => {
                let state = decide(&handler.config, handler.witness, &hellos)?;
                tracing::info!(cluster = %state.cluster(), name = state.name(), "bootstrapped a new cluster");
                return Ok((own_node_id(&handler.config, &state)?, state));
            }
            Round::AllEmpty(_) => {}
            Round::Waiting(missing) => {
                if round % ROUNDS_BETWEEN_REPORTS == 0 {
                    tracing::info!(missing = missing.join("; "), "waiting for all initial members to answer");
                }
            }
        }

        round += 1;
        tokio::time::sleep(timing.bootstrap_retry).await;
    }
}

fn is_first(config: &BootstrapConfig) -> bool {
    config.initial_members.first().is_some_and(|first| first.address == config.peer_address)
}

/// The outcome of one round of handshakes with all other members.
enum Round {
    Bootstrapped(Box<ClusterState>),
    AllEmpty(Vec<Hello>),
    Waiting(Vec<String>),
}

async fn ask_all(handler: &BootstrapHandler, rpc: &dyn PeerRpc) -> Result<Round, BootstrapError> {
    let own = handler.hello();
    let question = own.encode();
    let others = own.members.iter().map(|member| member.address.as_str()).filter(|at| *at != own.peer_address);
    let asked = others.map(|address| {
        let call = rpc.call_address(address, CallKind::Birth, question.clone(), ANSWER_TIMEOUT);
        async move { (address, call.await) }
    });

    let mut hellos = vec![own.clone()];
    let mut missing = Vec::new();
    let mut born = None;
    for (address, answer) in futures_util::future::join_all(asked).await {
        let introduction = match answer.map(Introduction::decode) {
            Ok(Ok(introduction)) => introduction,
            Ok(Err(garbled)) => {
                missing.push(format!("{address} sent an invalid response: {garbled}"));
                continue;
            }
            Err(error) => {
                missing.push(format!("{address} is {error}"));
                continue;
            }
        };

        match introduction {
            // A member with a newer state may still refuse this node.
            Introduction::Bootstrapped(state) => born = born.or(Some(state)),
            Introduction::Refused(reason) => return Err(BootstrapError::Turned { address: address.into(), reason }),
            Introduction::Empty(hello) => match own.difference(&hello) {
                Some(difference) => return Err(BootstrapError::Different { address: address.into(), difference }),
                None if hello.peer_address != address => {
                    missing.push(format!("{address} leads to {}", hello.peer_address))
                }
                None => hellos.push(hello),
            },
        }
    }

    if let Some(state) = born {
        return Ok(Round::Bootstrapped(state));
    }
    Ok(if missing.is_empty() { Round::AllEmpty(hellos) } else { Round::Waiting(missing) })
}

fn own_node_id(config: &BootstrapConfig, state: &ClusterState) -> Result<NodeId, Error> {
    let own = founder_id(&config.initial_members, &config.peer_address).and_then(|id| state.ring().node(id));
    own.map(|node| node.id).ok_or_else(|| Error::invalid(&config.peer_address, "it is not a node of the cluster"))
}

fn founding_level() -> Level {
    let given = std::env::var(FOUNDING_LEVEL).ok().and_then(|text| text.parse().ok()).map(Level);
    given.filter(|level| *level == Level::RELEASED).unwrap_or(Level::NEWEST)
}

/// Builds the first state of a new cluster.
fn decide(config: &BootstrapConfig, witness: Option<NodeId>, hellos: &[Hello]) -> Result<ClusterState, Refusal> {
    let client_address = |address: &str| {
        let hello = hellos.iter().find(|hello| hello.peer_address == address);
        hello.map(|hello| hello.client_address.clone()).unwrap_or_default()
    };
    let members = config.initial_members.iter().map(|member| Member {
        zone: member.zone.clone(),
        peer_address: member.address.clone(),
        client_address: client_address(&member.address),
    });

    let bootstrap = BootstrapRecord {
        cluster: Uuid::new_v4(),
        name: config.cluster.clone(),
        vnode_bits: config.vnode_bits,
        members: members.collect(),
    };

    let state = match witness {
        Some(witness) => bootstrap_with_witness(&bootstrap, witness),
        None => initial_state(&bootstrap, founding_level()),
    };
    state.map(|state| state.with_one_zone_backups().with_frequent_archiving())
}

/// Records in the metadata log that this node has started. That must precede any work that others could rely on.
async fn record_started(log: &RaftLog) -> Result<(), BootstrapError> {
    let mut seen = log.watch();
    while !log.state().has_started(log.me()) {
        match log.propose(Entry::NodeStarted(log.me()), STARTED_TIMEOUT).await {
            Ok(_) => {}
            Err(ProposeError::Refused(refusal)) => return Err(refusal.into()),
            Err(error) => tracing::info!(%error, "waiting for the metadata log"),
        }
        drop(tokio::time::timeout(STARTED_TIMEOUT, seen.wait_for(|_| log.state().has_started(log.me()))).await);
    }
    Ok(())
}

/// Decodes a member's answer to the handshake and encodes it again. It exists for `tests/fuzz`, which is another crate.
pub fn introduction_again(bytes: Bytes) -> Result<Bytes> {
    Introduction::decode(bytes).map(|introduction| introduction.encode())
}
