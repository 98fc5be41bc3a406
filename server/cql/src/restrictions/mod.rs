//! The WHERE clause: the partitions and rows that a statement addresses, and the restrictions that are left to filter.
//!
//! [`Restrictions::prepare`] accepts the same clauses as Cassandra 5. The other methods evaluate the clause with the
//! values of one execution.

mod analyzed;
mod clustering;
mod filter;
mod index;
mod partition;
mod relation;
mod restriction;
mod rules;
mod view;

use std::sync::Arc;

use trefoil_model::{Order, Table, Type};

use crate::syntax::Relation;
use crate::term::Binder;
use crate::{Error, Result};

pub use clustering::ClusteringShape;
pub(crate) use filter::Predicate;
pub use partition::PartitionKeys;
pub(crate) use relation::column_index;
pub(crate) use restriction::normalize;
use restriction::{Condition, Restriction};
pub(crate) use view::{view_filters, view_source};

/// The maximum number of partition keys, and of clustering ranges, that the IN relations of a statement may expand to.
pub const IN_KEYS_MAX: usize = 10_000;

/// The limit on the total size of those keys.
const IN_BYTES_MAX: usize = 64 << 20;

/// The maximum number of values of one IN, counting repeated ones and those of filters.
const IN_VALUES_MAX: usize = 65_535;

/// The maximum number of relations in one WHERE clause.
const RELATIONS_MAX: usize = 1_000;

/// The statement that has the WHERE clause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// SELECT
    Select {
        /// ALLOW FILTERING
        allow_filtering: bool,
    },
    /// UPDATE
    Update,
    /// DELETE
    Delete,
}

/// A checked WHERE clause.
#[derive(Debug)]
pub struct Restrictions {
    table: Arc<Table>,
    /// The number of partition key columns.
    partition_len: usize,
    clustering_types: Vec<(Type, Order)>,
    token: Option<Restriction>,
    /// Each of these three lists is in the order of the table's columns.
    partition: Vec<Restriction>,
    clustering: Vec<Restriction>,
    regular: Vec<Restriction>,
    /// How many of `clustering` select ranges of rows. The rest are filters.
    sliced: usize,
    /// Whether `partition` names whole keys. If not, it is a filter.
    names_keys: bool,
    uses_index: bool,
    /// Whether the table stands for a materialized view, whose keys may be empty or of any length.
    pub(crate) is_of_view: bool,
}

impl Restrictions {
    /// Binds and checks `relations`. `only_static` says that the statement selects or changes static columns and no
    /// others, so that it takes no clustering key.
    pub fn prepare(
        table: &Arc<Table>,
        relations: &[Relation],
        purpose: Purpose,
        only_static: bool,
        binder: &mut Binder<'_>,
    ) -> Result<Restrictions> {
        if relations.len() > RELATIONS_MAX {
            return Err(Error::invalid(format!("a WHERE clause can have at most {RELATIONS_MAX} relations")));
        }

        let mut this = Restrictions {
            table: table.clone(),
            partition_len: table.partition_key().count(),
            clustering_types: table.clustering_types(),
            token: None,
            partition: Vec::new(),
            clustering: Vec::new(),
            regular: Vec::new(),
            sliced: 0,
            names_keys: false,
            uses_index: false,
            is_of_view: false,
        };

        for relation in relations {
            let restriction = relation::bind(table, relation, binder)?;
            if matches!(restriction.condition, Condition::Like(_))
                && !(matches!(purpose, Purpose::Select { .. }) && index::supports(table, &restriction))
            {
                let subject = restriction.subject(table);
                return Err(Error::invalid(format!("LIKE needs a SELECT, and a SASI index on the text of {subject}")));
            }
            this.add(restriction)?;
        }

        this.names_keys = this.lists_partition_keys();
        this.sliced = this.count_sliced();
        if only_static && !this.clustering.is_empty() {
            return Err(Error::invalid(
                "clustering columns cannot be restricted in a statement that uses only static columns",
            ));
        }

        match purpose {
            Purpose::Select { allow_filtering } => this.uses_index = this.check_select(allow_filtering)?,
            Purpose::Update => this.check_update(only_static)?,
            Purpose::Delete => this.check_modification("DELETE")?,
        }
        Ok(this)
    }

    fn add(&mut self, new: Restriction) -> Result<()> {
        if new.is_token() {
            match &mut self.token {
                Some(old) => old.merge(new, &self.table)?,
                None => self.token = Some(new),
            }
            return Ok(());
        }

        let list = match new.columns.start {
            at if at < self.partition_len => &mut self.partition,
            at if at < self.partition_len + self.clustering_types.len() => &mut self.clustering,
            _ => &mut self.regular,
        };

        let overlaps = |old: &Restriction| old.columns.start < new.columns.end && new.columns.start < old.columns.end;
        // Merge with the last overlapping one, so that a tuple that spans two restrictions is refused for not starting
        // at the same column.
        match list.iter().rposition(overlaps) {
            Some(at) => list[at].merge(new, &self.table)?,
            None => list.insert(list.partition_point(|old| old.columns.start < new.columns.start), new),
        }
        Ok(())
    }

    fn lists_partition_keys(&self) -> bool {
        self.partition.len() == self.partition_len && self.partition.iter().all(Restriction::lists_values)
    }

    /// Counts the leading clustering restrictions that select contiguous rows: values of the first clustering columns,
    /// followed by at most one range.
    fn count_sliced(&self) -> usize {
        let mut next = self.partition_len;
        for (count, restriction) in self.clustering.iter().enumerate() {
            match restriction.condition {
                _ if restriction.columns.start != next => return count,
                Condition::Contains(_) | Condition::Like(_) => return count,
                Condition::Range { .. } => return count + 1,
                _ => next = restriction.columns.end,
            }
        }
        self.clustering.len()
    }

    pub(crate) fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// The number of partition key columns.
    pub(crate) fn partition_len(&self) -> usize {
        self.partition_len
    }

    /// The types and orders of the clustering columns.
    pub(crate) fn clustering_types(&self) -> &[(Type, Order)] {
        &self.clustering_types
    }

    /// Whether the statement reads a token range rather than a list of partitions.
    pub(crate) fn is_scan(&self) -> bool {
        !self.names_keys
    }

    /// Whether Cassandra would answer from an index.
    pub(crate) fn uses_index(&self) -> bool {
        self.uses_index
    }

    /// The indexes of the columns that have a restriction.
    pub(crate) fn restricted_columns(&self) -> impl Iterator<Item = usize> {
        let all = self.partition.iter().chain(&self.clustering).chain(&self.regular);
        all.flat_map(|restriction| restriction.columns.clone())
    }

    /// Whether a column of the partition key, or its token, is restricted.
    pub(crate) fn restricts_partition(&self) -> bool {
        !self.partition.is_empty() || self.token.is_some()
    }

    /// Whether a column of the partition key is restricted by IN.
    pub(crate) fn has_partition_in(&self) -> bool {
        self.partition.iter().any(|restriction| restriction.lists_values() && !restriction.is_equality())
    }

    /// Whether a clustering column is restricted by IN.
    pub(crate) fn has_clustering_in(&self) -> bool {
        self.clustering.iter().any(|restriction| restriction.lists_values() && !restriction.is_equality())
    }

    /// Whether the column at this index of the table is restricted to one value.
    pub(crate) fn is_equal(&self, column: usize) -> bool {
        self.all().any(|restriction| restriction.columns.contains(&column) && restriction.is_equality())
    }

    /// The indexes of the restricted columns, ascending.
    pub(crate) fn columns(&self) -> impl Iterator<Item = usize> {
        self.all().flat_map(|restriction| restriction.columns.clone())
    }

    fn all(&self) -> impl Iterator<Item = &Restriction> {
        self.partition.iter().chain(&self.clustering).chain(&self.regular)
    }
}
