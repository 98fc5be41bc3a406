//! Calls that undo a TRUNCATE or DROP.

use tonic::Request;
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::undo_client::UndoClient;
use trefoil_proto::v1::{UndoBegan, UndoPlan, UndoRequest};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::transport::Channel;

impl Client {
    /// Plans an undo without changing anything (a dry run). It has no deadline; drop the future to end it.
    pub async fn plan_undo(&self, asked: UndoRequest) -> Result<UndoPlan> {
        let response = self.undo_service().await?.plan_undo(Request::new(asked)).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    /// Starts an undo, which continues in the background. The call is never retried: after an unknown outcome, check
    /// [`Client::restore_report`].
    pub async fn run_undo(&self, asked: UndoRequest) -> Result<UndoBegan> {
        let response = self.undo_service().await?.run_undo(Request::new(asked)).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }

    async fn undo_service(&self) -> Result<UndoClient<Channel>> {
        Ok(UndoClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }
}
