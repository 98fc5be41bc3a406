//! Resolves the source of a SELECT: a table, or a materialized view, which it sees as a table with another primary key.

use std::sync::Arc;

use trefoil_cluster::requests::ViewSource;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{ColumnId, Table};

use crate::restrictions::view_source;
use crate::{Result, lookup};

/// The base table that stores the rows of a view.
#[derive(Debug)]
pub(super) struct Base {
    pub(super) table: Arc<Table>,
    pub(super) source: Arc<ViewSource>,
}

/// A `Base` before the statement's columns are known.
pub(super) struct UnboundBase {
    table: Arc<Table>,
    source: ViewSource,
}

impl UnboundBase {
    /// Completes the base for a statement that selects or filters the columns at these indexes of the `view`.
    pub(super) fn bind(self, view: &Table, used: impl Iterator<Item = usize>) -> Base {
        let used: Vec<ColumnId> = used.map(|at| view.columns[at].id).collect();
        Base { source: Arc::new(self.source.selecting(&self.table, &used)), table: self.table }
    }
}

/// The table or the view with this name, and the base of the latter.
pub(super) fn resolve(state: &ClusterState, keyspace: &str, name: &str) -> Result<(Arc<Table>, Option<UnboundBase>)> {
    let missing = match lookup::table(state, keyspace, name) {
        Ok(table) => return Ok((table.clone(), None)),
        Err(error) => error,
    };
    let (base, view) = state.schema().view_named(keyspace, name).ok_or(missing)?;
    let source = view_source(state, keyspace, base, view)?;
    Ok((Arc::new(view.as_table(base)), Some(UnboundBase { table: base.clone(), source })))
}
