//! Authentication, authorization and the audit log. Every front end uses them, and nothing here knows its protocol.
//!
//! ```text
//!   certificate or password ─► Auth::authenticate ─► Call ─► Call::require(right, object) ─► Ok or Denial
//!                                  └─► passwords       └─► audit
//! ```
//!
//! **Invariants:**
//!
//! - A [`Call`] holds no rights. Each check reads the newest roles that this node has, so no cache delays a revocation.
//! - Until the node has its metadata, only superusers are accepted.
//! - Request threads neither hash passwords nor write files.

mod audit;
mod call;
mod credentials;
pub(crate) mod imported;
mod passwords;
pub(crate) mod sight;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use trefoil_meta::metadata::{ClusterState, Object, Right};

use crate::event_queue::EventQueue;
use crate::metadata_log::MetadataLog;
use crate::metrics::auth::{self as metrics, DenialKind};
use crate::net::remote::{Remote, Subject};
use audit::{Audit, Event, Log};
use call::Identity;
use passwords::Passwords;

pub(crate) use call::{Call, remedy};
pub(crate) use credentials::{Login, Secret};

const JOIN_OPERATION: &str = "trefoil.v1.Join/Join";

/// The settings of [`Auth`].
#[derive(Debug, Clone, Default)]
pub(crate) struct AuthSettings {
    /// Whether callers must identify themselves. Otherwise everybody has all rights.
    pub(crate) is_required: bool,
    /// The common names of the certificates that have all rights.
    pub(crate) superusers: Vec<String>,
    /// Whether the CQL port asks for a password even if a certificate identifies the client.
    pub(crate) cql_requires_password: bool,
    /// Whether creators get rights on their keyspaces and tables, and the write right allows TRUNCATE.
    pub(crate) cassandra_rights: bool,
    /// The directory of the audit log and its size limit in bytes, if the node keeps one.
    pub(crate) audit: Option<(PathBuf, u64)>,
}

/// Why a call is refused. The messages are for the caller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denial {
    /// The caller has no identity, or no longer has one.
    #[error("{0}")]
    Unauthenticated(String),
    /// The password is wrong or the role does not exist. The caller must not learn which.
    #[error("wrong user name or password")]
    WrongLogin,
    /// The caller's role lacks a right.
    #[error("{0}")]
    Forbidden(String),
    /// A rate or queue limit was reached, so the password was not checked.
    #[error("too many logins or password changes from this address or on this node; retry in a second")]
    Throttled,
    /// The node does not have the roles yet.
    #[error("the node is starting and cannot check credentials yet")]
    Starting,
}

/// A node's authenticator.
pub struct Auth {
    settings: AuthSettings,
    log: OnceLock<Arc<dyn MetadataLog>>,
    passwords: Passwords,
    audit: Option<Audit>,
    /// The administrative calls that succeeded.
    pub(crate) events: Arc<EventQueue>,
}

impl Denial {
    fn kind(&self) -> DenialKind {
        match self {
            Denial::Unauthenticated(_) | Denial::WrongLogin => DenialKind::Unauthenticated,
            Denial::Forbidden(_) => DenialKind::Forbidden,
            Denial::Throttled => DenialKind::Throttled,
            Denial::Starting => DenialKind::Starting,
        }
    }
}

impl Auth {
    /// An authenticator that knows no roles yet.
    pub(crate) fn new(settings: AuthSettings) -> Auth {
        let audit = settings.audit.clone().map(|(directory, bytes_max)| Audit::new(directory, bytes_max));
        Auth { settings, log: OnceLock::new(), passwords: Passwords::new(), audit, events: Arc::default() }
    }

    /// Opens the audit log, and follows the roles in `log` from now on.
    pub(crate) fn start(&self, log: Arc<dyn MetadataLog>) -> io::Result<()> {
        self.open_audit_log()?;

        let state = log.state();
        let has_admin = state.roles().iter().any(|(name, _)| can_administer(&state, name));
        if self.is_required() && self.settings.superusers.is_empty() && !has_admin {
            tracing::warn!(
                "nobody can administer this node: no role has the admin right, and auth.superusers is empty"
            );
        }

        // A node starts once.
        let _ = self.log.set(log);
        Ok(())
    }

    /// Opens the audit log, unless it is open. An early call finds an unusable directory before any wait for peers.
    pub(crate) fn open_audit_log(&self) -> io::Result<()> {
        self.audit.iter().try_for_each(Audit::start)
    }

    /// Writes the queued audit records. Blocks.
    pub(crate) fn flush(&self) {
        if let Some(audit) = &self.audit {
            audit.flush();
        }
    }

    /// Whether callers must identify themselves.
    pub(crate) fn is_required(&self) -> bool {
        self.settings.is_required
    }

    /// Whether a certificate with this name has all rights.
    pub(crate) fn is_superuser(&self, name: &str) -> bool {
        self.settings.superusers.iter().any(|superuser| superuser == name)
    }

    /// Whether a caller of this name can have the admin right.
    pub(crate) fn is_administrator(&self, name: &str) -> bool {
        self.is_superuser(name) || self.state().is_ok_and(|state| can_administer(&state, name))
    }

    /// Whether a CQL connection is asked for a password. Drivers send none unless they are asked. The holder of an
    /// outdated certificate is not asked, so that it learns why it is refused.
    pub(crate) fn needs_login(&self, remote: &Remote) -> bool {
        let is_identified = matches!(&remote.certificate, Some(Subject::Client(name))
            if self.accept_certificate(name, remote).is_ok() || self.is_outdated(name, remote));
        self.is_required() && (self.settings.cql_requires_password || !is_identified || remote.has_join_issuer())
    }

    /// Identifies the caller of `operation`. A login takes precedence over the certificate of the connection.
    pub(crate) async fn authenticate(
        self: &Arc<Self>,
        operation: &'static str,
        remote: &Remote,
        login: Option<Login>,
    ) -> Result<Call, Denial> {
        let (method, claimed, identified) = match (login, &remote.certificate) {
            _ if !self.is_required() => ("none", None, Ok(Identity::Unchecked)),
            (Some(Login::Malformed), _) => ("password", None, Err(unauthenticated(credentials::EXPECTED))),
            (Some(Login::Password { role, password }), _) => {
                let identified = self.log_in(remote, &role, password).await;
                // A name that is no role may be a password in the wrong field, so it is not recorded.
                let is_known =
                    identified.is_err() && self.state().is_ok_and(|state| state.roles().get(&role).is_some());
                ("password", is_known.then(|| role.into()), identified)
            }
            (None, None | Some(Subject::Client(_))) if remote.has_join_issuer() => {
                let text = "the certificate comes from the CA in issuer.pem, whose key is on the nodes, so it \
                            identifies no client; use a certificate from another CA, or a password";
                ("certificate", None, Err(unauthenticated(text)))
            }
            (None, Some(Subject::Client(name))) => {
                ("certificate", Some(name.clone()), self.accept_certificate(name, remote))
            }
            (None, Some(Subject::Node(_))) => {
                let text = "a node's certificate does not identify a client; use a client certificate or a password";
                ("certificate", None, Err(unauthenticated(text)))
            }
            (None, None) => {
                let text = "this cluster requires a client certificate, or a user name and a password";
                ("none", None, Err(unauthenticated(text)))
            }
        };

        let source = remote.address;
        let identity = identified.inspect_err(|denial| {
            self.record_denial(Event { role: claimed, method, source, operation, object: None }, denial);
        })?;

        if let Some(probation) = remote.probation.upgrade() {
            probation.pass();
        }
        Ok(Call::new(self.clone(), operation, source, identity, remote.meter.clone()))
    }

    /// Records that a join token has admitted a node, or why it was refused.
    pub(crate) fn record_join(&self, remote: &Remote, outcome: Result<u32, &str>) {
        let object = outcome.ok().map(|node| format!("node {node}"));
        let event = Event { role: None, method: "token", source: remote.address, operation: JOIN_OPERATION, object };
        match (outcome, &self.audit) {
            (Err(reason), _) => self.record_denial(event, &unauthenticated(reason)),
            (Ok(_), Some(audit)) => audit.record(Log::Admin, event, "OK", None),
            (Ok(_), None) => {}
        }
    }

    async fn log_in(&self, remote: &Remote, role: &str, password: Secret) -> Result<Identity, Denial> {
        let stored = self.state()?.roles().get(role).and_then(|role| role.password().cloned());
        let is_right = self.passwords.verify(remote.address, role, password, stored.as_ref()).await?;
        match stored {
            Some(stored) if is_right => self.accept(Identity::Password { role: role.into(), hash: stored }),
            _ => Err(Denial::WrongLogin),
        }
    }

    fn accept_certificate(&self, name: &Arc<str>, remote: &Remote) -> Result<Identity, Denial> {
        if self.is_superuser(name) {
            return Ok(Identity::Superuser(name.clone()));
        }
        if self.state()?.roles().get(name).is_none() {
            let text = format!("the certificate names {name:?}, which is not a role; see `trefoil role list`");
            return Err(Denial::Unauthenticated(text));
        }

        self.accept(Identity::Certificate { role: name.clone(), issued_s: issued_s(remote) })
    }

    fn is_outdated(&self, name: &str, remote: &Remote) -> bool {
        self.state().is_ok_and(|state| state.roles().get(name).is_some_and(|role| role.is_outdated(issued_s(remote))))
    }

    /// Refuses an identity that its role does not allow.
    fn accept(&self, identity: Identity) -> Result<Identity, Denial> {
        let state = self.state()?;
        identity.rights(&state)?;
        Ok(identity)
    }

    /// The state of the metadata log, which unlike the state of the lanes does not wait for the store.
    fn state(&self) -> Result<Arc<ClusterState>, Denial> {
        self.log.get().map(|log| log.state()).ok_or(Denial::Starting)
    }

    fn record_denial(&self, event: Event, denial: &Denial) {
        metrics::denial(denial.kind());
        if let Some(audit) = &self.audit {
            audit.record(Log::Denied, event, denial.kind().name(), Some(denial.to_string()));
        }
    }
}

/// When the certificate of a connection was issued.
fn issued_s(remote: &Remote) -> i64 {
    remote.lease.as_ref().map_or(i64::MIN, |lease| lease.certificate.issued_s)
}

fn can_administer(state: &ClusterState, role: &str) -> bool {
    state
        .roles()
        .rights(role)
        .is_some_and(|it| it.role().login() != Some(false) && it.may(Right::Admin, Object::Cluster))
}

fn unauthenticated(text: &str) -> Denial {
    Denial::Unauthenticated(text.to_owned())
}
