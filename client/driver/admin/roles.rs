//! Calls that manage roles. Changes need the admin right, and are never retried.

use trefoil_meta::metadata::Grant;
use trefoil_proto::convert::role as convert;
use trefoil_proto::v1::change_role_request::Change;
use trefoil_proto::v1::role_access_client::RoleAccessClient;
use trefoil_proto::v1::roles_client::RolesClient;
use trefoil_proto::v1::{
    ChangeRoleRequest, CreateRoleRequest, DropRoleRequest, ListRolesRequest, ListRolesResponse, Password,
    RightsRequest, Role, RoleChanged, SetPasswordRequest,
};

use crate::admin::general::{answer, request};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Creates a role without rights. Without a password, only a certificate with its name can identify it.
    pub async fn create_role(&self, role: &str, password: Option<&str>, if_not_exists: bool) -> Result<RoleChanged> {
        let message = CreateRoleRequest { role: role.to_owned(), password: password.map(wire), if_not_exists };
        answer(RolesClient::new(self.any_channel().await?).create_role(request(message)).await)
    }

    /// Drops a role and ends its open streams.
    pub async fn drop_role(&self, role: &str, if_exists: bool) -> Result<RoleChanged> {
        let message = DropRoleRequest { role: role.to_owned(), if_exists };
        answer(RolesClient::new(self.any_channel().await?).drop_role(request(message)).await)
    }

    /// Replaces or removes a role's password. A role may replace its own; this client then has to be built anew.
    pub async fn set_password(&self, role: &str, password: Option<&str>) -> Result<RoleChanged> {
        let message = SetPasswordRequest { role: role.to_owned(), password: password.map(wire) };
        answer(RolesClient::new(self.any_channel().await?).set_password(request(message)).await)
    }

    /// Adds all of these grants to a role, or none.
    pub async fn grant(&self, role: &str, grants: &[Grant]) -> Result<RoleChanged> {
        answer(RolesClient::new(self.any_channel().await?).grant_rights(request(rights(role, grants))).await)
    }

    /// Removes all of these grants from a role, or none. It fails if the role lacks one of them.
    pub async fn revoke(&self, role: &str, grants: &[Grant]) -> Result<RoleChanged> {
        answer(RolesClient::new(self.any_channel().await?).revoke_rights(request(rights(role, grants))).await)
    }

    /// Changes a role's memberships, its login or its parts of the schema right.
    pub async fn change_role(&self, role: &str, change: Change) -> Result<RoleChanged> {
        let message = ChangeRoleRequest { role: role.to_owned(), change: Some(change) };
        answer(RoleAccessClient::new(self.any_channel().await?).change_role(request(message)).await)
    }

    /// Lists all roles, or only the caller's own and those that it inherits if it lacks the admin right.
    pub async fn roles(&self) -> Result<Vec<Role>> {
        Ok(self.roles_and_superusers().await?.roles)
    }

    /// As [`Client::roles`]. An administrator also gets the certificates in one node's `auth.superusers`.
    pub async fn roles_and_superusers(&self) -> Result<ListRolesResponse> {
        let mut client =
            RolesClient::new(self.any_channel().await?).max_decoding_message_size(trefoil_proto::MESSAGE_BYTES_MAX);
        answer(client.list_roles(request(ListRolesRequest {})).await)
    }
}

fn wire(password: &str) -> Password {
    Password { text: password.to_owned() }
}

fn rights(role: &str, grants: &[Grant]) -> RightsRequest {
    RightsRequest { role: role.to_owned(), grants: grants.iter().map(convert::grant).collect() }
}
