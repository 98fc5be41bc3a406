//! The gRPC service `Events`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::events_server::Events;

use crate::admin::EventAdmin;
use crate::api::grpc::service::{apply, service};

pub(crate) struct EventsService(pub(crate) Arc<EventAdmin>);

#[apply(service!)]
impl Events for EventsService {
    async fn list_events(&self, request: Request<v1::ListEventsRequest>) -> Result<Response<v1::EventList>, Status> {
        self.0.list_events(request.into_inner()).await.map(Response::new)
    }
}
