//! PREPARE of a statement on a table that the role may not see.
//!
//! Cassandra prepares it, and checks the rights when it runs. Applications rely on that when they prepare all their
//! statements at the start. Drivers keep the types that they learn first, so the native port describes the variables
//! and result columns that the text names. It withholds the columns of `SELECT *`, which are the table's definition,
//! unless `auth.cassandra_rights` is on.
//!
//! **Invariant:** a request shows by itself that its client lacks the columns: by its metadata ID in version 5, and
//! before that by an alias of the statement's ID. Nothing depends on what a connection or a node remembers.

use std::sync::Arc;

use trefoil_cql::native::{self, ProtocolVersion, Response};
use trefoil_cql::{statement, syntax};
use trefoil_meta::metadata::{ClusterState, Object};

use super::prepared::{Prepared, PreparedCache, alias};
use super::rights::check_references;
use crate::auth::Call;

/// A prepared statement on a hidden table.
pub(crate) struct Placeholder {
    pub(crate) prepared: Arc<Prepared>,
    pub(crate) withholds_columns: bool,
}

impl Placeholder {
    /// `None` unless `text` is a valid statement on a table that the caller does not see.
    pub(super) fn new(
        call: &Call,
        cache: &PreparedCache,
        state: &ClusterState,
        keyspace: Option<&str>,
        text: &str,
    ) -> Option<Placeholder> {
        call.require_identity().ok()?;
        let tables = statement::named_tables(state, keyspace, text);
        tables.iter().find(|(_, keyspace, table)| !call.sees(Object::Table(keyspace, table)))?;
        check_references(call, keyspace, text).ok()?;

        let tree = syntax::parse(text).ok()?.statement;
        let selects_all = matches!(tree, syntax::Statement::Select(select) if select.selectors.is_empty());
        let withholds_columns = selects_all && !call.follows_cassandra();
        let prepared = cache.insert(cache.prepare(state, keyspace, text).ok()?);
        Some(Placeholder { prepared, withholds_columns })
    }

    /// The response to PREPARE.
    pub(crate) fn response(&self, version: ProtocolVersion) -> Response<'_> {
        match self.prepared.response() {
            Response::Prepared(full) if self.withholds_columns => Response::Prepared(native::Prepared {
                id: if version < ProtocolVersion::V5 { alias(full.id) } else { full.id },
                metadata_id: native::metadata_id(&[]),
                columns: &[],
                ..full
            }),
            response => response,
        }
    }
}
