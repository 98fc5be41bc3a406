//! Issues and renews the certificates of joined nodes.
//!
//! The operator puts an intermediate CA on one node. Every node that has it sends it to the voters, so it outlives any
//! single node without entering the metadata. Other nodes only ask for certificates. All nodes learn its public key
//! from the voters, in order to refuse client certificates from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use tokio::time::{sleep, timeout};
use tonic::Status;
use trefoil_certs::{ISSUER_FILE, NodeIssuer, NodeKey, Validity, fingerprint, now_s};
use trefoil_meta::metadata::Fingerprint;
use trefoil_model::NodeId;
use trefoil_model::cold::ColdSort;
use trefoil_model::pacing::backoff;
use trefoil_proto::v1::certificate_call::Action;
use trefoil_proto::v1::{CallKind, CertificateCall, IssueCertificate, IssuerKeys};

use crate::clock;
use crate::cluster::Cluster;
use crate::net::address::Address;
use crate::net::rpc::CallError;
use crate::net::tls::Tls;
use crate::net::tls::issuer_keys::KeyHash;
use crate::net::tls::issuing::{DIRECTORY, write_private};
use crate::runtime::erased::spawn_blocking;

/// The lifetime of a joined node's certificate. The node renews it after half of that.
const VALID_DAYS: u32 = 365;

/// The interval at which the issuer's file and this node's certificate are checked.
const POLL: Duration = Duration::from_secs(2);

/// The longest pause between two attempts to renew.
const RENEW_PAUSE_MAX: Duration = Duration::from_secs(3_600);

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an exchange of issuer keys may take. A start waits for one.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The refusal of a node without an issuer's file. Released nodes send and compare this text.
const NO_KEY: &str = "it has no issuing key";

/// The certificate job of a node with TLS.
pub(crate) struct Certificates {
    cluster: Arc<Cluster>,
    tls: Arc<Tls>,
    /// The TLS directory within the data directory.
    directory: PathBuf,
}

impl Certificates {
    /// Creates the job. Returns `None` without TLS.
    pub(crate) fn new(cluster: Arc<Cluster>, data_directory: &Path) -> Option<Arc<Certificates>> {
        let tls = cluster.shared.peers.transport().tls()?.clone();
        let directory = std::path::absolute(data_directory.join(DIRECTORY)).ok()?;
        Some(Arc::new(Certificates { cluster, tls, directory }))
    }

    pub(crate) fn tls(&self) -> &Tls {
        &self.tls
    }

    /// Runs the job. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(self.keep_voters_supplied(), self.keep_keys_known(), self.keep_renewed());
    }

    /// Learns the issuers' keys from this node's files and from the voters that answer. Runs before clients are served.
    pub(crate) async fn learn_issuer_keys(&self) {
        // Most nodes have no issuer, and `issue` reports a bad one.
        let _ = self.issuer().await;
        let voters = self.cluster.log.state().voters().iter().copied().collect();
        self.exchange_keys(voters).await;
    }

    /// Has this node, or else a live member, issue a certificate. Without a request, only checks that one could.
    pub(crate) async fn issue(&self, request: Option<IssueCertificate>) -> Result<String, Status> {
        self.check_callers_are_verified()?;
        let state = self.cluster.log.state();
        let own = self.cluster.node();
        let alive = BTreeSet::clone(&self.cluster.shared.peers.alive());
        let mut nodes: Vec<NodeId> = state.ring().members().map(|node| node.id).collect();
        nodes.retain(|node| *node == own || alive.contains(node));
        nodes.cold_sort_by_key(|node| (*node != own, !state.voters().contains(node)));

        let call = call(request.map(Action::Issue));
        let mut problems = String::new();
        let mut may_pass = false;
        for node in nodes {
            let answer = match node == own {
                true => self.answer(own, call.clone()).await.map_err(CallError::from),
                false => self.cluster.rpc.call(node, CallKind::Certificate, call.clone(), CALL_TIMEOUT).await,
            };
            match answer {
                Ok(pem) => return Ok(String::from_utf8_lossy(&pem).into_owned()),
                Err(error) if lacks_issuer(&error) => {}
                Err(error) => {
                    may_pass |= !matches!(error, CallError::Refused(_));
                    problems += &format!(" (node {} is {error})", node.0);
                }
            }
        }

        let text = format!(
            "no live node can issue certificates{problems}; run `trefoil certs issuer`, and copy {ISSUER_FILE} next to \
             tls.key on one node"
        );
        may_pass |= !state.voters().iter().all(|voter| *voter == own || alive.contains(voter));
        Err(if may_pass { Status::unavailable(text) } else { Status::failed_precondition(text) })
    }

    /// Answers a [`CertificateCall`] of the node `from`.
    pub(crate) async fn answer(&self, from: NodeId, body: Bytes) -> Result<Bytes, Status> {
        self.check_callers_are_verified()?;
        let call = CertificateCall::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if let Some(keys) = call.issuer_keys {
            self.add_keys(keys).await;
            return Ok(self.known_keys().encode_to_vec().into());
        }

        let answer = match (call.action, self.issuer().await) {
            (Some(Action::KeepIssuer(pem)), Err(_)) => self.keep(pem).await.map(|()| String::new()),
            (_, Err(reason)) => Err(reason),
            (Some(Action::Issue(request)), Ok(issuer)) => self.sign(&issuer, from, &request),
            (Some(Action::KeepIssuer(_)) | None, Ok(_)) => Ok(String::new()),
        };
        answer.map(Bytes::from).map_err(Status::failed_precondition)
    }

    /// Fails while plaintext is allowed, because a caller without TLS can claim any ID.
    fn check_callers_are_verified(&self) -> Result<(), Status> {
        let text = "certificates are not issued while tls.allow_plaintext is set; finish the switch to TLS first";
        if self.tls.config().allow_plaintext { Err(Status::failed_precondition(text)) } else { Ok(()) }
    }

    /// Loads the issuer from the operator's file, or else from the one that another node has sent. Both are read, so
    /// that both keys are known.
    async fn issuer(&self) -> Result<NodeIssuer, String> {
        let files = [self.tls.config().key_file.with_file_name(ISSUER_FILE), self.directory.join(ISSUER_FILE)];
        let tls = self.tls.clone();
        let read = move || {
            let mut first = None;
            let mut problem = None;
            for file in files {
                let issuer = match fs::read_to_string(&file) {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    pem => pem.map_err(|error| error.to_string()).and_then(|pem| tls.issuer(&pem)),
                };
                match issuer {
                    Ok(issuer) => first = first.or(Some(issuer)),
                    Err(reason) => problem = problem.or(Some(format!("cannot use {}: {reason}", file.display()))),
                }
            }
            first.ok_or_else(|| problem.unwrap_or_else(|| NO_KEY.to_owned()))
        };
        spawn_blocking(read).await.map_err(|error| error.to_string())?
    }

    async fn keep(&self, pem: String) -> Result<(), String> {
        let tls = self.tls.clone();
        let issuer = spawn_blocking(move || tls.issuer(&pem)).await.map_err(|error| error.to_string())??;
        write(self.directory.join(ISSUER_FILE), issuer.to_pem()).await?;
        tracing::info!("received the key that issues the certificates of joining nodes");
        Ok(())
    }

    /// Issues a certificate. A member may ask for its own, and for that of a joining node with the key with which that
    /// node was admitted.
    fn sign(&self, issuer: &NodeIssuer, from: NodeId, request: &IssueCertificate) -> Result<String, String> {
        let state = self.cluster.log.state();
        let node = NodeId(request.node);
        if state.revocations().has_key(fingerprint(&request.public_key)) {
            return Err(format!("the key of node {} is revoked", node.0));
        }

        let is_joining =
            state.joins().joined_with(&Fingerprint::of(&request.public_key)) == Some(node) && !state.has_started(node);
        let member = state.ring().members().find(|member| member.id == node && (node == from || is_joining));
        let member = member.ok_or_else(|| format!("node {} is neither the caller nor joining", node.0))?;

        let hosts: Vec<String> = Address::parse(&member.client_address).iter().map(Address::host).collect();
        let issued = issuer.node(node.0, &hosts, &request.public_key, Validity::days(VALID_DAYS));
        issued.inspect(|_| tracing::info!(node = node.0, "issued a certificate")).map_err(|error| error.to_string())
    }

    async fn keep_voters_supplied(&self) {
        let mut epochs = self.cluster.log.watch();
        let mut supplied = BTreeSet::new();
        loop {
            let state = self.cluster.log.state();
            if let Ok(issuer) = self.issuer().await
                && self.check_callers_are_verified().is_ok()
            {
                let pem = issuer.to_pem();
                let version = Fingerprint::of(pem.as_bytes());
                for voter in state.voters().iter().filter(|voter| **voter != self.cluster.node()) {
                    let is_due = !supplied.contains(&(*voter, version)) && self.is_alive(*voter);
                    let body = call(Some(Action::KeepIssuer(pem.clone())));
                    if is_due && self.cluster.rpc.call(*voter, CallKind::Certificate, body, CALL_TIMEOUT).await.is_ok()
                    {
                        supplied.insert((*voter, version));
                    }
                }
            }

            // A new voter is supplied at once, since this node may be about to leave.
            if matches!(timeout(POLL, epochs.changed()).await, Ok(Err(_))) {
                return;
            }
        }
    }

    /// Exchanges issuer keys with each voter, or as a voter with each member: once, and again after learning a key.
    async fn keep_keys_known(&self) {
        let mut exchanged = BTreeMap::<NodeId, usize>::new();
        loop {
            let state = self.cluster.log.state();
            let count = self.tls.issuer_keys.all().len();
            let informs_all = count > 0 && state.voters().contains(&self.cluster.node());
            let mut due: Vec<NodeId> = state.ring().members().map(|node| node.id).collect();
            due.retain(|node| informs_all || state.voters().contains(node));
            due.retain(|node| exchanged.get(node) != Some(&count) && self.is_alive(*node));
            let answered = self.exchange_keys(due).await;
            exchanged.extend(answered.into_iter().map(|node| (node, count)));
            clock::sleep_about(POLL).await;
        }
    }

    /// Exchanges issuer keys with `nodes`, and returns those that have answered.
    async fn exchange_keys(&self, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
        nodes.retain(|node| *node != self.cluster.node() && self.check_callers_are_verified().is_ok());
        let exchange = |node: NodeId| async move {
            let body = CertificateCall { issuer_keys: Some(self.known_keys()), ..CertificateCall::default() };
            let answer = self
                .cluster
                .rpc
                .call(node, CallKind::Certificate, body.encode_to_vec().into(), EXCHANGE_TIMEOUT)
                .await
                .ok()?;
            self.add_keys(IssuerKeys::decode(answer).ok()?).await;
            Some(node)
        };
        join_all(nodes.into_iter().map(exchange)).await.into_iter().flatten().collect()
    }

    fn known_keys(&self) -> IssuerKeys {
        IssuerKeys { hashes: self.tls.issuer_keys.all().iter().map(|hash| Bytes::copy_from_slice(hash)).collect() }
    }

    async fn add_keys(&self, IssuerKeys { hashes }: IssuerKeys) {
        let known = self.tls.issuer_keys.clone();
        let add = move || known.add(hashes.iter().filter_map(|hash| KeyHash::try_from(&hash[..]).ok()));
        // It fails only if the node is stopping.
        let _ = spawn_blocking(add).await;
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.cluster.shared.peers.alive().contains(&node)
    }

    /// Renews this node's certificate after half of its lifetime. One outside the data directory is left to the
    /// operator.
    async fn keep_renewed(&self) {
        let file = &self.tls.config().cert_file;
        if !self.cluster.log.state().joins().has_joined(self.cluster.node()) || !file.starts_with(&self.directory) {
            return;
        }

        let mut pause = POLL;
        loop {
            sleep(pause).await;
            let Validity { from_s, until_s } = self.tls.validity();
            if now_s() < from_s.midpoint(until_s) {
                pause = POLL;
                continue;
            }

            pause = backoff(pause, 1, RENEW_PAUSE_MAX);
            match self.renew().await {
                Ok(()) => tracing::info!("renewed this node's TLS certificate"),
                Err(reason) => tracing::warn!(reason, "cannot renew this node's TLS certificate; retrying"),
            }
        }
    }

    async fn renew(&self) -> Result<(), String> {
        let config = self.tls.config();
        let in_key_file = |reason: String| format!("{}: {reason}", config.key_file.display());
        let pem = tokio::fs::read_to_string(&config.key_file).await.map_err(|error| in_key_file(error.to_string()))?;
        let key = NodeKey::from_pem(&pem).map_err(|error| in_key_file(error.to_string()))?;
        let request = IssueCertificate { node: self.cluster.node().0, public_key: key.public_key().into() };
        let certificate = self.issue(Some(request)).await.map_err(|status| status.message().to_owned())?;
        write(config.cert_file.clone(), certificate).await
    }
}

/// Whether the called node has no issuer's file. The released reply has no code, only the text.
fn lacks_issuer(error: &CallError) -> bool {
    matches!(error, CallError::Refused(reason) if reason == NO_KEY)
}

fn call(action: Option<Action>) -> Bytes {
    CertificateCall { action, ..CertificateCall::default() }.encode_to_vec().into()
}

async fn write(file: PathBuf, text: String) -> Result<(), String> {
    let written = spawn_blocking(move || write_private(&file, &text)).await.map_err(|error| error.to_string())?;
    written.map_err(|error| format!("cannot write {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusal_of_a_released_node_without_an_issuer_is_recognized() {
        assert!(lacks_issuer(&Status::failed_precondition("it has no issuing key").into()));
        assert!(!lacks_issuer(&Status::failed_precondition("cannot use issuer.pem").into()));
    }
}
