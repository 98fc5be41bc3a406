//! Reports from current metadata, for commands that conclude from a report that they have nothing to do.
//!
//! They need a quorum of the metadata log. [`LATEST_HEADER`] has the exceptions.

use tokio::time::Instant;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request};
use trefoil_proto::v1::restore_client::RestoreClient;
use trefoil_proto::v1::ring_client::RingClient;
use trefoil_proto::v1::{
    ApplySchemaRequest, ApplySchemaResponse, RestoreStatusRequest, RestoreStatusResponse, RingMember, RingStatus,
};
use trefoil_proto::{LATEST_HEADER, MESSAGE_BYTES_MAX};
use uuid::Uuid;

use crate::admin::general::{CALL_TIMEOUT, Schema, answer, apply_script, describe, request};
use crate::client::Client;
use crate::error::Result;
use crate::transport::Channel;

impl Client {
    /// Like [`Client::schema`], but from current metadata.
    pub async fn latest_schema(&self) -> Result<Schema> {
        Ok(self.ask_current_node(describe).await?.0)
    }

    /// A dry run of [`Client::apply_cql`] on current metadata.
    pub async fn latest_dry_run(&self, script: &ApplySchemaRequest) -> Result<ApplySchemaResponse> {
        let dry_run = |()| ApplySchemaRequest { dry_run: true, ..script.clone() };
        self.ask_current_node(|channel, asked: Request<()>| apply_script(channel, asked.map(dry_run))).await
    }

    /// Like [`Client::ring_status`], but from current metadata.
    pub async fn latest_ring_status(&self) -> Result<RingStatus> {
        self.ask_current_node(|channel, asked| async { answer(RingClient::new(channel).status(asked).await) }).await
    }

    /// Like [`Client::nodes`], but from current metadata.
    pub async fn latest_nodes(&self) -> Result<Vec<RingMember>> {
        let list = |channel, asked| async { answer(RingClient::new(channel).list_nodes(asked).await) };
        Ok(self.ask_current_node(list).await?.nodes)
    }

    /// Like [`Client::restore_report`], but from current metadata.
    pub async fn latest_restore_report(&self, restore: Uuid) -> Result<RestoreStatusResponse> {
        let named = |()| RestoreStatusRequest { restore: restore.as_bytes().to_vec().into() };
        let report = |channel, asked: Request<()>| async {
            let mut service = RestoreClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            answer(service.restore_status(asked.map(named)).await)
        };
        self.ask_current_node(report).await
    }

    /// Tries the nodes in turn, because the nearest may be cut off or have a full disk. No attempt begins after
    /// [`CALL_TIMEOUT`].
    async fn ask_current_node<M: Default, T, F>(&self, call: impl Fn(Channel, Request<M>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let began = Instant::now();
        let mut first_error = None;
        for channel in self.connected_channels().await? {
            let mut asked = request(M::default());
            asked.metadata_mut().insert(LATEST_HEADER, MetadataValue::from_static("true"));

            match call(channel, asked).await {
                Err(error) if error.code() == Code::Unavailable => first_error = first_error.or(Some(error)),
                result => return result,
            }
            if began.elapsed() >= CALL_TIMEOUT {
                break;
            }
        }
        Err(first_error.unwrap_or_else(|| self.shared.unreachable()))
    }
}
