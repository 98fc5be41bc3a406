//! Materialized views. A view is part of its table's definition: it names another primary key for the same rows.

use uuid::Builder;

use super::inert::InertOptions;
use super::schema::{Column, ColumnKind, Order, Table, TableId, TableOptions};
use super::token::fingerprint;

/// A materialized view of a table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct View {
    /// Its name, which no table or other view of the keyspace has.
    pub name: String,
    /// The selected columns. Empty for `*`, which includes the columns that are added later.
    pub columns: Vec<String>,
    /// The WHERE clause.
    pub conditions: Vec<ViewCondition>,
    /// The columns of its partition key.
    pub partition_key: Vec<String>,
    /// Its clustering columns.
    pub clustering: Vec<(String, Order)>,
    /// A free-form description.
    pub comment: String,
    /// Options that are stored but have no effect.
    pub inert: InertOptions,
}

/// One relation of a view's WHERE clause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewCondition {
    /// The left side.
    pub columns: Vec<String>,
    /// Whether that is in parentheses.
    pub is_tuple: bool,
    /// The operator and the right side, in CQL.
    pub test: String,
}

/// CREATE, ALTER or DROP MATERIALIZED VIEW.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewChange {
    /// The keyspace's name.
    pub keyspace: String,
    /// The operation on the view.
    pub action: ViewAction,
    /// IF NOT EXISTS, or IF EXISTS.
    pub is_conditional: bool,
}

/// See [`ViewChange`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ViewAction {
    /// CREATE
    Create {
        /// The name of the base table.
        table: String,
        /// The view.
        view: View,
        /// Without CLUSTERING ORDER BY, the clustering columns of the table keep their order.
        inherits_order: bool,
    },
    /// ALTER
    Alter {
        /// The view's name.
        name: String,
        /// The new comment, if any.
        comment: Option<String>,
        /// The options to set; others are kept.
        inert: InertOptions,
    },
    /// DROP
    Drop {
        /// The view's name.
        name: String,
    },
}

impl View {
    /// The names of its primary key columns.
    pub fn key(&self) -> impl Iterator<Item = &String> {
        self.partition_key.iter().chain(self.clustering.iter().map(|(name, _)| name))
    }

    /// The view as statements see it. Its columns have the same IDs as in `base`, and its own table ID is unknown to
    /// every store.
    pub fn as_table(&self, base: &Table) -> Table {
        let partition = self.partition_key.iter().map(|name| (name, ColumnKind::PartitionKey));
        let key = partition.chain(self.clustering.iter().map(|(name, order)| (name, ColumnKind::Clustering(*order))));
        let key = key.filter_map(|(name, kind)| Some(Column { kind, ..base.column(name)?.clone() }));

        let others = base.columns.iter().filter(|column| {
            column.kind == ColumnKind::Regular
                && (self.columns.is_empty() || self.columns.contains(&column.name))
                && self.key().all(|name| *name != column.name)
        });

        let id = fingerprint(&[&base.id.0.as_bytes()[..], self.name.as_bytes()].concat());
        let comment = self.comment.clone();
        let inert = self.inert.clone();
        let lateness_s = base.options.lateness_s;
        Table {
            id: TableId(Builder::from_custom_bytes(id.to_be_bytes()).into_uuid()),
            keyspace: base.keyspace,
            name: self.name.clone(),
            version: base.version,
            columns: key.chain(others.cloned()).collect(),
            options: TableOptions { comment, inert, lateness_s, ..TableOptions::default() },
        }
    }

    /// Whether all rows of one of its partitions are in one partition of `base`.
    pub fn is_local(&self, base: &Table) -> bool {
        base.partition_key().all(|column| self.partition_key.contains(&column.name))
    }
}

impl ViewCondition {
    /// The [`ViewCondition::test`] that filters nothing.
    pub const NOT_NULL: &'static str = "IS NOT NULL";

    /// Whether the condition compares values.
    pub fn is_filter(&self) -> bool {
        self.test != ViewCondition::NOT_NULL
    }
}

impl ViewChange {
    /// The view's name.
    pub fn name(&self) -> &str {
        match &self.action {
            ViewAction::Create { view, .. } => &view.name,
            ViewAction::Alter { name, .. } | ViewAction::Drop { name } => name,
        }
    }
}
