//! The prepared statements of a node. A statement has the same ID on all nodes, and a driver prepares it again on a node
//! that does not know it.

use std::sync::Arc;

use bytes::Bytes;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use ring::digest;
use trefoil::metadata::ClusterState;
use trefoil_cql::execution::ColumnSpec;
use trefoil_cql::native::{self, Metadata, Response};
use trefoil_cql::statement::{self, Plan, Statement};
use trefoil_cql::{Error, ErrorKind};

/// The longest text that can be prepared, in bytes.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The estimated memory of all statements.
const CACHE_BYTES: u64 = 128 << 20;

/// The estimate for one statement: a constant, and an amount for each byte of its text and for each column.
const STATEMENT_BYTES: usize = 2 << 10;
const BYTES_PER_TEXT_BYTE: usize = 16;
const BYTES_PER_COLUMN: usize = 256;

/// The cache takes no entry that is nearly as heavy as a shard.
const SHARDS: usize = 4;
const WEIGHT_MAX: u64 = CACHE_BYTES / SHARDS as u64 / 2;

type Id = [u8; 16];

/// Prepared statements by ID.
pub(crate) struct PreparedCache(Cache<Id, Arc<Prepared>, Memory>);

/// A prepared statement.
pub(crate) struct Prepared {
    pub(crate) id: Id,
    text: String,
    /// The keyspace in use, if the statement depends on it.
    pub(crate) keyspace: Option<String>,
    /// Identifies the columns of its result.
    pub(crate) metadata_id: Id,
    pub(crate) statement: Arc<Statement>,
}

#[derive(Clone)]
struct Memory;

impl Weighter<Id, Arc<Prepared>> for Memory {
    fn weight(&self, _: &Id, prepared: &Arc<Prepared>) -> u64 {
        let columns = prepared.statement.variables.len() + columns(&prepared.statement).len();
        let bytes = STATEMENT_BYTES + prepared.text.len() * BYTES_PER_TEXT_BYTE + columns * BYTES_PER_COLUMN;
        WEIGHT_MAX.min(bytes as u64)
    }
}

impl PreparedCache {
    pub(crate) fn new() -> PreparedCache {
        let mut options = OptionsBuilder::new();
        options.shards(SHARDS).weight_capacity(CACHE_BYTES).estimated_items_capacity(10_000);
        let options = options.build().expect("the options are constants, and valid");
        PreparedCache(Cache::with_options(options, Memory, DefaultHashBuilder::default(), DefaultLifecycle::default()))
    }

    pub(super) fn insert(&self, prepared: Prepared) -> Arc<Prepared> {
        let prepared = Arc::new(prepared);
        self.0.insert(prepared.id, prepared.clone());
        prepared
    }

    /// The statement with this ID. Its tables may have changed since it was prepared.
    pub(super) fn get(&self, id: &[u8]) -> Result<Arc<Prepared>, Error> {
        Id::try_from(id).ok().and_then(|id| self.0.get(&id)).ok_or_else(|| unprepared(id))
    }

    /// Resolves a statement again after its tables have changed. If its variables or result columns have changed too,
    /// the client must prepare it again to learn them.
    pub(super) fn refresh(&self, old: &Prepared, state: &ClusterState) -> Result<Arc<Prepared>, Error> {
        match Prepared::new(state, old.keyspace.as_deref(), &old.text) {
            Ok(new) if new.metadata_id == old.metadata_id && new.statement.variables == old.statement.variables => {
                Ok(self.insert(new))
            }
            _ => {
                self.0.remove(&old.id);
                Err(unprepared(&old.id))
            }
        }
    }
}

impl Prepared {
    /// Prepares `text` for a connection that uses `keyspace`.
    pub(super) fn new(state: &ClusterState, keyspace: Option<&str>, text: &str) -> Result<Prepared, Error> {
        if text.len() > TEXT_BYTES_MAX {
            let length = text.len();
            return Err(Error::invalid(format!(
                "a prepared statement may have {TEXT_BYTES_MAX} bytes, but this one has {length}; bind its large values"
            )));
        }
        // Drivers expect a statement that names its keyspaces to keep its ID when the connection's keyspace changes.
        let (statement, keyspace) = match statement::prepare(state, None, text) {
            Ok(statement) if !matches!(statement.plan, Plan::Admin(_)) => (statement, None),
            _ => (statement::prepare(state, keyspace, text)?, keyspace),
        };
        let mut hash = digest::Context::new(&digest::SHA256);
        // Neither part can contain this byte, which is not UTF-8.
        [keyspace.unwrap_or("").as_bytes(), &[0xFF][..], text.as_bytes()]
            .into_iter()
            .for_each(|part| hash.update(part));
        let mut id = Id::default();
        id.copy_from_slice(&hash.finish().as_ref()[..size_of::<Id>()]);
        let (text, keyspace) = (text.to_owned(), keyspace.map(str::to_owned));
        let metadata_id = native::metadata_id(columns(&statement));
        Ok(Prepared { id, text, keyspace, metadata_id, statement: Arc::new(statement) })
    }

    /// The response to PREPARE.
    pub(crate) fn response(&self) -> Response<'_> {
        Response::Prepared(native::Prepared {
            id: self.id,
            metadata_id: self.metadata_id,
            variables: &self.statement.variables,
            partition_key: &self.statement.partition_key_indexes,
            columns: columns(&self.statement),
        })
    }

    /// How to describe the rows to a client that has the metadata `known`, or any in version 4.
    pub(crate) fn metadata(&self, known: Option<&[u8]>, may_skip: bool) -> Metadata {
        let Plan::Select(select) = &self.statement.plan else { return Metadata::Full };
        match known {
            Some(known) if known != self.metadata_id => Metadata::Changed(self.metadata_id),
            // This may be `SELECT *`, prepared before a column was added or dropped.
            None if select.columns().len() == select.table().columns.len() => Metadata::Full,
            _ if may_skip => Metadata::Skipped,
            _ => Metadata::Full,
        }
    }
}

fn columns(statement: &Statement) -> &[ColumnSpec] {
    statement.columns().map_or(&[], |columns| columns)
}

fn unprepared(id: &[u8]) -> Error {
    let kind = ErrorKind::Unprepared { id: Bytes::copy_from_slice(id) };
    Error::new(kind, "this node does not know the prepared statement, or its table has changed; prepare it again")
}
