//! Calls that manage the tokens with which nodes join a cluster.

use trefoil_proto::v1::join_tokens_client::JoinTokensClient;
use trefoil_proto::v1::{
    CreateJoinTokenRequest, CreateJoinTokenResponse, JoinTokenInfo, ListJoinTokensRequest, RevokeJoinTokenRequest,
};

use crate::admin::general::{answer, request};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Creates a token that admits `uses` nodes within `valid_s` seconds. The cluster cannot show it again.
    pub async fn create_join_token(&self, valid_s: u32, uses: u32) -> Result<CreateJoinTokenResponse> {
        let message = CreateJoinTokenRequest { valid_s, uses };
        answer(JoinTokensClient::new(self.any_channel().await?).create(request(message)).await)
    }

    /// Lists the join tokens, oldest first, without their secrets.
    pub async fn join_tokens(&self) -> Result<Vec<JoinTokenInfo>> {
        let response = JoinTokensClient::new(self.any_channel().await?).list(request(ListJoinTokensRequest {})).await;
        Ok(answer(response)?.tokens)
    }

    /// Revokes the join token with this ID. The nodes that it has admitted stay.
    pub async fn revoke_join_token(&self, id: &str) -> Result<JoinTokenInfo> {
        let message = RevokeJoinTokenRequest { id: id.to_owned() };
        answer(JoinTokensClient::new(self.any_channel().await?).revoke(request(message)).await)
    }
}
