//! Restrictions of key columns whose index has an analyzer.
//!
//! There `= 'ann'` may match several stored keys, which are neither adjacent nor under one token. A SELECT therefore
//! treats such a restriction as an indexed filter. Writes, and `IN` where it names keys, address the exact value.

use trefoil::model::Table;
use trefoil::unstable::index::{Analyzer, Test};

use super::restriction::Restriction;
use super::{Restrictions, index};

impl Restrictions {
    /// Turns the analyzed restrictions of keys into filters. The statement has been checked as if they named keys.
    pub(super) fn filter_analyzed_keys(&mut self) {
        let is_analyzed = |one: &Restriction| one.columns.clone().any(|column| analyzes(&self.table, one, column));
        let is_filter = |one: &Restriction| !one.is_in && is_analyzed(one);

        self.sliced = self.clustering[..self.sliced].iter().position(is_filter).unwrap_or(self.sliced);
        if self.names_keys && self.partition.iter().any(is_filter) {
            self.names_keys = false;
            self.uses_index = true;
        }
    }

    /// Whether the whole partition key is restricted, but an analyzer lets it match other partitions too.
    pub(crate) fn has_analyzed_partition_key(&self) -> bool {
        !self.names_keys && self.lists_partition_keys()
    }

    /// Whether the column at this index of the table is filtered through an analyzer.
    pub(super) fn is_analyzed(&self, column: usize) -> bool {
        self.filters().any(|one| one.columns.contains(&column) && analyzes(&self.table, one, column))
    }
}

/// Whether a comparison of one of the restriction's columns goes through an analyzer.
fn analyzes(table: &Table, restriction: &Restriction, column: usize) -> bool {
    let is_by_column = !restriction.is_tuple || restriction.is_equality();
    let index = index::of(table, column, &restriction.condition, &Test::OneOf(Vec::new()));
    is_by_column && index.is_some_and(|index| !Analyzer::of(index).is_identity(&table.columns[column].ty))
}
