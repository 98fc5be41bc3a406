//! Restrictions of key columns whose index has an analyzer.
//!
//! There `= 'ann'` may match several stored keys, which are neither adjacent nor under one token. A SELECT therefore
//! treats such a restriction as an indexed filter. Writes, and `IN` where it names keys, address the exact value.
//! A SELECT that would be valid only for one spelling is refused.

use trefoil_model::Table;
use trefoil_storage::index::{Analyzer, Test};

use super::restriction::{Condition, Restriction};
use super::{Restrictions, index};
use crate::{Error, Result};

impl Restrictions {
    /// Turns the analyzed restrictions of keys into filters. Fails if the statement relies on their exact values, as it
    /// does for the `fixed` columns.
    pub(crate) fn filter_analyzed_keys(&mut self, fixed: &[usize]) -> Result<()> {
        let analyzed = |one: &Restriction, column: usize| analyzes(&self.table, one, column);
        let is_filter = |one: &Restriction| !one.is_in && one.columns.clone().any(|column| analyzed(one, column));
        let is_fixed = |one: &Restriction| one.columns.clone().any(|at| fixed.contains(&at) && analyzed(one, at));

        // Every restriction after a filter is a filter too.
        let sliced = &self.clustering[..self.sliced];
        let exact = sliced.iter().rposition(|one| is_fixed(one) || !can_filter(one)).map_or(0, |last| last + 1);
        self.sliced = exact + sliced[exact..].iter().take_while(|one| !is_filter(one)).count();

        let filters_partition = self.names_keys && self.partition.iter().any(is_filter);
        if sliced[..exact].iter().any(is_filter) || (filters_partition && self.partition.iter().any(is_fixed)) {
            return Err(Error::invalid(
                "this ORDER BY, GROUP BY, DISTINCT or tuple needs one value of a key column, but the column's index \
                 lets = match other spellings; write IN instead of = for the exact value",
            ));
        }
        if filters_partition {
            self.names_keys = false;
            self.uses_index = true;
        }
        Ok(())
    }

    /// Whether the whole partition key is restricted, but an analyzer lets it match other partitions too.
    pub(crate) fn has_analyzed_partition_key(&self) -> bool {
        !self.names_keys && self.lists_partition_keys()
    }
}

/// Whether the restriction can be applied as a filter. IN and inequalities on a tuple can only select ranges of rows.
fn can_filter(restriction: &Restriction) -> bool {
    match restriction.condition {
        Condition::Range { .. } => !restriction.is_tuple,
        _ => restriction.is_equality() || restriction.columns.len() == 1,
    }
}

/// Whether a comparison of one of the restriction's columns goes through an analyzer.
fn analyzes(table: &Table, restriction: &Restriction, column: usize) -> bool {
    let is_by_column = !restriction.is_tuple || restriction.is_equality();
    let index = index::of(table, column, &restriction.condition, &Test::OneOf(Vec::new()));
    is_by_column && index.is_some_and(|index| !Analyzer::of(index).is_identity(&table.columns[column].ty))
}
