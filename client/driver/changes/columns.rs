//! The columns of a change stream.

use std::sync::Arc;

use trefoil_model::Type;
use trefoil_proto::convert::types::result_column_to_model;
use trefoil_proto::v1;

use crate::error::{Error, Result};
use crate::row::Heading;

/// The columns of a table, in the layout of the events of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeSchema {
    /// The partition key, the clustering key, the static columns and the regular ones, in this order.
    pub heading: Arc<Heading>,
    /// The number of partition key columns.
    pub partition_columns: usize,
    /// The number of clustering columns.
    pub clustering_columns: usize,
    /// The number of static columns.
    pub static_columns: usize,
    /// For each clustering column, whether it is sorted in descending order.
    pub descending: Vec<bool>,
    pub(super) columns: Vec<(String, Type)>,
    pub(super) partition_key: Arc<Heading>,
    pub(super) primary_key: Arc<Heading>,
}

impl ChangeSchema {
    pub(super) fn new(wire: v1::ChangeSchema) -> Result<ChangeSchema> {
        let columns = wire.columns.into_iter().map(result_column_to_model).collect::<Result<Vec<_>, _>>();
        let columns = columns.map_err(|invalid| Error::Column { column: invalid.column, reason: invalid.reason })?;

        let partition_columns = wire.partition_columns as usize;
        let clustering_columns = wire.clustering_columns as usize;
        let static_columns = wire.static_columns as usize;
        let keys = partition_columns.saturating_add(clustering_columns);
        if keys.saturating_add(static_columns) > columns.len() || wire.descending.len() != clustering_columns {
            return Err(malformed("a schema whose numbers of columns disagree"));
        }

        let first = |count: usize| Arc::new(Heading::of_columns(columns[..count].to_vec()));
        Ok(ChangeSchema {
            heading: first(columns.len()),
            partition_key: first(partition_columns),
            primary_key: first(keys),
            partition_columns,
            clustering_columns,
            static_columns,
            descending: wire.descending,
            columns,
        })
    }
}

/// The error for a batch that this client cannot read.
pub(super) fn malformed(what: &str) -> Error {
    let reason = format!("the change stream has sent {what}; use a client of the cluster's version");
    Error::Column { column: String::new(), reason }
}
