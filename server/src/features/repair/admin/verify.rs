//! Starts a comparison of all replicas of a table.

use futures_util::stream::BoxStream;
use tonic::Status;
use trefoil_proto::v1;

use super::RepairAdmin;
use crate::admin::names::{table_missing, table_named};

impl RepairAdmin {
    /// Streams the progress of the comparison, which stops when the stream is dropped.
    pub(crate) fn verify(
        &self,
        request: v1::VerifyRequest,
    ) -> Result<BoxStream<'static, Result<v1::VerifyProgress, Status>>, Status> {
        let v1::VerifyRequest { table, name_at_most } = request;
        let state = self.cluster.state();
        let id = table_named(&state, &table.ok_or_else(table_missing)?)?;
        let known = state
            .schema()
            .table(id)
            .and_then(|table| Some((state.schema().keyspace(table.keyspace)?.clone(), table.clone())));
        let (keyspace, table) = known.ok_or_else(table_missing)?;
        Ok(Box::pin(self.verifier.verify(keyspace, table, name_at_most)))
    }
}
