//! The gRPC services `Roles` and `RoleAccess`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::role_access_server::RoleAccess;
use trefoil_proto::v1::roles_server::Roles;

use crate::admin::RoleAdmin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};

pub(crate) struct RolesService(pub(crate) Arc<RoleAdmin>);

type Changed = Result<Response<v1::RoleChanged>, Status>;

#[apply(service!)]
impl Roles for RolesService {
    async fn create_role(&self, request: Request<v1::CreateRoleRequest>) -> Changed {
        let (call, request) = guard::open(request)?;
        self.0.create_role(&call, request, None).await.map(Response::new).map_err(v1::Error::into_status)
    }

    async fn drop_role(&self, request: Request<v1::DropRoleRequest>) -> Changed {
        let (call, request) = guard::open(request)?;
        self.0.drop_role(&call, request).await.map(Response::new).map_err(v1::Error::into_status)
    }

    async fn set_password(&self, request: Request<v1::SetPasswordRequest>) -> Changed {
        let (call, request) = guard::open(request)?;
        self.0.set_password(&call, request).await.map(Response::new).map_err(v1::Error::into_status)
    }

    async fn grant_rights(&self, request: Request<v1::RightsRequest>) -> Changed {
        let (call, request) = guard::open(request)?;
        self.0.grant_rights(&call, request).await.map(Response::new).map_err(v1::Error::into_status)
    }

    async fn revoke_rights(&self, request: Request<v1::RightsRequest>) -> Changed {
        let (call, request) = guard::open(request)?;
        self.0.revoke_rights(&call, request).await.map(Response::new).map_err(v1::Error::into_status)
    }

    async fn list_roles(
        &self,
        request: Request<v1::ListRolesRequest>,
    ) -> Result<Response<v1::ListRolesResponse>, Status> {
        let (call, _) = guard::open(request)?;
        Ok(Response::new(self.0.list_roles(&call)))
    }
}

#[apply(service!)]
impl RoleAccess for RolesService {
    async fn change_role(&self, request: Request<v1::ChangeRoleRequest>) -> Changed {
        let (call, v1::ChangeRoleRequest { role, change }) = guard::open(request)?;
        let change = change.ok_or_else(|| Status::invalid_argument("the request must contain a change"))?;
        self.0.change_access(&call, role, change).await.map(Response::new).map_err(v1::Error::into_status)
    }
}
