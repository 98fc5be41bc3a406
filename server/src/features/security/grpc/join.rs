//! The gRPC services `JoinTokens` and `Join`.

use std::sync::Arc;

use tonic::{Code, Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::join_server::{Join, JoinServer};
use trefoil_proto::v1::join_tokens_server::JoinTokens;

use crate::admin::JoinAdmin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::auth::Auth;
use crate::net::remote::Remote;

/// The largest request of `Join`, in bytes. It is read before its sender is known.
const REQUEST_BYTES_MAX: usize = 16 << 10;

pub(crate) struct TokensService(pub(crate) Arc<JoinAdmin>);

pub(crate) struct JoinService {
    admin: Arc<JoinAdmin>,
    auth: Arc<Auth>,
}

pub(crate) fn server(admin: Arc<JoinAdmin>, auth: Arc<Auth>) -> JoinServer<JoinService> {
    JoinServer::new(JoinService { admin, auth }).max_decoding_message_size(REQUEST_BYTES_MAX)
}

#[apply(service!)]
impl JoinTokens for TokensService {
    async fn create(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Result<Response<v1::CreateJoinTokenResponse>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.create_token(&call, request).await.map(Response::new)
    }

    async fn list(
        &self,
        request: Request<v1::ListJoinTokensRequest>,
    ) -> Result<Response<v1::ListJoinTokensResponse>, Status> {
        let (call, _) = guard::open(request)?;
        Ok(Response::new(self.0.list_tokens(call.auth())))
    }

    async fn revoke(
        &self,
        request: Request<v1::RevokeJoinTokenRequest>,
    ) -> Result<Response<v1::JoinTokenInfo>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.revoke_token(&call, &request.id).await.map(Response::new)
    }
}

#[apply(service!)]
impl Join for JoinService {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let remote = Remote::of(&request);
        let joined = self.admin.join(&self.auth, request.into_inner()).await;
        match &joined {
            Ok(response) if response.node != 0 => self.auth.record_join(&remote, Ok(response.node)),
            Err(status) if status.code() == Code::PermissionDenied => {
                self.auth.record_join(&remote, Err(status.message()));
            }
            _ => {}
        }
        joined.map(Response::new)
    }
}
