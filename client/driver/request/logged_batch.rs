//! Logged batches: writes to several partitions that are eventually all applied, or none.

use std::collections::BTreeMap;

use tokio::time::Instant;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{BatchRequest, Options, Outcome, WriteResult};

use crate::error::{Error, Result};
use crate::request::write::{Batch, at_index};
use crate::schema_fetch::RequestSchema;
use crate::telemetry::{Access, Summary};

impl Batch {
    /// Sends the writes as a logged batch: eventually all of them are applied or none, even if nodes fail. A reader can
    /// see some before others. After an error with an unknown outcome ([`Error::outcome`]), the batch may still be
    /// applied as a whole.
    pub async fn send_logged(self) -> Result<WriteResult> {
        let measurement =
            self.client.shared.measure(Access::Write, &self.options, || Summary::batch(self.writes.len()));
        let result = measurement.cover(self.execute_logged()).await;
        measurement.end(result)
    }

    async fn execute_logged(&self) -> Result<WriteResult> {
        // The ID and timestamp are fixed once, so that a retry is the same write.
        let shared = &self.client.shared;
        let id = self.request_id.unwrap_or_else(|| shared.next_request_id());
        let options = shared.options(id, &self.options, Some(shared.next_timestamp()));
        let deadline = shared.deadline(&self.options);

        let mut schemas = BTreeMap::new();
        for write in &self.writes {
            if !schemas.contains_key(write.table.as_str()) {
                let view = self.client.table_until(&write.table, Some(deadline)).await?;
                schemas.insert(write.table.as_str(), RequestSchema::new(view));
            }
        }

        let error = match self.send_logged_to(&schemas, &options, deadline).await {
            Err(error) if error.is_schema_out_of_date() || matches!(error, Error::Invalid(_)) => error,
            result => return result,
        };

        // Any of the cached tables may be stale. If the first attempt may have been applied, the error of the second
        // must report an unknown outcome too.
        let is_doubtful = error.outcome() != Outcome::NotApplied;
        let retry = async {
            for (table, schema) in &mut schemas {
                *schema = RequestSchema::new(self.client.fetch_table(table, Some(deadline)).await?);
            }
            self.send_logged_to(&schemas, &options, deadline).await
        };
        Box::pin(retry).await.map_err(|error| if is_doubtful { error.with_unknown_outcome() } else { error })
    }

    async fn send_logged_to(
        &self,
        schemas: &BTreeMap<&str, RequestSchema>,
        options: &Options,
        deadline: Instant,
    ) -> Result<WriteResult> {
        let operation = || -> Result<_> {
            let mut target = None;
            let mut mutations = Vec::with_capacity(self.writes.len());
            for (at, write) in self.writes.iter().enumerate() {
                let view = &schemas[write.table.as_str()].view;
                let (token, mutation) = write.build(view).map_err(|error| at_index(error, at))?;
                target.get_or_insert((view.keyspace.as_str(), token));
                mutations.push(mutation);
            }
            Ok((target, Op::LoggedBatch(Box::new(BatchRequest { options: Some(options.clone()), mutations }))))
        };

        let (target, op) = operation()?;
        let again = || operation().map(|(_, op)| op);
        match self.client.shared.execute_until(op, again, target, &self.options, deadline).await? {
            Answer::Write(result) => Ok(result),
            other => Err(Error::unexpected(&other).with_unknown_outcome()),
        }
    }
}
