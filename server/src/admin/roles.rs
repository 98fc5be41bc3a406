//! Role operations. A change is committed to the metadata log and acknowledged once the live nodes have applied it.

use tonic::Code;
use trefoil::metadata::{Entry, Grant, Object, PasswordHash, Right, RoleAction, RoleChange};
use trefoil_proto::convert::role as convert;
use trefoil_proto::v1;

use super::Admin;
use crate::auth::{Call, Secret};

/// Most grants in one request.
const GRANTS_MAX: usize = 100;

impl Admin {
    pub(crate) async fn create_role(
        &self,
        call: &Call,
        request: v1::CreateRoleRequest,
    ) -> Result<v1::RoleChanged, v1::Error> {
        let v1::CreateRoleRequest { role, password, if_not_exists } = request;
        call.about(format_args!("role {role}"));
        let password = hash(call, password, None).await?;
        self.change_role(call, role, RoleAction::Create { password, if_not_exists }).await
    }

    pub(crate) async fn drop_role(
        &self,
        call: &Call,
        request: v1::DropRoleRequest,
    ) -> Result<v1::RoleChanged, v1::Error> {
        let v1::DropRoleRequest { role, if_exists } = request;
        call.about(format_args!("role {role}"));
        if call.auth().is_superuser(&role) {
            let text = format!(
                "cannot drop {role}: its certificate would keep all rights; first remove the name from \
                 auth.superusers on all nodes, and restart them"
            );
            return Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied));
        }
        self.demote(call, role, RoleAction::Drop { if_exists }).await
    }

    pub(crate) async fn set_password(
        &self,
        call: &Call,
        v1::SetPasswordRequest { role, password }: v1::SetPasswordRequest,
    ) -> Result<v1::RoleChanged, v1::Error> {
        call.about(format_args!("role {role}"));
        // The holder of a certificate must not give itself a password, which would outlive the certificate.
        if !call.knows_password_of(&role) || password.is_none() {
            call.require(Right::Admin, Object::Cluster)?;
        }
        let present = self.log().state().role(&role).and_then(|role| role.password().cloned());
        // An unchanged hash is proposed too, because this node's roles may be outdated.
        self.change_role(call, role, RoleAction::SetPassword(hash(call, password, present).await?)).await
    }

    pub(crate) async fn grant_rights(
        &self,
        call: &Call,
        request: v1::RightsRequest,
    ) -> Result<v1::RoleChanged, v1::Error> {
        let grants = grants(call, &request.role, request.grants)?;
        if has_admin(&grants) && !call.auth().is_administrator(&request.role) {
            // Orphaned tokens must not become valid again.
            self.revoke_tokens_of(&request.role).await?;
        }
        self.change_role(call, request.role, RoleAction::Grant(grants)).await
    }

    pub(crate) async fn revoke_rights(
        &self,
        call: &Call,
        request: v1::RightsRequest,
    ) -> Result<v1::RoleChanged, v1::Error> {
        let grants = grants(call, &request.role, request.grants)?;
        if has_admin(&grants) {
            return self.demote(call, request.role, RoleAction::Revoke(grants)).await;
        }
        self.change_role(call, request.role, RoleAction::Revoke(grants)).await
    }

    /// All roles and superusers for an administrator; otherwise the caller's own.
    pub(crate) fn list_roles(&self, call: &Call) -> v1::ListRolesResponse {
        let (state, is_admin) = (self.log().state(), call.may(Right::Admin, Object::Cluster));
        let visible = state.roles().filter(|(name, _)| is_admin || call.role().is_some_and(|own| **own == **name));
        let roles = visible.map(|(name, role)| convert::role(name, role)).collect();
        v1::ListRolesResponse { roles, superusers: call.visible_superusers().to_vec() }
    }

    /// Makes a change that leaves `role` without the admin right, and revokes its join tokens.
    async fn demote(&self, call: &Call, role: String, action: RoleAction) -> Result<v1::RoleChanged, v1::Error> {
        let changed = self.change_role(call, role.clone(), action).await?;
        if let Err(error) = self.revoke_tokens_of(&role).await {
            tracing::warn!("cannot revoke the join tokens of role {role}: {}; see `trefoil token list`", error.message);
        }
        Ok(changed)
    }

    async fn change_role(&self, call: &Call, role: String, action: RoleAction) -> Result<v1::RoleChanged, v1::Error> {
        let entry = Entry::Role(RoleChange { role: role.clone(), action });
        let (applied, nodes_behind) = self.commit_everywhere(entry, "managing roles").await?;
        let is_superuser = call.auth().is_superuser(&role);
        let role = self.log().state().role(&role).map(|found| convert::role(&role, found));
        Ok(v1::RoleChanged { applied, role, nodes_behind, is_superuser })
    }
}

fn has_admin(grants: &[Grant]) -> bool {
    grants.iter().any(|grant| grant.right == Right::Admin)
}

async fn hash(
    call: &Call,
    password: Option<v1::Password>,
    present: Option<PasswordHash>,
) -> Result<Option<PasswordHash>, v1::Error> {
    let Some(password) = password else { return Ok(None) };
    Ok(Some(call.hash_password(Secret::new_password(password.text).map_err(invalid)?, present).await?))
}

fn grants(call: &Call, role: &str, grants: Vec<v1::Grant>) -> Result<Vec<Grant>, v1::Error> {
    if !(1..=GRANTS_MAX).contains(&grants.len()) {
        return Err(invalid(format!("the request must contain 1 to {GRANTS_MAX} grants")));
    }
    let grants: Result<Vec<Grant>, _> = grants.into_iter().map(convert::grant_to_model).collect();
    let grants = grants.map_err(v1::Error::invalid)?;
    let listed: Vec<String> = grants.iter().map(Grant::to_string).collect();
    call.about(format_args!("role {role}: {}", listed.join(", ")));
    Ok(grants)
}

fn invalid(reason: String) -> v1::Error {
    v1::Error::invalid(v1::InvalidDetail::new(reason))
}
