//! Role operations. A change is committed to the metadata log and acknowledged once the live nodes have applied it.

use std::sync::Arc;

use tonic::Code;
use trefoil_certs::{format_time, now_s};
use trefoil_meta::metadata::{
    CertificateChange, Entry, Object, PasswordHash, Permit, Right, Role, RoleAction, RoleChange,
};
use trefoil_proto::convert::role as convert;
use trefoil_proto::v1;
use trefoil_proto::v1::change_role_request::Change;

use super::certificates;
use super::join::JoinAdmin;
use crate::admin::commit::commit_everywhere;
use crate::auth::{Call, Secret, remedy};
use crate::cluster::Cluster;

/// The most grants in one request.
const GRANTS_MAX: usize = 100;

type Changed = Result<v1::RoleChanged, v1::Error>;

/// A role's new password.
pub(crate) enum NewPassword {
    /// The password itself.
    Plain(String),
    /// Its bcrypt hash.
    Imported(PasswordHash),
}

impl From<v1::Password> for NewPassword {
    fn from(password: v1::Password) -> NewPassword {
        NewPassword::Plain(password.text)
    }
}

/// Lists and changes roles and their rights.
pub(crate) struct RoleAdmin {
    cluster: Arc<Cluster>,
    joins: Arc<JoinAdmin>,
}

impl RoleAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, joins: Arc<JoinAdmin>) -> RoleAdmin {
        RoleAdmin { cluster, joins }
    }

    /// Creates a role.
    pub(crate) async fn create_role(
        &self,
        call: &Call,
        request: v1::CreateRoleRequest,
        login: Option<bool>,
    ) -> Changed {
        let v1::CreateRoleRequest { role, password, if_not_exists } = request;
        self.add_role(call, role, password.map(NewPassword::from), if_not_exists, login).await
    }

    /// As [`RoleAdmin::create_role`], also with an imported hash.
    pub(crate) async fn add_role(
        &self,
        call: &Call,
        role: String,
        password: Option<NewPassword>,
        if_not_exists: bool,
        login: Option<bool>,
    ) -> Changed {
        call.about(format_args!("role {role}{}", if login == Some(false) { ": no login" } else { "" }));
        let password = hash(call, password, None).await?;
        let action = RoleAction::Create { password, if_not_exists, login };
        let mut changed = self.change_role(call, role.clone(), action).await?;

        if let Some(at_s) =
            self.cluster.log.state().roles().get(&role).and_then(Role::outdated_s).filter(|_| changed.applied)
        {
            let until = format_time(at_s);
            let remedy = remedy(&role);
            changed.warning =
                format!("role {role} refuses certificates issued until {until}, when a role was dropped; {remedy}");
        }
        Ok(changed)
    }

    /// Drops a role. With TLS, its certificates will not identify a later role of the same name.
    pub(crate) async fn drop_role(&self, call: &Call, request: v1::DropRoleRequest) -> Changed {
        let v1::DropRoleRequest { role, if_exists } = request;
        call.about(format_args!("role {role}"));
        if call.auth().is_superuser(&role) {
            return Err(keeps_all_rights("drop", &role));
        }

        if self.cluster.shared.peers.transport().tls().is_none() {
            return self.change_role(call, role, RoleAction::Drop { if_exists }).await;
        }

        let at_s = now_s();
        let entry = Entry::Certificates(CertificateChange::DropRole { role: role.clone(), if_exists, at_s });
        let changed = self.commit_role(call, &role, entry).await?;
        if changed.applied {
            certificates::wait_for_next_second(at_s).await;
        }
        Ok(changed)
    }

    pub(crate) async fn set_password(
        &self,
        call: &Call,
        v1::SetPasswordRequest { role, password }: v1::SetPasswordRequest,
    ) -> Changed {
        self.replace_password(call, role, password.map(NewPassword::from)).await
    }

    /// Only an administrator may import a hash, which escapes the rules for passwords and sets the cost of a login.
    pub(crate) async fn replace_password(&self, call: &Call, role: String, password: Option<NewPassword>) -> Changed {
        call.about(format_args!("role {role}"));
        // The holder of a certificate must not give itself a password, which would outlive the certificate.
        if !call.knows_password_of(&role) || !matches!(password, Some(NewPassword::Plain(_))) {
            call.require(Right::Admin, Object::Cluster)?;
        }

        let present = self.cluster.log.state().roles().get(&role).and_then(|role| role.password().cloned());
        // An unchanged hash is proposed too, because this node's roles may be outdated.
        self.change_role(call, role, RoleAction::SetPassword(hash(call, password, present).await?)).await
    }

    pub(crate) async fn grant_rights(&self, call: &Call, request: v1::RightsRequest) -> Changed {
        self.change_permits(call, &request.role, RoleAction::Grant, permits(permits_of_grants(request.grants))?).await
    }

    pub(crate) async fn revoke_rights(&self, call: &Call, request: v1::RightsRequest) -> Changed {
        self.change_permits(call, &request.role, RoleAction::Revoke, permits(permits_of_grants(request.grants))?).await
    }

    /// Grants or revokes `permits`.
    pub(crate) async fn change_permits(
        &self,
        call: &Call,
        role: &str,
        action: fn(Vec<Permit>) -> RoleAction,
        permits: Vec<Permit>,
    ) -> Changed {
        call.about(format_args!("role {role}: {}", listed(&permits)));
        self.change_role(call, role.to_owned(), action(permits)).await
    }

    /// Makes any change of the service `RoleAccess`.
    pub(crate) async fn change_access(&self, call: &Call, role: String, change: Change) -> Changed {
        let action = match change {
            Change::Create(v1::NewRole { password, if_not_exists, login }) => {
                return self
                    .create_role(call, v1::CreateRoleRequest { role, password, if_not_exists }, Some(login))
                    .await;
            }
            Change::Login(login) => {
                call.about(format_args!("role {role}: login = {login}"));
                if !login && !call.is_unrestricted() && call.role().is_some_and(|own| **own == *role) {
                    return Err(precondition("a role cannot disable its own login; use another administrator"));
                }
                if !login && call.auth().is_superuser(&role) {
                    return Err(keeps_all_rights("disable the login of", &role));
                }
                RoleAction::SetLogin(login)
            }
            Change::GrantRole(other) => {
                call.about(format_args!("role {role}: becomes a member of {other}"));
                RoleAction::GrantRole(other)
            }
            Change::RevokeRole(other) => {
                call.about(format_args!("role {role}: ceases to be a member of {other}"));
                RoleAction::RevokeRole(other)
            }
            Change::Grant(list) => {
                let permits = permits(list)?;
                call.about(format_args!("role {role}: gets {}", listed(&permits)));
                RoleAction::Grant(permits)
            }
            Change::Revoke(list) => {
                let permits = permits(list)?;
                call.about(format_args!("role {role}: loses {}", listed(&permits)));
                RoleAction::Revoke(permits)
            }
        };
        self.change_role(call, role, action).await
    }

    /// All roles and superusers for an administrator; otherwise the caller's own role, and those that it inherits.
    pub(crate) fn list_roles(&self, call: &Call) -> v1::ListRolesResponse {
        let state = self.cluster.log.state();
        let roles = state.roles().iter().filter(|(name, _)| call.sees_role(name));
        let roles = roles.map(|(name, role)| convert::role(name, role)).collect();
        v1::ListRolesResponse { roles, superusers: call.visible_superusers().to_vec() }
    }

    async fn change_role(&self, call: &Call, role: String, action: RoleAction) -> Changed {
        self.commit_role(call, &role, Entry::Role(RoleChange { role: role.clone(), action })).await
    }

    /// Through memberships, a change of one role can give the admin right to others, or take it. So orphaned join
    /// tokens are revoked before it, which keeps them from becoming valid again, and after it.
    async fn commit_role(&self, call: &Call, name: &str, entry: Entry) -> Changed {
        let is_admin =
            || self.cluster.log.state().roles().rights(name).is_some_and(|it| it.may(Right::Admin, Object::Cluster));
        self.joins.revoke_orphaned_tokens(call.auth(), None).await?;

        let was_admin = is_admin();
        let (applied, nodes_behind) = commit_everywhere(&self.cluster, entry).await?;
        let demoted = (was_admin && !is_admin()).then_some(name);
        if let Err(error) = self.joins.revoke_orphaned_tokens(call.auth(), demoted).await {
            tracing::warn!("cannot revoke orphaned join tokens: {}; see `trefoil token list`", error.message);
        }

        let role = self.cluster.log.state().roles().get(name).map(|found| convert::role(name, found));
        let is_superuser = call.auth().is_superuser(name);
        Ok(v1::RoleChanged { applied, role, nodes_behind, is_superuser, warning: String::new() })
    }
}

/// The refusal to lock out a name in `auth.superusers`.
fn keeps_all_rights(verb: &str, role: &str) -> v1::Error {
    precondition(format!(
        "cannot {verb} {role}: its certificate would keep all rights; first remove the name from auth.superusers on \
         all nodes, and restart them"
    ))
}

async fn hash(
    call: &Call,
    password: Option<NewPassword>,
    present: Option<PasswordHash>,
) -> Result<Option<PasswordHash>, v1::Error> {
    Ok(match password {
        None => None,
        Some(NewPassword::Imported(hash)) => Some(hash),
        Some(NewPassword::Plain(text)) => {
            Some(call.hash_password(Secret::new_password(text).map_err(invalid)?, present).await?)
        }
    })
}

fn permits_of_grants(grants: Vec<v1::Grant>) -> v1::Permits {
    let permit = |grant| v1::Permit { grant: Some(grant), ..v1::Permit::default() };
    v1::Permits { permits: grants.into_iter().map(permit).collect() }
}

fn permits(list: v1::Permits) -> Result<Vec<Permit>, v1::Error> {
    if !(1..=GRANTS_MAX).contains(&list.permits.len()) {
        return Err(invalid(format!("the request must contain 1 to {GRANTS_MAX} grants")));
    }
    let permits: Result<Vec<Permit>, _> = list.permits.into_iter().map(convert::permit_to_model).collect();
    permits.map_err(v1::Error::invalid)
}

fn listed(permits: &[Permit]) -> String {
    permits.iter().map(Permit::to_string).collect::<Vec<_>>().join(", ")
}

fn invalid(reason: String) -> v1::Error {
    v1::Error::invalid(v1::InvalidDetail::new(reason))
}

fn precondition(text: impl Into<String>) -> v1::Error {
    v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied)
}
