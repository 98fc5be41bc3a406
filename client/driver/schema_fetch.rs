//! Schema fetches on behalf of requests: bounded in number and time, and shared.
//!
//! Every request misses the cache when a client starts or a table changes. A request joins only a fetch that has not
//! started yet, so it never gets a schema older than itself.

use std::sync::Arc;

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::Code;
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::convert::types::user_types_to_model;
use trefoil_proto::v1::schema_client::SchemaClient;
use trefoil_proto::v1::{self, DescribeRequest, InvalidDetail, Outcome};

use crate::client::{Client, RequestOptions};
use crate::error::{Error, Result};
use crate::retry::backoff;
use crate::schema::TableView;

/// The maximum number of schema refreshes for one request.
const RENEWALS_MAX: u32 = 10;

/// The maximum number of attempts of one schema fetch.
const FETCH_ATTEMPTS_MAX: u32 = 5;

/// The schema that one request uses, refreshed between its attempts.
#[derive(Debug)]
pub(crate) struct RequestSchema {
    pub(crate) view: Arc<TableView>,
    renewals: u32,
    /// Whether an attempt may have had an effect.
    doubtful: bool,
}

impl RequestSchema {
    pub(crate) fn new(view: Arc<TableView>) -> RequestSchema {
        RequestSchema { view, renewals: 0, doubtful: false }
    }

    /// Refreshes the schema if that may fix the error; otherwise returns the error.
    ///
    /// While a schema change propagates, the node that described the table may be ahead of or behind the node that
    /// serves the request. The request is then retried after a delay.
    pub(crate) async fn renew(&mut self, client: &Client, error: Error, deadline: Instant) -> Result<()> {
        self.doubtful |= error.is_schema_out_of_date() && error.outcome() == Outcome::Unknown;
        // A request that is invalid under the cached schema may be valid under the current one.
        let is_local = matches!(error, Error::Invalid(_));
        if !(is_local || error.is_schema_out_of_date()) || self.renewals >= RENEWALS_MAX || Instant::now() >= deadline {
            return Err(self.doubt(error));
        }

        self.renewals += 1;
        let fetched =
            Box::pin(client.fetch_table(&self.view.name(), Some(deadline))).await.map_err(|error| self.doubt(error))?;
        if fetched.reference == self.view.reference {
            if is_local {
                return Err(self.doubt(error));
            }
            unconstrained(sleep_until(deadline.min(Instant::now() + backoff(self.renewals, 1.0)))).await;
        }

        self.view = fetched;
        Ok(())
    }

    /// Gives `error` an unknown outcome if an earlier attempt may have had an effect.
    fn doubt(&self, error: Error) -> Error {
        if self.doubtful { error.with_unknown_outcome() } else { error }
    }
}

impl Client {
    /// Returns the schema of `keyspace.table` from the cache, and fetches it on a miss.
    pub async fn table(&self, name: &str) -> Result<Arc<TableView>> {
        self.table_until(name, None).await
    }

    /// [`Client::table`] within a request's deadline, or else within the client's timeout.
    pub(crate) async fn table_until(&self, name: &str, deadline: Option<Instant>) -> Result<Arc<TableView>> {
        if let Some(table) = self.shared.schema.tables.read().get(name) {
            return Ok(table.clone());
        }
        // Boxed, to keep the future of every request small.
        Box::pin(self.fetch_table(name, deadline)).await
    }

    /// Fetches the current schema of `keyspace.table` and updates the cache.
    pub async fn refresh_table(&self, name: &str) -> Result<Arc<TableView>> {
        let Some((keyspace, table)) = name.split_once('.') else {
            return Err(InvalidDetail::new(format!("`{name}` is not of the form keyspace.table")).into());
        };

        let described = self.describe_table(keyspace, table).await?;
        let found = described.tables.into_iter().find(|found| found.keyspace == keyspace && found.name == table);
        let Some(found) = found else {
            self.shared.schema.tables.write().remove(name);
            let invalid = InvalidDetail::new("there is no such table").table(keyspace, table);
            let error = Box::new(v1::Error::not_found(invalid));
            return Err(Error::Refused { error, outcome: Outcome::NotApplied, attempts: 1 });
        };

        let types = user_types_to_model(described.types)?;
        let view = Arc::new(TableView::new(found, &types)?);
        self.shared.schema.tables.write().insert(name.to_owned(), view.clone());
        Ok(view)
    }

    /// Asks a node for the schema of a table, and another node if that one is stopping. The answer is empty if there is
    /// no such table.
    async fn describe_table(&self, keyspace: &str, table: &str) -> Result<v1::DescribeResponse> {
        let mut attempts = 1;
        loop {
            let request = DescribeRequest { keyspace: keyspace.to_owned(), table: table.to_owned() };
            let mut client = SchemaClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let status = match client.describe(request).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if status.code() == Code::NotFound => return Ok(v1::DescribeResponse::default()),
                Err(status) => status,
            };

            // A closed connection shows as any of these.
            let is_lost = matches!(status.code(), Code::Unavailable | Code::Cancelled | Code::Unknown | Code::Internal);
            if !is_lost || attempts == FETCH_ATTEMPTS_MAX {
                return Err(Error::from_status(&status));
            }

            unconstrained(sleep(backoff(attempts, 1.0))).await;
            attempts += 1;
        }
    }

    /// [`Client::refresh_table`], shared with concurrent callers. Without a deadline the client's timeout applies.
    pub(crate) async fn fetch_table(&self, name: &str, deadline: Option<Instant>) -> Result<Arc<TableView>> {
        let started = Instant::now();
        let fetches = &self.shared.schema.fetches;
        let deadline = deadline.unwrap_or_else(|| self.shared.deadline(&RequestOptions::default()));
        let fetch = fetches.next.lock().entry(name.to_owned()).or_default().clone();

        let run = || async {
            let _permit = fetches.permits.acquire().await;
            fetches.next.lock().remove(name);
            // Boxed, so that callers that only wait stay small.
            Box::pin(self.refresh_table(name)).await
        };

        // Exempt from the cooperative budget for the reason given at `Shared::execute_until`.
        unconstrained(timeout_at(deadline, fetch.get_or_init(run))).await.cloned().unwrap_or_else(|_| {
            let reason = format!("no node returned the schema of {name} in time");
            Err(Error::NoAnswer { outcome: Outcome::NotApplied, waited: started.elapsed(), attempts: 0, reason })
        })
    }
}
