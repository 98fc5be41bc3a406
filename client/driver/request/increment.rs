//! Counter increments. They are not idempotent, so they are never retried after an unknown outcome.

use std::time::Duration;

use tokio::time::Instant;
use trefoil_model::Value;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{Consistency, CounterAdd, IncrementRequest, InvalidDetail, WriteResult};

use crate::client::{Client, RequestOptions};
use crate::error::{Error, Result};
use crate::request::place::{Equal, OfKey, locate};
use crate::retry::Repetition;
use crate::schema::TableView;
use crate::schema_fetch::RequestSchema;
use crate::telemetry::{Access, Summary};
use crate::value::IntoValue;

/// An increment of one or more counters of one row. Created by [`Client::increment`].
///
/// Applying it twice counts twice, so the client retries it only if it certainly was not applied. After an unknown
/// outcome ([`Error::outcome`]) there is no way to tell whether it was counted.
#[derive(Debug, Clone)]
#[must_use = "an increment does nothing until it is sent"]
pub struct Increment {
    client: Client,
    table: String,
    key: Vec<(String, Option<Value>)>,
    adds: Vec<CounterAdd>,
    options: RequestOptions,
}

impl Client {
    /// Builds an increment of counters in one row of `keyspace.table`. With only the partition key, it increments
    /// static counters.
    pub fn increment(&self, table: impl Into<String>) -> Increment {
        let options = RequestOptions { repetition: Repetition::Unsafe, ..RequestOptions::default() };
        Increment { client: self.clone(), table: table.into(), key: Vec::new(), adds: Vec::new(), options }
    }
}

impl Increment {
    /// Sets a primary key column.
    pub fn key(mut self, column: impl Into<String>, value: impl IntoValue) -> Increment {
        self.key.push((column.into(), value.into_value()));
        self
    }

    /// Adds `add` to a counter column. A negative number subtracts.
    pub fn add(mut self, column: impl Into<String>, add: i64) -> Increment {
        self.adds.push(CounterAdd { column: column.into(), add });
        self
    }

    /// Overrides the client's consistency level.
    pub fn consistency(mut self, consistency: Consistency) -> Increment {
        self.options.consistency = Some(consistency);
        self
    }

    /// Overrides the client's timeout, which covers all attempts.
    pub fn timeout(mut self, timeout: Duration) -> Increment {
        self.options.timeout = Some(timeout);
        self
    }

    /// Has the cluster record a trace; see [`Client::traces`].
    pub fn traced(mut self) -> Increment {
        self.options.is_traced = true;
        self
    }

    /// Sends the increment and waits until the consistency level is met.
    pub async fn send(self) -> Result<WriteResult> {
        let measurement =
            self.client.shared.measure(Access::Write, &self.options, || Summary::new("UPDATE", &self.table));
        let result = measurement.cover(self.execute()).await;
        measurement.end(result)
    }

    async fn execute(&self) -> Result<WriteResult> {
        let deadline = self.client.shared.deadline(&self.options);
        let mut schema = RequestSchema::new(self.client.table_until(&self.table, Some(deadline)).await?);
        loop {
            match self.send_to(&schema.view, deadline).await {
                // Refresh the schema and retry only if the increment certainly was not applied.
                Err(error) if error.outcome() == trefoil_proto::v1::Outcome::NotApplied => {
                    schema.renew(&self.client, error, deadline).await?;
                }
                result => return result,
            }
        }
    }

    async fn send_to(&self, view: &TableView, deadline: Instant) -> Result<WriteResult> {
        let key: OfKey<Equal<'_>> = self.key.iter().map(|(name, value)| (name.as_str(), value)).collect();
        let located = locate(view, &key, &[])?;
        let Some((key, partition)) = located.partition else {
            return Err(view.place(InvalidDetail::new("the partition key is missing")));
        };

        let shared = &self.client.shared;
        let id = shared.next_request_id();
        let op = || {
            Op::Increment(Box::new(IncrementRequest {
                options: Some(shared.options(id, &self.options, None)),
                table: Some(view.reference.clone()),
                partition: partition.clone(),
                clustering: located.prefix.clone(),
                adds: self.adds.clone(),
            }))
        };

        let target = Some((view.keyspace.as_str(), key.token()));
        match shared.execute_until(op(), || Ok(op()), target, &self.options, deadline).await? {
            Answer::Write(result) => Ok(result),
            other => Err(Error::unexpected(&other)),
        }
    }
}
