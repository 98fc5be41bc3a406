//! `trefoild serve --join`: turns an empty data directory into that of a new member.
//!
//! ```text
//!   save a key ─► verify a seed ─► fetch the shared settings ─► check the level, settings and ports
//!     ─► be admitted ─► save certificate and settings ─► save the cluster state
//! ```
//!
//! The last file completes the join. Before that, every step can be repeated: the cluster recognizes the key, and
//! answers with the same ID.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};
use trefoil_certs::{CA_FILE, CERTIFICATE_FILE, KEY_FILE, NodeKey};
use trefoil_meta::metadata::{ClusterState, JoinToken, Level};
use trefoil_model::NodeId;
use trefoil_proto::v1::join_client::JoinClient;
use trefoil_proto::{MESSAGE_BYTES_MAX, v1};
use trefoil_storage::vfs::disk::DiskVfs;

use crate::bootstrap::token;
use crate::config::{Config, JOINED_FILE, Joined, Sources};
use crate::metadata_log::Files;
use crate::net::seed::{self, Failure};
use crate::net::tls::issuing::{DIRECTORY, write_private};

/// How long the seeds may be unreachable or without a quorum.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(120);

const RETRY_PAUSE: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The default client port. The peer and HTTP ports follow it.
const PORT: u16 = 9440;

/// On loopback, further nodes take the first free ports in steps of this size, as those of `trefoild dev` do.
const PORT_STEP: u16 = 10;
const PORT_STEPS_MAX: u16 = 100;

/// Nodes on loopback cannot share the cluster's CQL port, so each uses its client port plus this.
const CQL_OFFSET: u16 = 3;

/// The state that all attempts of one join share.
struct Joiner<'a> {
    sources: &'a Sources,
    directory: &'a Path,
    token: JoinToken,
    public_key: Vec<u8>,
}

/// Whether a node has established its identity in `directory`.
pub(crate) fn has_identity(directory: &Path) -> bool {
    directory.join("metadata/state").exists()
}

/// Whether a join with `directory` was attempted.
pub(crate) fn has_begun(directory: &Path) -> bool {
    key_file(directory).exists()
}

fn key_file(directory: &Path) -> PathBuf {
    directory.join(DIRECTORY).join(KEY_FILE)
}

/// The public key of an unfinished join, whose directory has never held data.
pub(crate) fn unused_key(directory: &Path) -> Option<Vec<u8>> {
    let pem = fs::read_to_string(key_file(directory)).ok().filter(|_| !directory.join("store").exists())?;
    NodeKey::from_pem(&pem).ok().map(|key| key.public_key())
}

pub(crate) fn require_zone(sources: &Sources) -> Result<(), String> {
    sources.node_setting("zone").map(drop).ok_or_else(|| "the node's zone is missing; pass --zone".to_owned())
}

/// Asks `seed` what has become of a node.
pub(crate) async fn ask_about(
    seed: &str,
    token: &JoinToken,
    inquiry: v1::NodeInquiry,
) -> Result<v1::NodeRecord, Failure> {
    let (channel, _) = seed::connect(seed, token).await?;
    let request = v1::JoinRequest { inquiry: Some(inquiry), ..Default::default() };
    let response = call(&channel, token, Level::NEWEST, request).await?;
    response.record.ok_or_else(|| Failure::Transient("its answer has no record of the node".to_owned()))
}

/// Joins the cluster through the first of `seeds` that answers.
pub(crate) async fn join(sources: &Sources, directory: &Path, seeds: &[String], token: &str) -> Result<(), String> {
    let token = token::parse(token)?;
    require_zone(sources)?;

    let _lock = lock_directory(directory)?;
    if directory.join("store").exists() {
        return Err(format!(
            "{} holds the data of a node, but not its metadata; restore it (see docs/recovery.md), or use an empty \
             directory",
            directory.display()
        ));
    }

    let public_key = own_key(&key_file(directory))?.public_key();
    let joiner = Joiner { sources, directory, token, public_key };

    let give_up = Instant::now() + JOIN_TIMEOUT;
    let mut logged = vec![String::new(); seeds.len()];
    loop {
        for (seed, logged) in seeds.iter().zip(&mut logged) {
            match joiner.attempt(seed).await {
                Ok(()) => return Ok(()),
                Err(Failure::Final(reason)) => return Err(format!("through {seed}: {reason}")),
                Err(Failure::Transient(reason)) if Instant::now() >= give_up => {
                    let seconds = JOIN_TIMEOUT.as_secs();
                    return Err(format!(
                        "through {seed}: {reason}; gave up after {seconds} s, and it is safe to retry"
                    ));
                }
                Err(Failure::Transient(reason)) if reason != *logged => {
                    tracing::warn!(seed, reason, "cannot join yet; retrying");
                    *logged = reason;
                }
                Err(Failure::Transient(_)) => {}
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Creates the directory, and keeps a second process from joining with it.
pub(crate) fn lock_directory(directory: &Path) -> Result<File, String> {
    let shown = directory.display();
    let opened = fs::create_dir_all(directory).and_then(|()| File::open(directory));
    let lock = opened.map_err(|error| format!("cannot open {shown}: {error}"))?;
    lock.try_lock().map_err(|error| format!("cannot lock {shown}, which another process may be using: {error}"))?;
    Ok(lock)
}

fn own_key(file: &Path) -> Result<NodeKey, String> {
    match fs::read_to_string(file) {
        Ok(pem) => NodeKey::from_pem(&pem).map_err(|error| format!("cannot use {}: {error}", file.display())),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let key = NodeKey::generate().map_err(|error| error.to_string())?;
            write_private(file, &key.to_pem()).map_err(|error| format!("cannot write {error}"))?;
            Ok(key)
        }
        Err(error) => Err(format!("cannot read {}: {error}", file.display())),
    }
}

impl Joiner<'_> {
    async fn attempt(&self, seed: &str) -> Result<(), Failure> {
        let (channel, host) = seed::connect(seed, &self.token).await?;
        let offer = self.call(&channel, None).await?;
        check_level(&channel, &self.token, &self.public_key).await?;
        let (config, settings) = self.settings(&offer, host).map_err(Failure::Final)?;

        let node = v1::JoiningNode {
            region: config.node.zone.region.clone(),
            zone: config.node.zone.name.clone(),
            peer_address: config.advertised_peer_address(),
            client_address: config.advertised_client_address(),
        };

        let admission = self.call(&channel, Some(node)).await?;
        self.save(&admission, settings).map_err(Failure::Final)?;

        tracing::info!(node = admission.node, cluster = config.cluster.name, zone = %config.node.zone, "joined as a spare");
        if config.network.cql.is_none() && !self.is_given("cql") {
            tracing::warn!(
                "this node serves no CQL, because {seed} reported no usable port; node.cql_address opens one"
            );
        }
        Ok(())
    }

    async fn call(&self, channel: &Channel, node: Option<v1::JoiningNode>) -> Result<v1::JoinResponse, Failure> {
        let request = v1::JoinRequest { public_key: self.public_key.clone().into(), node, ..Default::default() };
        call(channel, &self.token, Level::NEWEST, request).await
    }

    /// The node's settings, checked before it takes an ID, and the text to store.
    fn settings(&self, offer: &v1::JoinResponse, host: IpAddr) -> Result<(Config, String), String> {
        let unreadable = |problem| format!("the shared settings cannot be read: {problem}");
        let mut joined = Joined::parse(&offer.settings).map_err(unreadable)?;
        match offer.regions.as_slice() {
            _ if self.sources.node_setting("region").is_some() => {}
            [only] => joined.set("node", "region", only.as_str()),
            regions => return Err(format!("the cluster has the regions {regions:?}; choose one with --region")),
        }

        let mut first = None;
        for (offset, port) in (0..).zip(["client", "peer", "http"]) {
            if !self.is_given(port) {
                let number = *first.get_or_insert_with(|| default_port(host)) + offset;
                joined.set("node", &format!("{port}_address"), SocketAddr::new(host, number).to_string());
            }
        }

        if self.token.authority.is_some() {
            joined.use_tls();
        }

        let mut config = self.config(&joined)?;
        if let (Ok(port @ 1..), false) = (u16::try_from(offer.cql_port), self.is_given("cql")) {
            match self.config(&with_cql(joined.clone(), &config, port)).and_then(check_cql_port) {
                Ok(with_port) => config = with_port,
                Err(reason) => tracing::warn!("joining without a CQL port: {reason}"),
            }
        }

        if config.cluster.name != self.token.cluster_name {
            return Err(format!("cluster.name is {}, which is not this cluster; leave it out", config.cluster.name));
        }
        config.transport().check().map_err(|error| error.to_string())?;

        let node = &config.node;
        for (port, address) in
            [("client", node.client_address), ("peer", node.peer_address), ("http", node.http_address)]
        {
            let in_use = |error| format!("cannot listen on {address}: {error}; choose another --{port}-address");
            TcpListener::bind(address).map_err(in_use)?;
        }
        let config = check_cql_port(config)?;

        let text = joined.to_text(&config).map_err(unreadable)?;
        Ok((config, text))
    }

    /// Whether the operator has chosen an address for a port.
    fn is_given(&self, port: &str) -> bool {
        ["address", "listen"].iter().any(|key| self.sources.node_setting(&format!("{port}_{key}")).is_some())
    }

    fn config(&self, joined: &Joined) -> Result<Config, String> {
        self.sources.over(joined, self.directory).map(|(config, _)| config).map_err(|error| error.problem.to_string())
    }

    fn save(&self, admission: &v1::JoinResponse, settings: String) -> Result<(), String> {
        let node = NodeId(admission.node);
        let state = ClusterState::decode(admission.state.clone());
        let state = state.map_err(|error| error.to_string())?;
        if state.cluster() != self.token.cluster || !state.joins().has_joined(node) {
            return Err("it has sent metadata that does not list this node".to_owned());
        }

        let mut files: Vec<(PathBuf, &str)> = vec![(self.directory.join(JOINED_FILE), &settings)];
        if self.token.authority.is_some() {
            let tls = self.directory.join(DIRECTORY);
            files.push((tls.join(CA_FILE), &admission.authorities));
            files.push((tls.join(CERTIFICATE_FILE), &admission.certificate));
        }
        for (file, text) in files {
            write_private(&file, text).map_err(|error| format!("cannot write {error}"))?;
        }

        let metadata = Files::open(Arc::new(DiskVfs), self.directory);
        metadata.and_then(|metadata| metadata.begin(node, &state)).map_err(|error| error.to_string())
    }
}

/// Fails if the cluster is below [`Level::RELEASED`], where this build would be admitted but could not start.
///
/// An offer does not name the level. But a seed refuses an offer to a build below the cluster's level, so this asks for
/// one as a build below [`Level::RELEASED`]. The seed must just have made an offer, which rules out other refusals.
async fn check_level(channel: &Channel, token: &JoinToken, public_key: &[u8]) -> Result<(), Failure> {
    let needed = Level::RELEASED;
    let request = v1::JoinRequest { public_key: public_key.to_vec().into(), ..Default::default() };

    match call(channel, token, Level(needed.0 - 1), request).await {
        Ok(_) => Err(Failure::Final(format!(
            "the cluster is below level {needed}, which this build needs; upgrade the cluster first (see \
             docs/upgrading.md)"
        ))),
        Err(Failure::Final(_)) => Ok(()),
        Err(transient) => Err(transient),
    }
}

async fn call(
    channel: &Channel,
    token: &JoinToken,
    level_max: Level,
    request: v1::JoinRequest,
) -> Result<v1::JoinResponse, Failure> {
    let request = v1::JoinRequest { token: token::format(token), level_max: level_max.0, ..request };
    let mut client = JoinClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    match timeout(CALL_TIMEOUT, client.join(request)).await {
        Ok(response) => response.map(tonic::Response::into_inner).map_err(|status| classify(&status, token)),
        Err(_) => Err(Failure::Transient(format!("no answer within {} s", CALL_TIMEOUT.as_secs()))),
    }
}

fn classify(status: &Status, token: &JoinToken) -> Failure {
    let text = status.message().replace(char::is_control, " ");
    match status.code() {
        Code::PermissionDenied | Code::FailedPrecondition | Code::InvalidArgument => Failure::Final(text),
        Code::Unimplemented => Failure::Final(
            "that port does not admit nodes; give a node's client address, not its peer address".to_owned(),
        ),
        Code::Unavailable if std::error::Error::source(status).is_none() => Failure::Transient(text),
        _ if token.authority.is_some() => Failure::Transient(format!("{text}; is that a client address?")),
        _ => Failure::Transient(format!("{text}; is that the client address of a cluster without TLS?")),
    }
}

/// Fails if the settings need a CQL port that cannot be opened.
fn check_cql_port(config: Config) -> Result<Config, String> {
    if let Some(address) = config.network.cql.as_ref().filter(|cql| !cql.is_optional).map(|cql| cql.listen) {
        let in_use = |error| format!("cannot listen on {address}: {error}; choose another --cql-address, or `none`");
        TcpListener::bind(address).map_err(in_use)?;
    }
    Ok(config)
}

/// Adds a CQL port on the host and the interface of the client port.
fn with_cql(mut joined: Joined, config: &Config, cluster_port: u16) -> Joined {
    let listen = config.node.client_address;
    let advertised = config.advertised_client_address();
    let port = if listen.ip().is_loopback() { listen.port().saturating_add(CQL_OFFSET) } else { cluster_port };
    let host = advertised.rsplit_once(':').map_or("", |(host, _)| host);
    joined.set("node", "cql_address", format!("{host}:{port}"));
    joined.set("node", "cql_listen", SocketAddr::new(listen.ip(), port).to_string());
    joined
}

fn default_port(host: IpAddr) -> u16 {
    let are_free = |first: &u16| (0..=CQL_OFFSET).all(|offset| TcpListener::bind((host, first + offset)).is_ok());
    let steps = if host.is_loopback() { PORT_STEPS_MAX } else { 0 };
    (0..steps).map(|step| PORT + step * PORT_STEP).find(are_free).unwrap_or(PORT)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;
    use tonic::{Request, Response};
    use trefoil_proto::v1::join_server::{Join, JoinServer};

    use super::*;

    /// A seed of a cluster at this level.
    struct Seed(Level);

    #[tonic::async_trait]
    impl Join for Seed {
        async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
            assert!(request.get_ref().node.is_none(), "the check must not ask for admission");
            if Level(request.get_ref().level_max) < self.0 {
                return Err(Status::failed_precondition("upgrade it"));
            }
            Ok(Response::new(v1::JoinResponse::default()))
        }
    }

    #[tokio::test]
    async fn a_cluster_below_the_released_level_is_refused_before_admission() {
        let token =
            JoinToken { cluster: uuid::Uuid::nil(), cluster_name: "test".to_owned(), secret: [0; 20], authority: None };

        for level in [Level::TWO, Level::FIVE, Level::RELEASED, Level::NEWEST] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            let services = Server::builder().add_service(JoinServer::new(Seed(level)));
            let server = tokio::spawn(services.serve_with_incoming(TcpIncoming::from(listener)));
            let channel = Channel::from_shared(url).unwrap().connect().await.unwrap();

            match check_level(&channel, &token, &[]).await {
                Ok(()) => assert!(level >= Level::RELEASED),
                Err(Failure::Final(reason)) => assert!(level < Level::RELEASED, "{reason}"),
                Err(Failure::Transient(reason)) => panic!("{reason}"),
            }
            server.abort();
        }
    }
}
