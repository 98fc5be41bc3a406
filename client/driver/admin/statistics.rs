//! The calls that describe tables, locate a key, and fetch the nodes' history.

use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::history_client::HistoryClient;
use trefoil_proto::v1::tables_client::TablesClient;
use trefoil_proto::v1::{
    HistoryRequest, HistoryResponse, KeyReplicasRequest, KeyReplicasResponse, TableStatisticsRequest,
    TableStatisticsResponse,
};

use crate::admin::general::{answer, request};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Returns the sizes, estimated counts, recent latencies and largest partitions of tables. It needs the monitor
    /// right, and the read right for a table's keys. A node that does not answer is not an `Err`: check `nodes`.
    pub async fn table_statistics(&self, wanted: TableStatisticsRequest) -> Result<TableStatisticsResponse> {
        let mut tables = TablesClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX);
        answer(tables.statistics(request(wanted)).await)
    }

    /// Names the nodes that hold a partition, whether or not it exists.
    pub async fn key_replicas(&self, key: KeyReplicasRequest) -> Result<KeyReplicasResponse> {
        answer(TablesClient::new(self.any_channel().await?).replicas(request(key)).await)
    }

    /// Returns the nodes' load, latency and disk times of up to six hours. It needs the monitor right. A node that does
    /// not answer is not an `Err`: check `nodes`.
    pub async fn history(&self, wanted: HistoryRequest) -> Result<HistoryResponse> {
        let mut history = HistoryClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX);
        answer(history.fetch(request(wanted)).await)
    }
}
