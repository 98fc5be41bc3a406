//! Reports from current metadata, for commands that conclude from a report that they have nothing to do.
//!
//! They need a quorum of the metadata log. [`LATEST_HEADER`] has the exceptions.

use tonic::metadata::MetadataValue;
use tonic::{Code, Request};
use trefoil_proto::LATEST_HEADER;
use trefoil_proto::v1::ring_client::RingClient;
use trefoil_proto::v1::{RingMember, RingStatus};

use crate::admin::{Schema, describe, request};
use crate::client::Client;
use crate::error::Result;
use crate::ring::answer;
use crate::transport::Channel;

impl Client {
    /// Like [`Client::schema`], but from current metadata.
    #[doc(hidden)]
    pub async fn latest_schema(&self) -> Result<Schema> {
        Ok(self.ask_current_node(describe).await?.0)
    }

    /// Like [`Client::ring_status`], but from current metadata.
    #[doc(hidden)]
    pub async fn latest_ring_status(&self) -> Result<RingStatus> {
        self.ask_current_node(|channel, asked| async { answer(RingClient::new(channel).status(asked).await) }).await
    }

    /// Like [`Client::nodes`], but from current metadata.
    #[doc(hidden)]
    pub async fn latest_nodes(&self) -> Result<Vec<RingMember>> {
        let list = |channel, asked| async { answer(RingClient::new(channel).list_nodes(asked).await) };
        Ok(self.ask_current_node(list).await?.nodes)
    }

    /// Tries the nodes in turn, because the nearest may be cut off or have a full disk.
    async fn ask_current_node<M: Default, T, F>(&self, call: impl Fn(Channel, Request<M>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut first_error = None;
        for channel in self.connected_channels().await? {
            let mut asked = request(M::default());
            asked.metadata_mut().insert(LATEST_HEADER, MetadataValue::from_static("true"));

            match call(channel, asked).await {
                Err(error) if error.code() == Code::Unavailable => first_error = first_error.or(Some(error)),
                result => return result,
            }
        }
        Err(first_error.unwrap_or_else(|| self.shared.unreachable()))
    }
}
