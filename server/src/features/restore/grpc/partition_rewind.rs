//! The gRPC service `PartitionRewind`.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};
use trefoil_proto::v1;
use trefoil_proto::v1::partition_rewind_server::PartitionRewind;

use crate::admin::RowRewindAdmin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::coordinate::{BlockingLane, Lane};
use crate::runtime::erased::spawn;

pub(crate) struct PartitionRewindService(pub(crate) Arc<RowRewindAdmin>, pub(crate) Arc<Lane>);

type Requests = Streaming<v1::PartitionRewindRequest>;
type Updates = BoxStream<'static, Result<v1::PartitionRewindProgress, Status>>;

#[apply(service!)]
impl PartitionRewind for PartitionRewindService {
    type PlanStream = Updates;
    type RunStream = Updates;

    async fn plan(&self, request: Request<v1::PartitionRewindRequest>) -> Result<Response<Updates>, Status> {
        let (call, request) = guard::open(request)?;
        self.0.rewind_partitions(&call, request, BlockingLane::new(self.1.clone()), None, true).await.map(Response::new)
    }

    async fn run(&self, request: Request<Requests>) -> Result<Response<Updates>, Status> {
        let (call, mut requests) = guard::open(request)?;
        let request = requests.message().await?.unwrap_or_default();
        let lane = BlockingLane::new(self.1.clone());
        let confirmations = request.confirms.then(|| forward(requests));
        self.0.rewind_partitions(&call, request, lane, confirmations, false).await.map(Response::new)
    }
}

/// Forwards each further message as a confirmation, until the caller disconnects or the receiver is dropped.
pub(crate) fn forward<R: Send + 'static>(mut requests: Streaming<R>) -> mpsc::Receiver<()> {
    let (sender, receiver) = mpsc::channel(1);
    spawn(async move {
        let pass_on =
            async { while matches!(requests.message().await, Ok(Some(_))) && sender.send(()).await.is_ok() {} };
        tokio::select! {
            () = pass_on => {}
            () = sender.closed() => {}
        }
    });
    receiver
}
