//! The calls that rank statements and list connections.

use trefoil_proto::v1::workload_client::WorkloadClient;
use trefoil_proto::v1::{ListClientsRequest, ListClientsResponse, RankStatementsRequest, RankStatementsResponse};

use crate::admin::general::{answer, request};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Ranks the statements of the recent past by time, calls, rows read per row returned, and tombstones. It needs the
    /// monitor right. A node that does not answer is not an `Err`: check `nodes` in the response.
    pub async fn rank_statements(&self, selection: RankStatementsRequest) -> Result<RankStatementsResponse> {
        answer(WorkloadClient::new(self.any_channel().await?).rank_statements(request(selection)).await)
    }

    /// Lists the open connections with the most requests. It needs the monitor right. A node that does not answer is
    /// not an `Err`: check `nodes` in the response.
    pub async fn list_clients(&self, selection: ListClientsRequest) -> Result<ListClientsResponse> {
        answer(WorkloadClient::new(self.any_channel().await?).list_clients(request(selection)).await)
    }
}
