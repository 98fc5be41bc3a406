//! The gRPC service `Cql`.

use std::sync::Arc;

use tokio::task::spawn_blocking;
use tonic::{Request, Response, Status};
use trefoil::cql::{Script, Settings};
use trefoil::metadata::Right;
use trefoil_proto::v1;
use trefoil_proto::v1::cql_server::Cql;

use super::guard;
use crate::admin::Admin;

pub(super) struct CqlService(pub(super) Arc<Admin>);

#[tonic::async_trait]
impl Cql for CqlService {
    async fn apply_schema(
        &self,
        request: Request<v1::ApplySchemaRequest>,
    ) -> Result<Response<v1::ApplySchemaResponse>, Status> {
        let (call, request) = guard::open(request)?;
        call.require_somewhere(Right::Schema)?;
        let v1::ApplySchemaRequest { text, keyspace, regions, any_timestamps, dry_run, drop_masks } = request;
        let mut settings = Settings::default();
        settings.keyspace = Some(keyspace).filter(|name| !name.is_empty());
        settings.any_timestamps = any_timestamps;
        settings.drop_masks = drop_masks;
        let script = spawn_blocking(move || Script::parse(&text, &settings)).await;
        let script = script.map_err(|error| Status::internal(error.to_string()))?;
        self.0.apply_script(&call, script, regions, dry_run).await.map(Response::new).map_err(v1::Error::into_status)
    }
}
