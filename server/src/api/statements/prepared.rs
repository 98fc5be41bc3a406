//! The prepared statements of a node. A statement has the same ID on all nodes, and a driver prepares it again on a node
//! that does not know it.
//!
//! Drivers then insist on the same ID, and go on encoding values by the types that they learned first. So an ID must
//! change when those types do, and never otherwise: it is a hash of the text, whose second half also depends on the
//! columns that have come back with another type.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use aws_lc_rs::digest;
use bytes::Bytes;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use trefoil_cql::execution::ColumnSpec;
use trefoil_cql::native::{self, Metadata, Response};
use trefoil_cql::statement::{Plan, Statement};
use trefoil_cql::{Error, ErrorKind, syntax};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Table, Type};

use crate::coordinate::workload::Shaped;
use crate::metadata_log::RetiredTypes;

/// The longest text that can be prepared, in bytes.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The limit on the estimated memory of all cached statements.
const CACHE_BYTES: u64 = 128 << 20;

/// The estimate for one statement: a constant, and an amount for each byte of its text and for each column.
const STATEMENT_BYTES: usize = 2 << 10;
const BYTES_PER_TEXT_BYTE: usize = 16;
const BYTES_PER_COLUMN: usize = 256;

/// The cache rejects an entry whose weight is close to a shard's capacity, so weights are capped.
const SHARDS: usize = 4;
const WEIGHT_MAX: u64 = CACHE_BYTES / SHARDS as u64 / 2;

pub(crate) type Id = [u8; 16];

/// The part of an ID that depends only on the text and the keyspace.
pub(crate) fn text_id(id: &[u8]) -> Option<[u8; 8]> {
    id.first_chunk().copied()
}

/// Converts between an ID and its alias, which a client gets if the result columns are withheld.
pub(crate) fn alias(mut id: Id) -> Id {
    id[15] ^= 1;
    id
}

/// Prepared statements by ID.
pub(crate) struct PreparedCache {
    statements: Cache<Id, Arc<Prepared>, Memory>,
    retired: Arc<ArcSwap<RetiredTypes>>,
}

/// A prepared statement.
pub(crate) struct Prepared {
    pub(crate) id: Id,
    pub(super) text: String,
    /// The keyspace in use, if the statement depends on it.
    pub(crate) keyspace: Option<String>,
    /// Identifies the columns of its result.
    pub(crate) metadata_id: Id,
    pub(crate) statement: Arc<Shaped>,
    /// Whether the text has had another ID, because its variables may have had other types.
    pub(crate) is_retyped: bool,
    /// Whether its result may have had other columns under the same ID.
    pub(crate) had_other_columns: bool,
    /// The digest of the former types that it was prepared with.
    retired: u64,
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
    pub(crate) fn new(retired: Arc<ArcSwap<RetiredTypes>>) -> PreparedCache {
        let mut options = OptionsBuilder::new();
        options.shards(SHARDS).weight_capacity(CACHE_BYTES).estimated_items_capacity(10_000);
        let options = options.build().expect("the options are constants, and valid");
        let statements =
            Cache::with_options(options, Memory, DefaultHashBuilder::default(), DefaultLifecycle::default());
        PreparedCache { statements, retired }
    }

    /// Prepares `text` for a connection that uses `keyspace`, without inserting it.
    pub(super) fn prepare(&self, state: &ClusterState, keyspace: Option<&str>, text: &str) -> Result<Prepared, Error> {
        Prepared::new(state, &self.retired.load(), keyspace, text)
    }

    pub(super) fn insert(&self, prepared: Prepared) -> Arc<Prepared> {
        let prepared = Arc::new(prepared);
        self.statements.insert(prepared.id, prepared.clone());
        prepared
    }

    /// The statement with this ID or alias, resolved against `state`.
    pub(super) fn get(&self, id: &[u8], state: &ClusterState) -> Result<Arc<Prepared>, Error> {
        let lookup = |id: Id| self.statements.get(&id).or_else(|| self.statements.get(&alias(id)));
        let found = Id::try_from(id).ok().and_then(lookup).ok_or_else(|| unprepared(id))?;
        let is_current = found.statement.is_current(state) && found.retired == self.retired.load().digest();
        if is_current { Ok(found) } else { self.refresh(&found, state).ok_or_else(|| unprepared(id)) }
    }

    /// Resolves a statement again after its tables have changed. If its variables or result columns have changed too,
    /// the client must prepare it again to learn them.
    fn refresh(&self, old: &Prepared, state: &ClusterState) -> Option<Arc<Prepared>> {
        match self.prepare(state, old.keyspace.as_deref(), &old.text) {
            Ok(new)
                if (new.id, new.metadata_id) == (old.id, old.metadata_id)
                    && new.statement.variables == old.statement.variables =>
            {
                Some(self.insert(new))
            }
            _ => {
                self.statements.remove(&old.id);
                None
            }
        }
    }
}

impl Prepared {
    fn new(
        state: &ClusterState,
        retired: &RetiredTypes,
        keyspace: Option<&str>,
        text: &str,
    ) -> Result<Prepared, Error> {
        if text.len() > TEXT_BYTES_MAX {
            let length = text.len();
            return Err(Error::invalid(format!(
                "a prepared statement may have {TEXT_BYTES_MAX} bytes, but this one has {length}; bind its large values"
            )));
        }

        // Drivers expect a statement that names its keyspaces to keep its ID when the connection's keyspace changes.
        let (statement, keyspace) = match Shaped::prepare(state, None, text) {
            Ok(statement) if !matches!(statement.plan, Plan::Admin(_)) => (statement, None),
            _ => (Shaped::prepare(state, keyspace, text)?, keyspace),
        };

        let mut id = id_of(keyspace, text);
        let change = change_of_variables(&statement, text, retired);
        for (byte, change) in id[8..].iter_mut().zip(change.unwrap_or(0).to_le_bytes()) {
            *byte ^= change;
        }

        let is_retyped = change.is_some();
        let had_other_columns = had_other_columns(&statement, retired);
        let text = text.to_owned();
        let keyspace = keyspace.map(str::to_owned);
        let metadata_id = native::metadata_id(columns(&statement));
        let statement = Arc::new(statement);
        let retired = retired.digest();
        Ok(Prepared { id, text, keyspace, metadata_id, statement, is_retyped, had_other_columns, retired })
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

    /// How to describe the rows to a client that has the metadata ID `known`, which is `None` before version 5.
    pub(crate) fn metadata(&self, known: Option<&[u8]>, may_skip: bool) -> Metadata {
        let Plan::Select(select) = &self.statement.plan else { return Metadata::Full };
        match known {
            Some(known) if known != self.metadata_id => Metadata::Changed(self.metadata_id),
            // This may be `SELECT *`, prepared before a column was added or dropped.
            None if select.columns().len() == select.table().columns.len() => Metadata::Full,
            None if self.had_other_columns => Metadata::Full,
            _ if may_skip => Metadata::Skipped,
            _ => Metadata::Full,
        }
    }
}

/// The ID of a text whose variables have never had other types.
fn id_of(keyspace: Option<&str>, text: &str) -> Id {
    let mut hash = digest::Context::new(&digest::SHA256);
    // Neither part can contain this byte, which is not UTF-8.
    for part in [keyspace.unwrap_or("").as_bytes(), &[0xFF][..], text.as_bytes()] {
        hash.update(part);
    }

    let mut id = Id::default();
    id.copy_from_slice(&hash.finish().as_ref()[..size_of::<Id>()]);
    id
}

/// A hash of the changed column types that the statement's variables may depend on, if there are any.
fn change_of_variables(statement: &Statement, text: &str, retired: &RetiredTypes) -> Option<u64> {
    statement.variables.first()?;
    let tables: BTreeMap<_, (&str, &Table)> = match &statement.plan {
        Plan::Select(select) => [(select.table().id, (select.keyspace(), &**select.table()))].into(),
        plan => plan.modifications().iter().map(|it| (it.table().id, (it.keyspace(), &**it.table()))).collect(),
    };

    let names: &BTreeSet<String> = &syntax::names_near_markers(text);
    let changes = tables.into_values().flat_map(|(keyspace, table)| {
        let named = table.columns.iter().filter(move |column| names.contains(&column.name));
        named.filter_map(move |column| retired.change_of(keyspace, table, column))
    });
    changes.reduce(u64::wrapping_add)
}

fn had_other_columns(statement: &Statement, retired: &RetiredTypes) -> bool {
    let Plan::Select(select) = &statement.plan else { return false };
    let keyspace = select.keyspace();
    let table = select.table();
    let mut is_user_type = |ty: &Type| matches!(ty, Type::User { .. });
    // `SELECT *` follows the columns of its table, and a user-defined type can gain fields.
    let can_grow = select.columns().len() == table.columns.len()
        || select.columns().iter().any(|column| column.ty.any(&mut is_user_type));
    match can_grow {
        true => table.version > 1 || table.columns.iter().any(|column| retired.knows(keyspace, table, column)),
        false => table.columns.iter().any(|column| retired.change_of(keyspace, table, column).is_some()),
    }
}

fn columns(statement: &Statement) -> &[ColumnSpec] {
    statement.columns().map_or(&[], |columns| columns)
}

/// The error for values that were encoded for a statement's former ID.
pub(crate) fn retyped() -> Error {
    Error::invalid(
        "a column of this statement has another type than when it was prepared; prepare it again in the application",
    )
}

/// The error that makes a driver prepare a statement again.
pub(crate) fn unprepared(id: &[u8]) -> Error {
    let kind = ErrorKind::Unprepared { id: Bytes::copy_from_slice(id) };
    Error::new(kind, "this node does not know the prepared statement, or its table has changed; prepare it again")
}
