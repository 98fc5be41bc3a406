//! One call of an identified caller: the checks of its rights, and its audit record.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use trefoil_cluster::overload;
use trefoil_meta::events::{self, Topic};
use trefoil_meta::metadata::{ClusterState, Object, PasswordHash, Permission, Right, Rights, RoleLife};
use trefoil_model::{Stamp, TableId};

use super::audit::{Event, Log};
use super::{Auth, Denial, Secret, sight};
use crate::clock;
use crate::memory::Meter;

/// Most characters of a name that a denial repeats.
const SHOWN_CHARS_MAX: usize = 200;

/// The identity of a caller, and how it was established.
#[derive(Clone)]
pub(super) enum Identity {
    /// Any caller, with all rights, because authentication is off.
    Unchecked,
    /// A certificate named in `auth.superusers`.
    Superuser(Arc<str>),
    /// A certificate that names a role, with the time of its issue.
    Certificate { role: Arc<str>, issued_s: i64 },
    /// A role, for as long as its password has this hash.
    Password { role: Arc<str>, hash: PasswordHash },
}

impl Identity {
    /// The rights of the identity's role in `state`, or `None` if it has all rights without a role. Fails if the
    /// identity is not valid in `state`.
    pub(super) fn rights<'a>(&self, state: &'a ClusterState) -> Result<Option<Rights<'a>>, Denial> {
        let (Identity::Certificate { role: name, .. } | Identity::Password { role: name, .. }) = self else {
            return Ok(None);
        };
        let Some(rights) = state.roles().rights(name) else {
            return Err(Denial::Unauthenticated(format!("role {name} has been dropped")));
        };

        let role = rights.role();
        Err(Denial::Unauthenticated(match self {
            Identity::Password { hash, .. } if role.password() != Some(hash) => {
                format!("the password of role {name} has changed; log in again")
            }
            Identity::Certificate { issued_s, .. } if role.is_outdated(*issued_s) => {
                format!("the certificate was issued before an earlier role {name} was dropped; {}", remedy(name))
            }
            _ if role.login() == Some(false) => {
                format!("role {name} is not permitted to log in; `trefoil role login {name} on` allows it")
            }
            _ => return Ok(Some(rights)),
        }))
    }
}

/// Advice for the holder of a certificate that became outdated when an earlier role of this name was dropped.
pub(crate) fn remedy(role: &str) -> String {
    format!(
        "if no key of that role has leaked, run `trefoil certs reinstate --role {role}` as an administrator; otherwise \
         move its files away and run `trefoil certs client {role}`"
    )
}

/// A call, or a stream of operations, whose caller has been identified.
pub(crate) struct Call {
    /// Counts the memory of its connection.
    pub(crate) meter: Arc<Meter>,
    auth: Arc<Auth>,
    operation: &'static str,
    source: Option<SocketAddr>,
    identity: Identity,
    object: OnceLock<String>,
    /// Whether the audit log has a denial of this call.
    is_denied: AtomicBool,
    /// Whether the call was allowed to change something.
    is_privileged: AtomicBool,
}

/// An audit record. It is written when it is dropped, so that a caller cannot avoid it by hanging up.
pub(crate) struct Record<'a> {
    call: &'a Call,
    step: Option<String>,
    result: &'static str,
    /// The time of its event, which must precede all effects of the call.
    began: Stamp,
}

impl Record<'_> {
    /// Writes the record with this result.
    pub(crate) fn finish(mut self, result: &'static str) {
        self.result = result;
    }
}

impl Drop for Record<'_> {
    fn drop(&mut self) {
        let Record { call, step, result, began } = self;
        if *result == "OK" {
            call.record_event(step.as_deref(), *began);
        }

        if let Some(audit) = call.auth.audit.as_ref().filter(|_| !call.is_denied.load(Ordering::Relaxed)) {
            let event = call.event(None);
            let log = if call.is_privileged.load(Ordering::Relaxed) { Log::Admin } else { Log::Queries };
            audit.record(log, Event { object: step.take().or(event.object), ..event }, result, None);
        }
    }
}

impl Call {
    pub(super) fn new(
        auth: Arc<Auth>,
        operation: &'static str,
        source: Option<SocketAddr>,
        identity: Identity,
        meter: Arc<Meter>,
    ) -> Call {
        let is_denied = AtomicBool::new(false);
        let is_privileged = AtomicBool::new(false);
        Call { meter, auth, operation, source, identity, object: OnceLock::new(), is_denied, is_privileged }
    }

    /// Another call by the same caller, such as one statement of a connection, with an audit record of its own.
    pub(crate) fn begin(&self, operation: &'static str) -> Call {
        Call::new(self.auth.clone(), operation, self.source, self.identity.clone(), self.meter.clone())
    }

    /// The name of the caller's role or certificate; `None` if authentication is off.
    pub(crate) fn role(&self) -> Option<&Arc<str>> {
        match &self.identity {
            Identity::Unchecked => None,
            Identity::Superuser(name)
            | Identity::Certificate { role: name, .. }
            | Identity::Password { role: name, .. } => Some(name),
        }
    }

    /// Distinguishes the caller's role from other roles that had the same name; `None` if the caller is unrestricted or
    /// its identity is no longer valid.
    pub(crate) fn role_life(&self) -> Option<RoleLife> {
        let state = self.auth.state().ok()?;
        let rights = self.identity.rights(&state).ok()?;
        rights.map(|rights| rights.role().life())
    }

    /// The caller as the traffic limits see it.
    pub(crate) fn sender(&self) -> overload::Caller {
        overload::Caller { role: self.role().cloned(), address: self.source.map(|source| source.ip().to_canonical()) }
    }

    /// Whether the caller has all rights, whatever happens to the roles.
    pub(crate) fn is_unrestricted(&self) -> bool {
        matches!(self.identity, Identity::Unchecked | Identity::Superuser(_))
    }

    /// The role that gets rights on the keyspaces and tables that the caller creates. An administrator needs none.
    pub(crate) fn creator(&self) -> Option<&Arc<str>> {
        self.role().filter(|_| self.auth.settings.cassandra_rights && !self.may(Right::Admin, Object::Cluster))
    }

    /// Whether `auth.cassandra_rights` is on.
    pub(crate) fn follows_cassandra(&self) -> bool {
        self.auth.settings.cassandra_rights
    }

    /// Whether the caller has logged in with the password of the role `name`.
    pub(crate) fn knows_password_of(&self, name: &str) -> bool {
        matches!(&self.identity, Identity::Password { role, .. } if **role == *name)
    }

    /// Whether the caller has `right` on `object`. Nothing is recorded.
    pub(crate) fn may(&self, right: Right, object: Object<'_>) -> bool {
        self.test(|role, _| role.may(right, object)).unwrap_or(false)
    }

    /// As [`Call::may`], for a part of the schema right.
    pub(crate) fn has(&self, part: Permission, object: Object<'_>) -> bool {
        self.test(|role, _| role.has(part, object)).unwrap_or(false)
    }

    /// Whether the caller has all rights of the role `name` by being that role or a member, or is unrestricted.
    pub(crate) fn inherits(&self, name: &str) -> bool {
        self.test(|role, _| role.inherits(name)).unwrap_or(false)
    }

    /// Whether the caller may see the role `name` and its grants.
    pub(crate) fn sees_role(&self, name: &str) -> bool {
        self.inherits(name) || self.may(Right::Admin, Object::Cluster)
    }

    /// Whether the caller may see the definition of `object`.
    pub(crate) fn sees(&self, object: Object<'_>) -> bool {
        self.test(|role, _| sight::sees(role, object)).unwrap_or(false)
    }

    /// Whether the caller may see the definitions of everything in a keyspace.
    pub(crate) fn sees_all_of(&self, keyspace: &str) -> bool {
        self.test(|role, _| sight::sees_all_of(role, Object::Keyspace(keyspace))).unwrap_or(false)
    }

    /// The names in `auth.superusers` for an administrator; otherwise none.
    pub(crate) fn visible_superusers(&self) -> &[String] {
        if self.may(Right::Admin, Object::Cluster) { &self.auth.settings.superusers } else { &[] }
    }

    /// The authenticator that has identified the caller.
    pub(crate) fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Denies the call unless the identity is still valid.
    pub(crate) fn require_identity(&self) -> Result<(), Denial> {
        self.test(|_, _| true).map(drop).map_err(|denial| self.deny(denial, None))
    }

    /// Denies the call unless the caller has `right` on `object`. The denial does not reveal whether the object exists.
    pub(crate) fn require(&self, right: Right, object: Object<'_>) -> Result<(), Denial> {
        self.require_to_view(right, object)?;
        if !matches!(right, Right::Monitor | Right::Read | Right::Write) {
            self.is_privileged.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// As [`Call::require`], for a call that changes nothing and so is no event, whatever right it needs.
    pub(crate) fn require_to_view(&self, right: Right, object: Object<'_>) -> Result<(), Denial> {
        self.conclude(self.test(|role, _| role.may(right, object)), right.name(), &object)
    }

    /// As [`Call::require`], for a part of the schema right.
    pub(crate) fn require_part(&self, part: Permission, object: Object<'_>) -> Result<(), Denial> {
        let lacking = format!("schema right and the {}", part.name());
        self.conclude(self.test(|role, _| role.has(part, object)), &lacking, &object)?;
        self.is_privileged.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Denies the call unless the caller may truncate `table`.
    pub(crate) fn require_truncate(&self, table: Object<'_>) -> Result<(), Denial> {
        if !self.auth.settings.cassandra_rights || self.has(Permission::Drop, table) {
            return self.require_part(Permission::Drop, table);
        }
        self.require(Right::Write, table)?;
        self.is_privileged.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Denies the call unless the caller may change the schema of, or truncate, any object at all.
    pub(crate) fn require_any_ddl(&self) -> Result<(), Denial> {
        let suffices = |right: Right| {
            right.includes(Right::Schema) || (right == Right::Write && self.auth.settings.cassandra_rights)
        };
        let allowed = self.test(|rights, _| {
            rights.roles().flat_map(|(_, role)| role.permits()).any(|it| suffices(it.permission.right()))
        });
        self.conclude(allowed, Right::Schema.name(), &"any keyspace or table")
    }

    /// As [`Call::require`], for a table that is named by its ID.
    pub(crate) fn require_by_id(&self, right: Right, id: TableId) -> Result<(), Denial> {
        let allowed = self.test(|role, state| {
            let table =
                state.schema().table(id).and_then(|table| Some((state.schema().keyspace(table.keyspace)?, table)));
            role.may(
                right,
                table.map_or(Object::Cluster, |(keyspace, table)| Object::Table(&keyspace.name, &table.name)),
            )
        });
        self.conclude(allowed, right.name(), &format_args!("the table with ID {id}"))
    }

    /// Denies the call unless [`Call::sees`] holds.
    pub(crate) fn require_sight(&self, object: Object<'_>) -> Result<(), Denial> {
        self.conclude(self.test(|_, _| self.sees(object)), "read, write or schema", &object)
    }

    /// Denies the call unless the caller may see a user-defined type. The denial does not reveal whether it exists.
    pub(crate) fn require_sight_of_type(&self, keyspace: &str, name: &str) -> Result<(), Denial> {
        let allowed = self.test(|role, state| sight::sees_type(role, state, keyspace, name));
        let name = name.escape_debug().take(SHOWN_CHARS_MAX).collect::<String>();
        let keyspace = Object::Keyspace(keyspace);
        self.conclude(allowed, "read, write or schema", &format_args!("{keyspace} or a table with the type {name}"))
    }

    /// Hashes a password, or returns `present` if that is its hash. Only administrators are exempt from the rate limit.
    pub(crate) async fn hash_password(
        &self,
        password: Secret,
        present: Option<PasswordHash>,
    ) -> Result<PasswordHash, Denial> {
        let is_attempt = !self.may(Right::Admin, Object::Cluster);
        let hashed = self.auth.passwords.hash(self.source, password, present, is_attempt).await;
        let hash = hashed.map_err(|denial| self.deny(denial, None))?;

        self.is_privileged.store(true, Ordering::Relaxed);
        // The caller's own password may have been reset while the hash was queued.
        self.require_identity().map(|()| hash)
    }

    /// Waits until a change of the roles makes `check` fail, and returns its denial.
    pub(crate) async fn revoked(&self, check: impl Fn(&Call) -> Result<(), Denial>) -> Denial {
        let Some(mut epochs) = self.auth.log.get().map(|log| log.watch()) else { return Denial::Starting };
        loop {
            if let Err(denial) = check(self) {
                return denial;
            }
            if epochs.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Names the object of the call for its audit record and the event log. It must contain no values and no secrets.
    pub(crate) fn about(&self, object: impl Display) {
        self.object.get_or_init(|| object.to_string());
    }

    /// Begins the audit record of this call or, with `step`, of one of several changes that it makes.
    pub(crate) fn record(&self, step: Option<String>) -> Record<'_> {
        Record { call: self, step, result: "CANCELLED", began: Stamp(clock::wall_us()) }
    }

    /// Adds a privileged call to the event log. Calls about roles are left to the audit log, which fewer may read.
    fn record_event(&self, step: Option<&str>, began: Stamp) {
        let operation = self.operation.trim_start_matches("trefoil.v1.");
        if !self.is_privileged.load(Ordering::Relaxed)
            || operation.starts_with("Roles/")
            || operation.starts_with("RoleAccess/")
        {
            return;
        }

        let object = step.or(self.object.get().map(String::as_str));
        let text = object.map_or_else(|| operation.to_owned(), |object| format!("{operation}: {object}"));
        let who = self.role().map_or_else(|| "a client".to_owned(), |role| format!("role {role}"));
        let from = self.source.map(|source| format!(" at {}", source.ip())).unwrap_or_default();
        self.auth.events.push(events::Event::new(began, Topic::Command, &text, &format!("{who}{from}")));
    }

    /// Applies `test` to the caller's rights as they are now. Fails if the identity has ceased to be valid.
    fn test(&self, test: impl FnOnce(Rights<'_>, &ClusterState) -> bool) -> Result<bool, Denial> {
        if self.is_unrestricted() {
            return Ok(true);
        }
        let state = self.auth.state()?;
        let rights = self.identity.rights(&state)?;
        Ok(rights.is_none_or(|rights| test(rights, &state)))
    }

    fn conclude(&self, allowed: Result<bool, Denial>, right: &str, object: &dyn Display) -> Result<(), Denial> {
        let denial = match allowed {
            Ok(true) => return Ok(()),
            Ok(false) => {
                let role = self.role().map_or("", |role| role);
                Denial::Forbidden(format!(
                    "role {role} lacks the {right} right on {object}; an administrator can use `trefoil role grant`"
                ))
            }
            Err(denial) => denial,
        };
        Err(self.deny(denial, Some(object.to_string())))
    }

    fn deny(&self, denial: Denial, object: Option<String>) -> Denial {
        self.is_denied.store(true, Ordering::Relaxed);
        self.auth.record_denial(self.event(object), &denial);
        denial
    }

    fn event(&self, checked: Option<String>) -> Event {
        let method = match self.identity {
            Identity::Unchecked => "none",
            Identity::Superuser(_) | Identity::Certificate { .. } => "certificate",
            Identity::Password { .. } => "password",
        };
        let object = self.object.get().cloned().or(checked);
        Event { role: self.role().cloned(), method, source: self.source, operation: self.operation, object }
    }
}
