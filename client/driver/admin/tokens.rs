//! Calls that manage the tokens with which nodes join a cluster.

use trefoil_proto::v1::join_tokens_client::JoinTokensClient;
use trefoil_proto::v1::{
    CreateJoinTokenRequest, CreateJoinTokenResponse, JoinTokenInfo, ListJoinTokensRequest, RevokeJoinTokenRequest,
};

use crate::admin::general::request;
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Creates a token that admits `uses` nodes within `valid_s` seconds. The cluster cannot show it again.
    pub async fn create_join_token(&self, valid_s: u32, uses: u32) -> Result<CreateJoinTokenResponse> {
        let message = CreateJoinTokenRequest { valid_s, uses };
        self.on_upgraded_node(|channel| async move { JoinTokensClient::new(channel).create(request(message)).await })
            .await
    }

    /// Lists the join tokens, oldest first, without their secrets.
    pub async fn join_tokens(&self) -> Result<Vec<JoinTokenInfo>> {
        let call =
            |channel| async move { JoinTokensClient::new(channel).list(request(ListJoinTokensRequest {})).await };
        Ok(self.on_upgraded_node(call).await?.tokens)
    }

    /// Revokes the join token with this ID. The nodes that it has admitted stay.
    pub async fn revoke_join_token(&self, id: &str) -> Result<JoinTokenInfo> {
        let call = |channel| {
            let message = RevokeJoinTokenRequest { id: id.to_owned() };
            async move { JoinTokensClient::new(channel).revoke(request(message)).await }
        };
        self.on_upgraded_node(call).await
    }
}
