//! The calls that write archived data into live tables: they rewind partitions, revert writes and salvage a region.

use futures_util::{Stream, TryStreamExt, stream};
use tokio::sync::mpsc;
use tonic::{Response, Status, Streaming};
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::partition_rewind_client::PartitionRewindClient;
use trefoil_proto::v1::region_salvage_client::RegionSalvageClient;
use trefoil_proto::v1::revert_client::RevertClient;
use trefoil_proto::v1::{
    PartitionRewindProgress, PartitionRewindRequest, RegionSalvageProgress, RegionSalvageRequest, RevertProgress,
    RevertRequest,
};

use crate::client::Client;
use crate::error::{Error, Result};

impl Client {
    /// Streams the progress of a rewind or, with `is_plan`, what it would change. The call has no deadline, and ends
    /// when the stream is dropped. It is not retried, but may be repeated a second after any error.
    pub async fn rewind_partitions(
        &self,
        request: PartitionRewindRequest,
        is_plan: bool,
    ) -> Result<impl Stream<Item = Result<PartitionRewindProgress>> + Unpin + use<>> {
        let mut service =
            PartitionRewindClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let (sender, receiver) = mpsc::unbounded_channel();
        let response = if is_plan {
            service.plan(request).await
        } else {
            drop(sender.send(PartitionRewindRequest { confirms: true, ..request }));
            service.run(messages(receiver)).await
        };
        confirming(response, sender, |update| update.confirm)
    }

    /// Like `rewind_partitions`, but for a revert.
    pub async fn revert(
        &self,
        request: RevertRequest,
        is_plan: bool,
    ) -> Result<impl Stream<Item = Result<RevertProgress>> + Unpin + use<>> {
        let mut service = RevertClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let (sender, receiver) = mpsc::unbounded_channel();
        let response = if is_plan {
            service.plan(request).await
        } else {
            drop(sender.send(request));
            service.run(messages(receiver)).await
        };
        confirming(response, sender, |update| update.confirm)
    }

    /// Streams the progress of one node's part in the salvage of a region. The client must have that coordinator.
    pub async fn salvage_region(
        &self,
        request: RegionSalvageRequest,
    ) -> Result<impl Stream<Item = Result<RegionSalvageProgress>> + Unpin + use<>> {
        let response = RegionSalvageClient::new(self.any_channel().await?).run(request).await;
        confirming(response, mpsc::unbounded_channel::<()>().0, |_| false)
    }
}

/// Returns the updates of a call, and sends an empty request to confirm each update for which `asks` is true.
fn confirming<R: Default, P>(
    response: std::result::Result<Response<Streaming<P>>, Status>,
    sender: mpsc::UnboundedSender<R>,
    asks: fn(&P) -> bool,
) -> Result<impl Stream<Item = Result<P>> + Unpin + use<R, P>> {
    let updates = response.map_err(|status| Error::from_status(&status))?;
    let confirm = move |update: P| {
        if asks(&update) {
            // If the call has failed, its next item says so.
            drop(sender.send(R::default()));
        }
        update
    };
    Ok(updates.into_inner().map_ok(confirm).map_err(|status| Error::from_status(&status)))
}

fn messages<R: Send + 'static>(mut receiver: mpsc::UnboundedReceiver<R>) -> impl Stream<Item = R> + Send + 'static {
    stream::poll_fn(move |context| receiver.poll_recv(context))
}
