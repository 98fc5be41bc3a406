//! Prepared statements, and the routing that their descriptions allow.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::time::Instant;
use trefoil_model::{PartitionKey, Token, Type};
use trefoil_proto::convert::value::to_bytes;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{Consistency, PrepareRequest, PrepareResponse};

use super::Query;
use super::page::heading;
use super::text::summary;
use super::values::Values;
use crate::client::{Client, RequestOptions};
use crate::error::{Error, Result};
use crate::row::Heading;
use crate::telemetry::{Access, Summary};

/// A statement that the cluster has checked; see [`Client::prepare`]. Keep it, and clone it cheaply. It works on every
/// node, also after a restart or a change of its table.
#[derive(Debug, Clone)]
pub struct Prepared {
    client: Client,
    text: Arc<str>,
    /// The keyspace of the names that have none.
    keyspace: String,
    descriptions: Arc<Descriptions>,
}

/// The descriptions that a prepared statement shares with its clones and executions.
#[derive(Debug)]
pub(super) struct Descriptions {
    /// The description from when the statement was prepared, which the application sees.
    pub(super) first: Arc<Description>,
    /// The latest description, which new executions start with.
    pub(super) latest: ArcSwap<Description>,
}

/// A statement as a node has described it.
#[derive(Debug)]
pub(super) struct Description {
    pub(super) id: Bytes,
    pub(super) columns_id: Bytes,
    pub(super) heading: Option<Arc<Heading>>,
    pub(super) variables: Option<Arc<Heading>>,
    /// The keyspace of its table.
    keyspace: String,
    /// The index, name and type of the marker of each partition key column; empty unless all have one.
    partition_key: Vec<(usize, String, Type)>,
    pub(super) is_idempotent: bool,
    /// Whether it is idempotent if all attempts share a request ID.
    pub(super) is_idempotent_with_id: bool,
    pub(super) is_read_only: bool,
}

impl Client {
    /// Prepares a CQL statement whose table names include their keyspaces.
    pub async fn prepare(&self, text: impl AsRef<str>) -> Result<Prepared> {
        self.prepare_in("", text).await
    }

    /// Like [`Client::prepare`], with the keyspace of the names that have none.
    pub async fn prepare_in(&self, keyspace: &str, text: impl AsRef<str>) -> Result<Prepared> {
        let text: Arc<str> = text.as_ref().into();
        let options = options_to_prepare();
        let deadline = self.shared.deadline(&options);

        let measurement = self
            .shared
            .measure(Access::Read, &options, || Summary { operation: "PREPARE", ..summary(&text, keyspace) });
        let result = measurement.cover(self.describe_statement(keyspace, &text, deadline)).await;
        let first = measurement.end(result)?;
        let descriptions = Arc::new(Descriptions { latest: ArcSwap::new(first.clone()), first });
        Ok(Prepared { client: self.clone(), text, keyspace: keyspace.to_owned(), descriptions })
    }

    pub(super) async fn describe_statement(
        &self,
        keyspace: &str,
        text: &str,
        deadline: Instant,
    ) -> Result<Arc<Description>> {
        let operation =
            || Op::Prepare(Box::new(PrepareRequest { text: text.to_owned(), keyspace: keyspace.to_owned() }));
        let options = options_to_prepare();
        match self.shared.execute_until(operation(), || Ok(operation()), None, &options, deadline).await? {
            Answer::Prepared(response) => Description::new(*response).map(Arc::new),
            other => Err(Error::unexpected(&other)),
        }
    }
}

/// The options of a PREPARE request. They use level ONE, so that a node of any region can answer.
fn options_to_prepare() -> RequestOptions {
    RequestOptions { consistency: Some(Consistency::One), ..RequestOptions::default() }
}

impl Prepared {
    /// Starts one execution.
    pub fn query(&self) -> Query {
        let query = Query::new(&self.client, self.text.clone());
        Query {
            prepared: Some(self.descriptions.latest.load_full()),
            descriptions: Some(self.descriptions.clone()),
            keyspace: self.keyspace.clone(),
            ..query
        }
    }

    /// The names and types of the bind markers in order, as they were when it was prepared.
    pub fn variables(&self) -> impl Iterator<Item = (&str, &Type)> {
        self.descriptions.first.variables.iter().flat_map(|variables| variables.columns())
    }

    /// The columns of a SELECT, as they were when it was prepared.
    pub fn heading(&self) -> Option<&Heading> {
        self.descriptions.first.heading.as_deref()
    }

    /// Whether it can safely run twice with the same timestamp. It cannot if it changes counters, lists, the schema or
    /// roles, or writes the result of a function such as `now()` or `uuid()`.
    ///
    /// If it can, the client retries it after an unknown outcome. A request ID also lets it retry `INSERT JSON` and
    /// statements that set or extend a list, unless [`Query::timestamp_us`] is set.
    pub fn is_idempotent(&self) -> bool {
        self.descriptions.latest.load().is_idempotent
    }
}

impl Description {
    fn new(response: PrepareResponse) -> Result<Description> {
        let variables = heading(response.variables)?;
        let marker = |index: &u32| {
            let (name, ty) = variables.as_ref()?.columns().nth(*index as usize)?;
            Some((*index as usize, name.to_owned(), ty.clone()))
        };
        let partition_key = response.partition_key_indexes.iter().map(marker).collect::<Option<Vec<_>>>();

        Ok(Description {
            id: response.id,
            columns_id: response.columns_id,
            heading: heading(response.columns)?,
            variables,
            keyspace: response.keyspace,
            partition_key: partition_key.unwrap_or_default(),
            is_idempotent: response.idempotent,
            is_idempotent_with_id: response.idempotent_with_request_id,
            is_read_only: response.read_only,
        })
    }

    /// The keyspace and token of the partition that these values select. Without them, any node gets the statement.
    pub(super) fn target(&self, values: &Values) -> Option<(&str, Token)> {
        if self.partition_key.is_empty() {
            return None;
        }

        let component = |(index, name, ty): &(usize, String, Type)| {
            let value = values.get(*index, name, self.variables.as_deref()?)?;
            to_bytes(value.clone(), ty).ok().flatten()
        };
        let components = self.partition_key.iter().map(component).collect::<Option<Vec<_>>>()?;
        let key = PartitionKey::encode(&components, self.partition_key.iter().map(|(_, _, ty)| ty)).ok()?;
        Some((&self.keyspace, key.token()))
    }
}
