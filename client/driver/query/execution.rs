//! Sends the request for one page of a statement or batch, and decides whether it may be retried.

use bytes::Bytes;
use tokio::time::Instant;
use trefoil_model::Token;
use trefoil_proto::v1::cql_client::CqlClient;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{BatchedStatement, ExecuteRequest, RowForm, SerialConsistency};

use super::batch::Batched;
use super::text::{alters_role, only_reads, summary};
use super::{Query, QueryPage};
use crate::client::RequestOptions;
use crate::error::{Error, Result};
use crate::retry::Repetition;
use crate::telemetry::{Access, Summary};

impl Query {
    pub(super) async fn fetch(&mut self) -> Result<QueryPage> {
        let shared = self.client.shared.clone();
        let access = if self.is_read() { Access::Read } else { Access::Write };
        let measurement = shared.measure(access, &self.options, || match &self.batch {
            Some(batch) => Summary::batch(batch.statements.len()),
            None => summary(&self.text, &self.keyspace),
        });
        let result = measurement.cover(self.execute()).await;
        measurement.end(result)
    }

    async fn execute(&mut self) -> Result<QueryPage> {
        let deadline = self.client.shared.deadline(&self.options);
        if let Some(batch) = &self.batch {
            batch.check(self)?;
        }
        if self.statements().iter().any(Query::lacks_types) {
            Box::pin(self.prepare_where(Query::lacks_types, deadline)).await?;
        }

        let result = self.resolve_and_send(deadline).await;
        if let Err(error) = &result
            && Box::pin(self.refresh_types_after(error, deadline)).await
        {
            return Box::pin(self.resolve_and_send(deadline)).await;
        }
        result
    }

    async fn resolve_and_send(&self, deadline: Instant) -> Result<QueryPage> {
        let resolved = self.resolved()?;
        resolved.send_resolved(deadline).await
    }

    async fn send_resolved(&self, deadline: Instant) -> Result<QueryPage> {
        // The node derives list positions from a request ID only with a timestamp near the present.
        let may_have_id = self.timestamp_us.is_none();
        let is_safe = self.may_retry(may_have_id);
        // Every retryable write gets a request ID, because a column may have become a list since the statement was
        // prepared.
        let needs_id = may_have_id && is_safe && !self.is_read();
        let id = if needs_id { Bytes::copy_from_slice(&rand::random::<[u8; 16]>()) } else { Bytes::new() };

        let shared = &self.client.shared;
        let timestamp_us = self.timestamp_us.unwrap_or_else(|| shared.next_timestamp());
        if alters_role(&self.text) {
            return Box::pin(self.send_unary(timestamp_us, deadline)).await;
        }

        let target = self.statements().first().and_then(Query::target);
        let serial = [self.serial_read, self.serial_consistency];
        let options = RequestOptions {
            repetition: if is_safe { Repetition::Safe } else { Repetition::Unsafe },
            may_be_slow: target.is_none() || !is_safe,
            serial: serial.into_iter().find(|level| *level != SerialConsistency::Unspecified),
            ..self.options
        };

        let operation = || Op::Execute(Box::new(self.request(timestamp_us, id.clone())));
        match shared.execute_until(operation(), || Ok(operation()), target, &options, deadline).await? {
            Answer::Executed(response) => {
                QueryPage::new(*response, self.prepared.as_deref().and_then(|prepared| prepared.heading.as_ref()))
            }
            other => Err(Error::unexpected(&other)),
        }
    }

    /// The statements of a batch, or else this one.
    pub(super) fn statements(&self) -> &[Query] {
        self.batch.as_ref().map_or(std::slice::from_ref(self), |batch| batch.statements.as_slice())
    }

    pub(super) fn target(&self) -> Option<(&str, Token)> {
        self.prepared.as_ref()?.target(&self.values)
    }

    fn is_read(&self) -> bool {
        self.prepared.as_ref().is_some_and(|prepared| prepared.is_read_only) || only_reads(&self.text)
    }

    fn is_idempotent(&self, has_id: bool) -> bool {
        match &self.prepared {
            Some(prepared) => prepared.is_idempotent || (has_id && prepared.is_idempotent_with_id),
            None => only_reads(&self.text),
        }
    }

    /// Whether the query may be retried after an unknown outcome.
    fn may_retry(&self, has_id: bool) -> bool {
        match (self.repetition, &self.batch) {
            (Some(chosen), _) => chosen == Repetition::Safe,
            (None, Some(batch)) => batch.statements.iter().all(|query| query.may_retry(has_id)),
            (None, None) => self.is_idempotent(has_id),
        }
    }

    /// Sends the statement in a unary call. A change of the caller's own password would end its Pipe before the answer
    /// arrives.
    async fn send_unary(&self, timestamp_us: i64, deadline: Instant) -> Result<QueryPage> {
        let mut stub = CqlClient::new(self.client.any_channel().await?);
        let mut request = tonic::Request::new(self.request(timestamp_us, Bytes::new()));
        request.set_timeout(deadline.duration_since(Instant::now()));
        let response = stub.execute(request).await;
        QueryPage::new(response.map_err(|status| Error::from_status(&status))?.into_inner(), None)
    }

    /// The statement in its wire form. The text accompanies a prepared ID, so that a node that does not know the ID
    /// needs no second request.
    pub(super) fn statement(&self) -> BatchedStatement {
        let prepared_id = self.prepared.as_ref().map(|prepared| prepared.id.clone()).unwrap_or_default();
        BatchedStatement { text: self.text.to_string(), prepared_id, ..self.values.to_wire() }
    }

    fn request(&self, timestamp_us: i64, request_id: Bytes) -> ExecuteRequest {
        let BatchedStatement { text, prepared_id, values, named_values, unset } = self.statement();
        let has_id = !request_id.is_empty();
        let is_described_safe = self.statements().iter().all(|query| query.is_idempotent(has_id));

        ExecuteRequest {
            expects_idempotent: is_described_safe && self.may_retry(has_id),
            text,
            prepared_id,
            keyspace: self.keyspace.clone(),
            values,
            named_values,
            unset,
            batch: self.batch.as_ref().map(Batched::to_wire),
            consistency: self.client.shared.consistency(&self.options).into(),
            default_timestamp_us: Some(timestamp_us),
            request_id,
            observed_stamp: self.client.observed_stamp(),
            page_rows: self.page_rows,
            unpaged: self.is_unpaged,
            paging_state: self.paging_state.clone(),
            row_form: RowForm::Raw.into(),
            packs_rows: true,
            columns_id: self.prepared.as_ref().map(|prepared| prepared.columns_id.clone()).unwrap_or_default(),
            serial_consistency: self.serial_consistency.into(),
            serial_read: self.serial_read.into(),
            trace: self.options.is_traced,
            traceparent: self.client.shared.traceparent(),
        }
    }
}
