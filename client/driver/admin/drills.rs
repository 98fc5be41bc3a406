//! Calls that plan, start and follow restore drills.

use trefoil_proto::v1::drills_client::DrillsClient;
use trefoil_proto::v1::{DrillReport, DrillRequest, DrillStatusRequest};

use crate::admin::general::{SnapshotOf, request, table_ref};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::transport::Channel;

impl Client {
    /// Returns the samples that a restore drill would take, and changes nothing.
    pub async fn plan_drill(&self, of: SnapshotOf<'_>) -> Result<DrillReport> {
        report(self.drills().await?.plan_drill(request(scope(of))).await)
    }

    /// Starts a restore drill on every node, and returns at once. Poll [`Client::drill_status`] with its ID.
    pub async fn start_drill(&self, of: SnapshotOf<'_>) -> Result<DrillReport> {
        report(self.drills().await?.start_drill(request(scope(of))).await)
    }

    /// Reports the running drills, and when each table was last proven restorable.
    pub async fn drill_status(&self, filter: DrillStatusRequest) -> Result<DrillReport> {
        report(self.drills().await?.drill_status(request(filter)).await)
    }

    async fn drills(&self) -> Result<DrillsClient<Channel>> {
        Ok(DrillsClient::new(self.any_channel().await?).max_decoding_message_size(trefoil_proto::MESSAGE_BYTES_MAX))
    }
}

fn scope(of: SnapshotOf<'_>) -> DrillRequest {
    match of {
        SnapshotOf::All => DrillRequest::default(),
        SnapshotOf::Keyspace(name) => DrillRequest { keyspace: name.to_owned(), table: None },
        SnapshotOf::Table(name) => DrillRequest { keyspace: String::new(), table: Some(table_ref(name)) },
    }
}

fn report(response: Result<tonic::Response<DrillReport>, tonic::Status>) -> Result<DrillReport> {
    response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
}
