//! Lists, revokes and reinstates certificates. Each node enforces the result in `net::tls::leases`.

mod request;

use std::collections::btree_map::Entry as Slot;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::iter;
use prost::Message;
use tokio::time::sleep;
use tonic::{Code, Status};
use trefoil_certs::now_s;
use trefoil_meta::metadata::{CertificateChange, ClusterState, Entry, Revocation, RevocationTarget};
use trefoil_model::NodeId;
use trefoil_model::cold::ColdSort;
use trefoil_proto::v1::{self, SeenCertificate};

use crate::admin::commit::{commit_everywhere, latest_state};
use crate::admin::fan_out::REPORT_TIMEOUT;
use crate::admin::names::members;
use crate::auth::Call;
use crate::cluster::Cluster;
use crate::features::status::admin::availability;
use crate::net::tls::Tls;
use crate::net::tls::leases::facts;

use request::Named;

/// The most nodes that are asked at a time. It bounds the memory of their answers.
const ASKED_MAX: usize = 32;

/// The certificates that the nodes have seen, and the nodes that did not answer.
struct Survey {
    seen: Vec<SeenCertificate>,
    unreachable: BTreeSet<NodeId>,
}

/// Lists, revokes and reinstates certificates.
pub(crate) struct CertificateAdmin {
    cluster: Arc<Cluster>,
}

impl CertificateAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>) -> CertificateAdmin {
        CertificateAdmin { cluster }
    }

    pub(crate) async fn list(&self) -> v1::ListCertificatesResponse {
        let Survey { mut seen, unreachable } = self.survey().await;
        let state = self.cluster.log.state();
        let outdated = state.outdated_certificates();
        for it in &mut seen {
            it.revoked = state.revocations().covers(facts(it)) || outdated.get(it.role.as_str()) >= Some(&it.issued_s);
        }
        seen.cold_sort_by_key(|it| (it.node, it.role.clone(), it.issued_s));

        let all = state.revocations().all().iter().map(|(target, revocation)| describe(target, revocation));
        let mut revoked: Vec<_> = all.chain(outdated.iter().map(|(role, at_s)| describe_drop(role, *at_s))).collect();
        revoked.cold_sort_by_key(|it| it.revoked_s);
        v1::ListCertificatesResponse { revoked, seen, unreachable: unreachable.iter().map(|node| node.0).collect() }
    }

    /// Revokes a certificate. `own` is the certificate of the call's connection.
    pub(crate) async fn revoke(
        &self,
        call: &Call,
        own: Option<&SeenCertificate>,
        v1::RevokeCertificateRequest { name, force }: v1::RevokeCertificateRequest,
    ) -> Result<v1::CertificateChanged, Status> {
        let named = Named::read(name)?;
        let state = self.cluster.log.state();
        call.about(&named);
        let tls = self.tls().ok_or_else(|| refused("this node has no [tls] settings, so it sees no certificates"))?;

        let survey = self.survey().await;
        let is_role = |name: &str| state.roles().get(name).is_some() || call.auth().is_superuser(name);
        let (target, revocation) =
            named.resolve(&survey.seen, is_role, force, (now_s(), tls.authorities_expire_s()))?;
        let revocation = Revocation { by: call.role().map(|role| role.to_string()).unwrap_or_default(), ..revocation };

        if own.is_some_and(|own| target.covers(revocation.at_s, facts(own))) {
            return Err(refused(
                "this call uses that certificate, and revoking it could leave the cluster without an administrator; \
                 issue another with `trefoil certs client`, and with that revoke this one by its file or serial number",
            ));
        }
        check_members(&state, &survey, (&target, &revocation), force)?;

        let described = describe(&target, &revocation);
        let at_s = revocation.at_s;
        let is_by_time = matches!(target, RevocationTarget::Client { .. });
        let nodes_behind = self.commit(CertificateChange::Revoke { target, revocation }).await?;
        if is_by_time {
            wait_for_next_second(at_s).await;
        }
        Ok(v1::CertificateChanged { revocation: Some(described), nodes_behind })
    }

    pub(crate) async fn reinstate(
        &self,
        call: &Call,
        request: v1::ReinstateCertificateRequest,
    ) -> Result<v1::CertificateChanged, Status> {
        let named = Named::read(request.name)?;
        call.about(&named);

        let state = latest_state(&self.cluster).await.map_err(v1::Error::into_status)?;
        let all = state.revocations().all().iter();
        let matching = all.filter(|(target, revocation)| named.matches(target, revocation));
        let mut found: Vec<_> =
            matching.map(|(target, revocation)| (target.clone(), describe(target, revocation))).collect();
        if let Named::Role(name) = &named
            && let Some(at_s) = state.outdated_certificates().get(name.as_str()).filter(|_| found.is_empty())
        {
            found.push((RevocationTarget::Client { name: name.clone() }, describe_drop(name, *at_s)));
        }

        // A script may do this after each creation of a role, whether or not it has dropped one before.
        let is_role = matches!(&named, Named::Role(name) if state.roles().get(name).is_some());
        let mut changed = is_role.then(v1::CertificateChanged::default);
        for (target, revocation) in found {
            let nodes_behind = self.commit(CertificateChange::Reinstate { target }).await?;
            changed = Some(v1::CertificateChanged { revocation: Some(revocation), nodes_behind });
        }
        changed.ok_or_else(|| not_found(format!("no revocation names {named}; see `trefoil certs list`")))
    }

    /// Returns the nodes that have not confirmed the change.
    async fn commit(&self, change: CertificateChange) -> Result<Vec<u32>, Status> {
        let committed = commit_everywhere(&self.cluster, Entry::Certificates(change)).await;
        committed.map(|(_, nodes_behind)| nodes_behind).map_err(v1::Error::into_status)
    }

    async fn survey(&self) -> Survey {
        let state = self.cluster.log.state();
        let own = self.cluster.node();
        let others: Vec<NodeId> = members(&state).map(|node| node.id).filter(|node| *node != own).collect();
        let mut asked = iter(others).map(|node| self.ask(node)).buffer_unordered(ASKED_MAX);

        let mut seen = BTreeMap::new();
        let mut unreachable = BTreeSet::new();
        merge(&mut seen, seen_certificates(&self.cluster));
        while let Some((node, answer)) = asked.next().await {
            match answer {
                Some(answer) => merge(&mut seen, answer),
                None => unreachable.extend([node]),
            }
        }
        Survey { seen: seen.into_values().collect(), unreachable }
    }

    async fn ask(&self, node: NodeId) -> (NodeId, Option<v1::SeenCertificates>) {
        if !self.cluster.shared.peers.alive().contains(&node) {
            return (node, None);
        }
        let body = v1::CertificateCall { list_seen: true, ..v1::CertificateCall::default() }.encode_to_vec();
        let answer = self.cluster.rpc.call(node, v1::CallKind::Certificate, body.into(), REPORT_TIMEOUT).await;
        (node, answer.ok().and_then(|answer| v1::SeenCertificates::decode(answer).ok()))
    }

    fn tls(&self) -> Option<&Arc<Tls>> {
        self.cluster.shared.peers.transport().tls()
    }
}

/// This node's own certificate, and those that it has seen.
pub(super) fn seen_certificates(cluster: &Cluster) -> v1::SeenCertificates {
    let tls = cluster.shared.peers.transport().tls();
    v1::SeenCertificates { certificates: tls.map(|tls| tls.seen()).unwrap_or_default() }
}

/// Refuses a revocation that would cut off members, unless `force` is set. Always refuses one that would leave the
/// metadata log without a quorum, because it could not be taken back.
fn check_members(
    state: &ClusterState,
    survey: &Survey,
    (target, revocation): (&RevocationTarget, &Revocation),
    force: bool,
) -> Result<(), Status> {
    let used = survey.seen.iter().filter(|it| it.in_use && target.covers(revocation.at_s, facts(it)));
    let silent = revocation.node.filter(|node| survey.unreachable.contains(node));
    let cut: BTreeSet<NodeId> = used.map(|it| NodeId(it.node)).chain(silent).collect();
    if cut.is_empty() {
        return Ok(());
    }

    // A node whose certificate was revoked a moment ago may still seem alive.
    let valid = survey.seen.iter().filter(|it| it.in_use && !state.revocations().covers(facts(it)));
    let alive: BTreeSet<NodeId> = valid.map(|it| NodeId(it.node)).collect();
    let nodes = availability::names(&cut);
    let advice = "first install a new key from `trefoil certs node ID` there";
    if availability::missing_voters(state, &(&alive - &cut)).is_some() {
        return Err(refused(format!("without {nodes}, the metadata log would have no quorum; {advice}")));
    }
    if !force {
        return Err(refused(format!("{nodes} may be using that key and would be cut off; {advice}, or pass --force")));
    }
    Ok(())
}

/// Certificates are dated in seconds. Waiting for the next one ensures that a certificate which is issued after a call
/// is newer than the time `at_s` that the call has recorded.
pub(super) async fn wait_for_next_second(at_s: i64) {
    if now_s() <= at_s {
        sleep(Duration::from_secs(1)).await;
    }
}

fn merge(seen: &mut BTreeMap<String, SeenCertificate>, answer: v1::SeenCertificates) {
    for new in answer.certificates {
        match seen.entry(new.fingerprint.clone()) {
            Slot::Vacant(slot) => {
                slot.insert(new);
            }
            Slot::Occupied(slot) => {
                let known = slot.into_mut();
                known.connections = known.connections.saturating_add(new.connections);
                known.in_use |= new.in_use;
                if new.last_seen_s > known.last_seen_s {
                    (known.last_seen_s, known.last_address) = (new.last_seen_s, new.last_address);
                }
            }
        }
    }
}

fn describe(target: &RevocationTarget, revocation: &Revocation) -> v1::RevokedCertificate {
    let kind = match target {
        RevocationTarget::Key { .. } => "key",
        RevocationTarget::Serial { .. } => "serial",
        RevocationTarget::Client { .. } => "role",
    };
    let Revocation { at_s, until_s, by, serial, fingerprint, client, node } = revocation.clone();
    v1::RevokedCertificate {
        kind: kind.to_owned(),
        serial,
        fingerprint,
        role: client,
        node: node.map_or(0, |node| node.0),
        revoked_s: at_s,
        revoked_by: by,
        kept_until_s: until_s,
    }
}

fn describe_drop(role: &str, revoked_s: i64) -> v1::RevokedCertificate {
    let kind = "dropped role".to_owned();
    let role = role.to_owned();
    v1::RevokedCertificate { kind, role, revoked_s, ..v1::RevokedCertificate::default() }
}

fn refused(text: impl Into<String>) -> Status {
    v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied).into_status()
}

fn not_found(text: String) -> Status {
    v1::Error::not_found(v1::InvalidDetail::new(text)).into_status()
}
