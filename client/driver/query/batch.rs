//! Batches of CQL statements, each with its own values.

use trefoil_proto::v1::statement_batch::Kind;
use trefoil_proto::v1::{InvalidDetail, StatementBatch};

use super::Query;
use crate::client::Client;
use crate::error::Result;

/// The kinds of `BEGIN BATCH`; see [`Client::query_batch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BatchKind {
    /// Eventually either all statements are applied or none.
    Logged,
    /// Each partition succeeds or fails by itself.
    Unlogged,
    /// Unlogged, and only for counters.
    Counter,
}

/// The statements of a batch.
#[derive(Debug, Clone)]
pub(super) struct Batched {
    kind: BatchKind,
    pub(super) statements: Vec<Query>,
}

impl Client {
    /// Combines INSERT, UPDATE and DELETE statements, prepared or not, as `BEGIN BATCH` does. The batch goes to a
    /// replica of its first statement, and is retried after an unknown outcome only if each statement would be.
    ///
    /// Set the consistency levels, the timeout and the timestamp on the batch; those of the statements do not apply.
    pub fn query_batch(&self, kind: BatchKind, statements: impl IntoIterator<Item = Query>) -> Query {
        let statements: Vec<Query> = statements.into_iter().collect();
        let keyspace = statements.iter().map(|query| &query.keyspace).find(|name| !name.is_empty()).cloned();
        Query { keyspace: keyspace.unwrap_or_default(), batch: Some(Batched { kind, statements }), ..self.query("") }
    }
}

impl Batched {
    /// Refuses a batch that the request cannot express. `whole` is the batch's own query.
    pub(super) fn check(&self, whole: &Query) -> Result<()> {
        if !(whole.values.positional.is_empty() && whole.values.named.is_empty()) {
            return Err(InvalidDetail::new("a batch takes no values; bind them to its statements").into());
        }

        for (at, query) in self.statements.iter().enumerate() {
            let reason = if query.batch.is_some() {
                "a batch cannot contain a batch"
            } else if query.timestamp_us.is_some() {
                "a statement of a batch has a timestamp; set it on the batch, or write USING TIMESTAMP"
            } else if !query.keyspace.is_empty() && query.keyspace != whole.keyspace {
                "a batch has only one default keyspace; name the other tables as keyspace.table"
            } else {
                continue;
            };
            return Err(InvalidDetail::new(reason).op(at).into());
        }
        Ok(())
    }

    pub(super) fn to_wire(&self) -> StatementBatch {
        let kind = match self.kind {
            BatchKind::Logged => Kind::Logged,
            BatchKind::Unlogged => Kind::Unlogged,
            BatchKind::Counter => Kind::Counter,
        };
        StatementBatch { kind: kind.into(), statements: self.statements.iter().map(Query::statement).collect() }
    }
}
