//! The gRPC service `Cql`.

use std::sync::Arc;

use prost::Message;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};
use trefoil_meta::cql::{Script, Settings};
use trefoil_proto::v1;
use trefoil_proto::v1::cql_server::Cql;
use trefoil_proto::v1::pipe_answer::Result as Answer;

use super::execute::Executor;
use super::headers::Headers;
use super::restriction::Accepts;
use super::{answer_of, wrong_answer_type};
use crate::admin::Admin;
use crate::api::grpc::latest;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::api::statements::{Dispatcher, PreparedCache};
use crate::auth::Call;
use crate::coordinate::{Lane, Reply};
use crate::features::schema::admin::script::ScriptOptions;
use crate::memory::{self, Buffered};
use crate::runtime::erased::spawn_blocking;

/// The service, for the connections of one lane.
#[derive(Clone)]
pub(in crate::api::grpc) struct CqlService {
    pub(in crate::api::grpc) lane: Arc<Lane>,
    pub(in crate::api::grpc) admin: Arc<Admin>,
    pub(in crate::api::grpc) prepared: Arc<PreparedCache>,
}

impl CqlService {
    pub(super) fn dispatcher(&self, call: Arc<Call>) -> Dispatcher {
        Dispatcher::new(self.lane.clone(), self.admin.clone(), self.prepared.clone(), call)
    }

    /// Runs the statements of one call or one Pipe.
    pub(super) fn executor(&self, call: Arc<Call>, accepts: Accepts) -> Executor {
        Executor::new(self.dispatcher(call), accepts)
    }

    /// Accounts for the memory of the request that a stream keeps between its pages.
    pub(super) fn hold(&self, call: &Call, request: &impl Message) -> Result<Buffered, Status> {
        let mut held = call.meter.account(self.lane.shared().admission.memory()).input();
        held.admit(request.encoded_len()).then_some(held).ok_or_else(|| memory::refusal().into_status())
    }

    /// Runs a request outside a Pipe, and returns one page.
    pub(in crate::api::grpc) async fn run(
        &self,
        headers: &Headers,
        accepts: Accepts,
        mut request: v1::ExecuteRequest,
    ) -> Result<v1::ExecuteResponse, Status> {
        let bytes = request.encoded_len();
        headers.fill_traceparent(&mut request.traceparent);

        let (sender, receiver) = oneshot::channel();
        let mut executor = self.executor(headers.call.clone(), accepts);
        executor.execute(request, bytes, headers.timeout(), Reply::Unary(sender)).await;
        executor.start_group().await;

        match answer_of(receiver).await? {
            Answer::Executed(response) => Ok(*response),
            _ => Err(wrong_answer_type()),
        }
    }
}

#[apply(service!)]
impl Cql for CqlService {
    async fn execute(&self, request: Request<v1::ExecuteRequest>) -> Result<Response<v1::ExecuteResponse>, Status> {
        let (headers, request) = Headers::open(request)?;
        self.run(&headers, Accepts::Any, request).await.map(Response::new)
    }

    async fn prepare(&self, request: Request<v1::PrepareRequest>) -> Result<Response<v1::PrepareResponse>, Status> {
        let (call, request) = guard::open(request)?;
        self.executor(call, Accepts::Any).prepare(request).await.map(Response::new).map_err(v1::Error::into_status)
    }

    async fn apply_schema(
        &self,
        request: Request<v1::ApplySchemaRequest>,
    ) -> Result<Response<v1::ApplySchemaResponse>, Status> {
        latest::catch_up_if_asked(&self.admin, request.metadata()).await?;
        let (call, request) = guard::open(request)?;
        call.require_any_ddl()?;

        let v1::ApplySchemaRequest { text, keyspace, regions, any_timestamps, dry_run, drop_masks, accept_loss } =
            request;
        let keyspace = Some(keyspace).filter(|name| !name.is_empty());
        let settings = Settings { keyspace, any_timestamps, drop_masks, ..Settings::default() };
        let script = spawn_blocking(move || Script::parse(&text, &settings)).await;
        let script = script.map_err(|error| Status::internal(error.to_string()))?;

        self.admin
            .schema
            .apply_script(&call, script, regions, ScriptOptions { is_dry_run: dry_run, accepts_loss: accept_loss })
            .await
            .map(Response::new)
            .map_err(v1::Error::into_status)
    }
}
