//! Prepared statements, and the routing that their descriptions allow.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use trefoil::model::{PartitionKey, Token, Type, Value};
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{Consistency, PrepareRequest, PrepareResponse};

use super::Query;
use super::page::heading;
use crate::client::{Client, RequestOptions};
use crate::error::{Error, Result};
use crate::row::Heading;

/// A statement that the cluster has checked; see [`Client::prepare`]. Keep it, and clone it cheaply. It works on every
/// node, also after a restart or a change of its table.
#[derive(Debug, Clone)]
pub struct Prepared {
    client: Client,
    text: Arc<str>,
    /// The keyspace of the names that have none.
    keyspace: String,
    description: Arc<Description>,
}

/// A statement as a node has described it.
#[derive(Debug)]
pub(super) struct Description {
    pub(super) id: Bytes,
    pub(super) columns_id: Bytes,
    pub(super) heading: Option<Arc<Heading>>,
    variables: Option<Arc<Heading>>,
    /// The keyspace of its table.
    keyspace: String,
    /// The index, name and type of the marker of each partition key column; empty unless all have one.
    partition_key: Vec<(usize, String, Type)>,
    is_idempotent: bool,
}

impl Client {
    /// Prepares a CQL statement whose table names include their keyspaces.
    pub async fn prepare(&self, text: impl AsRef<str>) -> Result<Prepared> {
        self.prepare_in("", text).await
    }

    /// Like [`Client::prepare`], with the keyspace of the names that have none.
    pub async fn prepare_in(&self, keyspace: &str, text: impl AsRef<str>) -> Result<Prepared> {
        let (text, keyspace): (Arc<str>, String) = (text.as_ref().into(), keyspace.to_owned());
        let operation = || Op::Prepare(Box::new(PrepareRequest { text: text.to_string(), keyspace: keyspace.clone() }));
        // A node of any region can answer.
        let options = RequestOptions { consistency: Some(Consistency::One), ..RequestOptions::default() };
        let deadline = self.shared.deadline(&options);
        let description =
            match self.shared.execute_until(operation(), || Ok(operation()), None, &options, deadline).await? {
                Answer::Prepared(response) => Arc::new(Description::new(*response)?),
                other => return Err(Error::unexpected(&other)),
            };
        Ok(Prepared { client: self.clone(), text, keyspace, description })
    }
}

impl Prepared {
    /// Starts one execution.
    pub fn query(&self) -> Query {
        let query = Query::new(&self.client, self.text.clone(), self.is_idempotent());
        Query { prepared: Some(self.description.clone()), keyspace: self.keyspace.clone(), ..query }
    }

    /// The names and types of the bind markers, in order.
    pub fn variables(&self) -> impl Iterator<Item = (&str, &Type)> {
        self.description.variables.iter().flat_map(|variables| variables.columns())
    }

    /// The columns of a SELECT, as they were when it was prepared.
    pub fn heading(&self) -> Option<&Heading> {
        self.description.heading.as_deref()
    }

    /// Whether the client retries it after an unknown outcome. It does not if the statement changes counters, lists,
    /// the schema or roles, or writes the result of a function such as `now()` or `uuid()`.
    pub fn is_idempotent(&self) -> bool {
        self.description.is_idempotent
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
        })
    }

    /// The keyspace and token of the partition that these values select. Without them, any node gets the statement.
    pub(super) fn target(
        &self,
        values: &[Option<Value>],
        named_values: &BTreeMap<String, Option<Value>>,
    ) -> Option<(&str, Token)> {
        if self.partition_key.is_empty() {
            return None;
        }
        let component = |(index, name, ty): &(usize, String, Type)| {
            values.get(*index).or_else(|| named_values.get(name))?.as_ref()?.encode(ty).ok()
        };
        let components = self.partition_key.iter().map(component).collect::<Option<Vec<_>>>()?;
        let key = PartitionKey::encode(&components, self.partition_key.iter().map(|(_, _, ty)| ty)).ok()?;
        Some((&self.keyspace, key.token()))
    }
}
