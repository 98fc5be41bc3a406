//! The result of a CQL statement.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_proto::convert::types::result_column_to_model;
use trefoil_proto::v1::{ExecuteResponse, ResultColumn, SchemaChange};

use crate::error::{Error, Result};
use crate::row::{Heading, Row, packed};

/// The result of a statement, or one page of it.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct QueryPage {
    /// The kind of result.
    pub kind: ResultKind,
    /// The rows. A page can be short or empty even if more pages follow.
    pub rows: Vec<Row>,
    /// Warnings of the node, for example about guardrails.
    pub warnings: Vec<String>,
    /// Where the next page starts, for [`Query::paging_state`](crate::Query::paging_state); `None` on the last page.
    pub paging_state: Option<Bytes>,
    /// After [`Query::traced`](crate::Query::traced): the ID for [`Client::trace`](crate::Client::trace).
    pub trace_id: Option<String>,
}

/// The kind of a statement's result.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum ResultKind {
    /// Nothing, as after a write.
    Done,
    /// Rows with these columns.
    Rows(Arc<Heading>),
    /// The keyspace of a USE, which exists. The client does not remember it: pass it to
    /// [`Query::keyspace`](crate::Query::keyspace).
    Keyspace(String),
    /// The statement has changed the schema.
    SchemaChange(SchemaChange),
}

impl QueryPage {
    /// Converts a response. `known` is the heading of a prepared SELECT, which the node omits while it is unchanged.
    pub(super) fn new(response: ExecuteResponse, known: Option<&Arc<Heading>>) -> Result<QueryPage> {
        let ExecuteResponse { columns, rows: found, paging_state, warnings, keyspace, schema_change, trace_id, .. } =
            response;

        let mut rows = Vec::new();
        let kind = match (heading(columns)?.or_else(|| known.cloned()), schema_change) {
            (Some(heading), _) if !response.packed_rows.is_empty() => {
                rows = packed::unpack(&heading, response.packed_rows)?;
                ResultKind::Rows(heading)
            }
            (Some(heading), _) => {
                rows = found.into_iter().map(|row| Row::of_values(&heading, row.values)).collect::<Result<_>>()?;
                ResultKind::Rows(heading)
            }
            (None, Some(change)) => ResultKind::SchemaChange(change),
            (None, None) if keyspace.is_empty() => ResultKind::Done,
            (None, None) => ResultKind::Keyspace(keyspace),
        };

        let paging_state = Some(paging_state).filter(|state| !state.is_empty());
        Ok(QueryPage { kind, rows, warnings, paging_state, trace_id: Some(trace_id).filter(|id| !id.is_empty()) })
    }
}

/// The names and types of columns or bind markers; `None` if there are none.
pub(super) fn heading(columns: Vec<ResultColumn>) -> Result<Option<Arc<Heading>>> {
    if columns.is_empty() {
        return Ok(None);
    }
    let columns = columns.into_iter().map(result_column_to_model).collect::<Result<_, _>>();
    let columns = columns.map_err(|invalid| Error::Column { column: invalid.column, reason: invalid.reason })?;
    Ok(Some(Arc::new(Heading::of_columns(columns))))
}
