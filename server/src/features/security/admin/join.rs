//! Join tokens, and the admission of a node that presents one.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tonic::Status;
use trefoil_meta::metadata::{
    ClusterState, Entry, Fingerprint, JoinChange, JoinToken, Level, LossCause, Member, TokenRecord,
};
use trefoil_meta::ring::{NodeState, Zone};
use trefoil_model::cold::ColdSort;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;

use super::certificates::seen_certificates;
use crate::admin::commit::applied_everywhere;
use crate::auth::{Auth, Call};
use crate::bootstrap::token;
use crate::clock;
use crate::cluster::Cluster;
use crate::features::schema;
use crate::features::security::certificates::Certificates;
use crate::metadata_log::ProposeError;
use crate::net::address::Address;

/// How long the metadata log may take to commit an entry.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the live nodes may take to apply the entry.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest lifetime of a token, in seconds.
const VALID_S_MAX: u32 = 3_650 * 86_400;

/// The most nodes that one token admits.
const USES_MAX: u32 = 1_000_000;

/// The parts of a node that a joining node depends on.
pub(crate) struct JoinContext {
    /// The settings that nodes share, in TOML.
    settings: String,
    /// `None` without TLS.
    certificates: Option<Arc<Certificates>>,
}

/// Manages join tokens, and admits the nodes that present them.
pub(crate) struct JoinAdmin {
    cluster: Arc<Cluster>,
    /// Set before the client port opens.
    joining: OnceLock<JoinContext>,
}

impl JoinAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>) -> JoinAdmin {
        JoinAdmin { cluster, joining: OnceLock::new() }
    }

    /// Admits nodes from now on, and gives them `settings`. With TLS, returns the certificate job for the caller to
    /// run.
    pub(crate) fn allow_joins(&self, settings: &str, data_directory: &Path) -> Option<Arc<Certificates>> {
        let context = || JoinContext {
            settings: settings.to_owned(),
            certificates: Certificates::new(self.cluster.clone(), data_directory),
        };
        self.joining.get_or_init(context).certificates.clone()
    }

    /// With TLS, learns which CAs issue the certificates of joining nodes.
    pub(crate) async fn learn_issuer_keys(&self) {
        if let Some(JoinContext { certificates: Some(certificates), .. }) = self.joining.get() {
            certificates.learn_issuer_keys().await;
        }
    }

    pub(crate) async fn create_token(
        &self,
        call: &Call,
        v1::CreateJoinTokenRequest { valid_s, uses }: v1::CreateJoinTokenRequest,
    ) -> Result<v1::CreateJoinTokenResponse, Status> {
        if !(1..=VALID_S_MAX).contains(&valid_s) || !(1..=USES_MAX).contains(&uses) {
            let text = format!("a join token must be valid for 1 second to 3650 days, and for 1 to {USES_MAX} uses");
            return Err(v1::Error::invalid(v1::InvalidDetail::new(text)).into_status());
        }

        let state = self.cluster.log.state();
        let refused = |error: ProposeError| schema::admin::refused(error, &state).into_status();

        let mut authority = None;
        if let Some(certificates) = &self.join_context()?.certificates {
            certificates.issue(None).await?;
            let unknown =
                || Status::failed_precondition("cannot find the CA of this node's certificate in tls.ca_file");
            authority = Some(certificates.tls().authority().ok_or_else(unknown)?);
        }

        let cluster = state.cluster();
        let cluster_name = state.name().to_owned();
        let token = JoinToken { cluster, cluster_name, secret: rand::random(), authority };
        let fingerprint = token.fingerprint();
        let created = now();
        call.about(format_args!("join token {}", fingerprint.id()));
        let expires = Stamp(created.0 + i64::from(valid_s) * 1_000_000);
        let created_by = call.role().map(|role| role.to_string()).unwrap_or_default();
        let record = TokenRecord { created, created_by, expires, uses, used: 0 };
        let info = describe(&fingerprint, &record);

        self.change_joins(JoinChange::CreateToken { token: fingerprint, record }).await.map_err(refused)?;
        let address = state.addresses(self.cluster.node()).map(|own| own.client_address).unwrap_or_default();
        Ok(v1::CreateJoinTokenResponse { token: token::format(&token), info: Some(info), address })
    }

    pub(crate) fn list_tokens(&self, auth: &Auth) -> v1::ListJoinTokensResponse {
        let state = self.cluster.log.state();
        let mut tokens: Vec<_> = state.joins().tokens().iter().map(|(token, record)| describe(token, record)).collect();
        for token in tokens.iter_mut().filter(|token| token.valid && is_orphaned(auth, &token.created_by)) {
            (token.valid, token.orphaned) = (false, true);
        }
        tokens.cold_sort_by_key(|token| token.created_us);
        v1::ListJoinTokensResponse { tokens }
    }

    pub(crate) async fn revoke_token(&self, call: &Call, id: &str) -> Result<v1::JoinTokenInfo, Status> {
        let state = self.cluster.log.state();
        // The error does not quote `id`, which may be a whole token.
        let Some((token, record)) = state.joins().tokens().iter().find(|(token, _)| token.id() == id) else {
            let detail = v1::InvalidDetail::new("there is no join token with this ID; see `trefoil token list`");
            return Err(v1::Error::not_found(detail).into_status());
        };

        call.about(format_args!("join token {id}"));
        let revoked = self.change_joins(JoinChange::RevokeToken { token: *token }).await;
        revoked.map_err(|error| schema::admin::refused(error, &state).into_status())?;
        Ok(v1::JoinTokenInfo { valid: false, ..describe(token, record) })
    }

    /// Revokes the tokens of `role` that are neither used up nor expired.
    async fn revoke_tokens_of(&self, role: &str) -> Result<(), v1::Error> {
        let state = self.cluster.log.state();
        for (token, record) in state.joins().tokens() {
            if !role.is_empty() && record.created_by == role && state.joins().check_token(token, now()).is_ok() {
                let revoked = self.change_joins(JoinChange::RevokeToken { token: *token }).await;
                revoked.map_err(|error| schema::admin::refused(error, &state))?;
                if record.is_standing() {
                    tracing::warn!(
                        token = token.id(),
                        role,
                        "revoked the standing join token of a former administrator"
                    );
                }
            }
        }
        Ok(())
    }

    /// Checks the caller's token against this node's metadata, so that a caller without one never reaches the log.
    pub(crate) async fn join(&self, auth: &Auth, request: v1::JoinRequest) -> Result<v1::JoinResponse, Status> {
        let state = self.cluster.log.state();
        let context = self.join_context()?;

        let token = token::parse(&request.token).map_err(Status::invalid_argument)?;
        let key = Fingerprint::of(&request.public_key);
        check_credentials(auth, &state, &token, &key)?;
        if let Some(inquiry) = &request.inquiry {
            return Ok(v1::JoinResponse { record: Some(self.record_of(&state, inquiry)), ..Default::default() });
        }
        if state.revocations().has_key(trefoil_certs::fingerprint(&request.public_key)) {
            let text = "the key in this data directory is revoked; empty the directory to join as a new node";
            return Err(Status::permission_denied(text));
        }
        self.check_can_admit(&state, Level::announced(request.level_max))?;

        let regions: BTreeSet<&String> = state.ring().data_nodes().map(|node| &node.zone.region).collect();
        let regions = regions.into_iter().cloned().collect();
        let settings = context.settings.clone();
        let cql_port = self.cql_port(&state).unwrap_or(0);
        let mut response = v1::JoinResponse { settings, regions, cql_port, ..Default::default() };
        if let Some(certificates) = &context.certificates {
            certificates.issue(None).await?;
        }

        let Some(node) = request.node else { return Ok(response) };
        let (id, state) = self.admit(token.fingerprint(), key, node).await?;
        if let Some(certificates) = &context.certificates {
            let request = v1::IssueCertificate { node: id.0, public_key: request.public_key };
            // The issuing node may not have applied the admission yet.
            let issued = certificates.issue(Some(request)).await;
            response.certificate = issued.map_err(|status| Status::unavailable(status.message()))?;
            response.authorities = certificates.tls().authorities();
        }

        Ok(v1::JoinResponse { node: id.0, state: state.encode().into(), ..response })
    }

    /// Answers a node that asks whether it has been removed.
    fn record_of(&self, state: &ClusterState, inquiry: &v1::NodeInquiry) -> v1::NodeRecord {
        let by_key = || state.joins().joined_with(&Fingerprint::of(&inquiry.public_key)).unwrap_or(NodeId(0));
        let id = if inquiry.node == 0 { by_key() } else { NodeId(inquiry.node) };
        let node = state.ring().node(id);
        let fate = match node.map(|node| node.state) {
            None => v1::NodeFate::Unknown,
            Some(NodeState::Down) => v1::NodeFate::Down,
            Some(NodeState::Gone) => v1::NodeFate::Retired,
            Some(_) => v1::NodeFate::Member,
        };

        let losses = state.history().losses().iter().filter(|loss| match &loss.cause {
            LossCause::Rebuild => true,
            LossCause::Region { name } => node.is_none_or(|node| node.zone.region == *name),
            LossCause::OldDirectory { .. } => false,
        });
        v1::NodeRecord {
            node: id.0,
            fate: fate.into(),
            generation: state.epoch().generation,
            losses: losses.map(|loss| v1::AcceptedLoss { at_us: loss.at.0, cause: loss.cause.to_string() }).collect(),
            time_us: self.cluster.shared.replica.trusted_clock().now_us(),
        }
    }

    /// Answers a peer call of the kind `Certificate`.
    pub(crate) async fn answer_certificate(&self, from: NodeId, body: Bytes) -> Result<Bytes, Status> {
        if v1::CertificateCall::decode(body.clone()).is_ok_and(|call| call.list_seen) {
            return Ok(seen_certificates(&self.cluster).encode_to_vec().into());
        }
        let certificates = self.join_context()?.certificates.as_ref();
        certificates.ok_or_else(|| Status::failed_precondition("it has no [tls] settings"))?.answer(from, body).await
    }

    fn cql_port(&self, state: &ClusterState) -> Option<u32> {
        let addresses = self.cluster.shared.peers.addresses();
        let of_others = || state.ring().members().find_map(|node| addresses.cql_of(node.id));
        addresses.own_cql().or_else(of_others)?.rsplit_once(':')?.1.parse().ok()
    }

    fn check_can_admit(&self, state: &ClusterState, level_max: Level) -> Result<(), Status> {
        let problem = if level_max < state.level() {
            format!("the cluster is at level {}, and this build supports {level_max}; upgrade it", state.level())
        } else if state.ring().witness() == Some(self.cluster.node()) {
            "that node is the witness, whose settings may differ; join through a node with data".to_owned()
        } else {
            return Ok(());
        };
        Err(Status::failed_precondition(problem))
    }

    /// Returns the node's ID, and a state that lists it.
    async fn admit(
        &self,
        token: Fingerprint,
        key: Fingerprint,
        v1::JoiningNode { region, zone, peer_address, client_address }: v1::JoiningNode,
    ) -> Result<(NodeId, Arc<ClusterState>), Status> {
        let zone = Zone { region, name: zone };
        let member = Member { zone: zone.clone(), peer_address, client_address };
        if self.cluster.log.state().joins().joined_with(&key).is_none() {
            self.check_addresses(&member)?;
            self.change_joins(JoinChange::Admit { token, key, now: now(), member }).await.map_err(
                |error| match error {
                    ProposeError::Refused(refusal) => Status::failed_precondition(refusal.to_string()),
                    error => Status::unavailable(error.to_string()),
                },
            )?;
        }

        let state = self.cluster.log.state();
        let admitted = state.joins().joined_with(&key).and_then(|id| state.ring().node(id));
        let node = admitted.ok_or_else(|| Status::unavailable("the admission has not been applied yet"))?;
        if node.zone != zone {
            return Err(Status::failed_precondition(format!(
                "an earlier attempt has added this directory as node {} in zone {}; use that zone",
                node.id.0, node.zone
            )));
        }

        tracing::info!(node = node.id.0, %zone, token = token.id(), "admitted a node");
        Ok((node.id, state.clone()))
    }

    /// The address of a dead node may be reused. One that has just died still counts as alive, so the caller retries.
    fn check_addresses(&self, member: &Member) -> Result<(), Status> {
        let addresses = [&member.peer_address, &member.client_address];
        if !addresses.iter().all(|text| Address::parse(text).is_some_and(|address| !address.is_wildcard())) {
            return Err(Status::invalid_argument("the node's addresses must each be a host and a port"));
        }

        let state = self.cluster.log.state();
        let alive = self.cluster.shared.peers.alive();
        let mut live = state.ring().members().filter(|node| alive.contains(&node.id));
        match live.find(|node| addresses.contains(&&node.peer_address) || addresses.contains(&&node.client_address)) {
            Some(node) => Err(Status::unavailable(format!("node {} is alive and has the same address", node.id.0))),
            None => Ok(()),
        }
    }

    async fn change_joins(&self, change: JoinChange) -> Result<(), ProposeError> {
        let proposed = self.cluster.log.propose(Entry::Join(change), PROPOSE_TIMEOUT).await?;
        applied_everywhere(&self.cluster, proposed.epoch, APPLY_TIMEOUT).await;
        Ok(())
    }

    fn join_context(&self) -> Result<&JoinContext, Status> {
        self.joining.get().ok_or_else(|| Status::unavailable("this node is starting"))
    }

    /// Revokes the join tokens whose creators are not administrators, and those of `demoted`.
    pub(crate) async fn revoke_orphaned_tokens(&self, auth: &Auth, demoted: Option<&str>) -> Result<(), v1::Error> {
        let state = self.cluster.log.state();
        let creators: BTreeSet<&str> = state.joins().tokens().values().map(|token| token.created_by.as_str()).collect();
        for creator in creators {
            if demoted == Some(creator) || !auth.is_administrator(creator) {
                self.revoke_tokens_of(creator).await?;
            }
        }
        Ok(())
    }
}

/// A node that was admitted but has not started needs no valid token: its key identifies it.
fn check_credentials(auth: &Auth, state: &ClusterState, token: &JoinToken, key: &Fingerprint) -> Result<(), Status> {
    if token.cluster != state.cluster() {
        return Err(Status::permission_denied("the join token belongs to another cluster; check the address"));
    }
    match state.joins().joined_with(key) {
        Some(node) if state.has_started(node) || !state.ring().is_member(node) => {
            Err(Status::failed_precondition(format!(
                "this data directory has the key of node {}, which has run before or was removed; empty the \
                 directory to join as a new node",
                node.0
            )))
        }
        Some(_) => Ok(()),
        None => {
            let checked = state.joins().check_token(&token.fingerprint(), now());
            checked.map_err(|refusal| Status::permission_denied(refusal.to_string()))?;
            match state.joins().tokens().get(&token.fingerprint()) {
                Some(record) if is_orphaned(auth, &record.created_by) => Err(Status::permission_denied(
                    "the join token's creator is no longer an administrator; run `trefoil token create` again",
                )),
                _ => Ok(()),
            }
        }
    }
}

/// Whether a token's creator has lost the admin right. A token from a time without authentication has no creator.
fn is_orphaned(auth: &Auth, creator: &str) -> bool {
    !creator.is_empty() && !auth.is_administrator(creator)
}

fn describe(token: &Fingerprint, record: &TokenRecord) -> v1::JoinTokenInfo {
    let TokenRecord { created, created_by, expires, uses, used } = record.clone();
    let valid = used < uses && now() < expires;
    v1::JoinTokenInfo {
        id: token.id(),
        created_us: created.0,
        created_by,
        expires_us: expires.0,
        uses,
        used,
        valid,
        orphaned: false,
        standing: record.is_standing(),
    }
}

fn now() -> Stamp {
    Stamp(clock::wall_us())
}
