//! ORDER BY: the direction of the read, and the sort that merges the partitions of an IN.

use std::cmp::Ordering;

use bytes::Bytes;
use trefoil_model::{ColumnKind, Direction, Order, Table, value};

use crate::restrictions::{Restrictions, column_index};
use crate::{Error, Result, syntax};

/// The order of a result.
#[derive(Debug, Default)]
pub(super) struct OrderBy {
    pub(super) direction: Direction,
    /// The indexes of the table's columns to sort by. Empty if rows are read in the order of the result.
    pub(super) sort_keys: Vec<usize>,
    /// The key columns for which the order relies on their having only the values that the statement lists.
    pub(super) fixed: Vec<usize>,
}

impl OrderBy {
    pub(super) fn bind(orderings: &[syntax::Ordering], restrictions: &Restrictions) -> Result<OrderBy> {
        if orderings.is_empty() {
            return Ok(OrderBy::default());
        }
        if restrictions.is_scan() {
            return Err(Error::invalid(
                "ORDER BY is only supported when the partition key is restricted; use = or IN on every partition key \
                 column",
            ));
        }
        if restrictions.uses_index() {
            return Err(Error::invalid("ORDER BY cannot be combined with the restriction of an indexed column"));
        }

        let table = restrictions.table();
        let mut fixed = Vec::from_iter(0..restrictions.partition_len());
        let mut columns: Vec<(usize, Direction)> = Vec::new();
        for syntax::Ordering { column: name, descending } in orderings {
            let column = column_index(table, name)?;
            let ColumnKind::Clustering(order) = table.columns[column].kind else {
                return Err(Error::invalid(format!("cannot ORDER BY {name}: it is not a clustering column")));
            };

            let is_forward = *descending == (order == Order::Descending);
            let direction = if is_forward { Direction::Forward } else { Direction::Reverse };
            let next = columns.last().map_or(restrictions.partition_len(), |(last, _)| last + 1);
            match columns.iter_mut().find(|(known, _)| *known == column) {
                Some(repeated) => repeated.1 = direction,
                None if column >= next && (next..column).all(|skipped| restrictions.is_equal(skipped)) => {
                    fixed.extend(next..column);
                    columns.push((column, direction));
                }
                None => {
                    return Err(Error::invalid(format!(
                        "cannot ORDER BY {name}: follow the clustering key, and skip only columns restricted by ="
                    )));
                }
            }
        }

        let direction = columns[0].1;
        if columns.iter().any(|(_, other)| *other != direction) {
            return Err(Error::invalid("ORDER BY must follow the table's clustering order, or reverse all of it"));
        }
        let sort_keys = columns.into_iter().map(|(column, _)| column).filter(|_| restrictions.has_partition_in());
        Ok(OrderBy { direction, sort_keys: sort_keys.collect(), fixed })
    }

    /// Whether rows are sorted after they are read.
    pub(super) fn sorts(&self) -> bool {
        !self.sort_keys.is_empty()
    }

    /// The rows of `values`, each `width` values that end in the sort keys, in order. Ties keep their order.
    pub(super) fn sorted<'a>(
        &self,
        table: &Table,
        values: &'a [Option<Bytes>],
        width: usize,
    ) -> Vec<&'a [Option<Bytes>]> {
        let keys = width - self.sort_keys.len();
        let mut rows: Vec<_> = values.chunks_exact(width).collect();
        rows.sort_by(|left, right| self.direction.order(self.compare(table, &left[keys..], &right[keys..])));
        rows
    }

    /// The table's clustering order. A partition with only static values has null keys, which come first.
    fn compare(&self, table: &Table, left: &[Option<Bytes>], right: &[Option<Bytes>]) -> Ordering {
        let columns = self.sort_keys.iter().map(|column| &table.columns[*column]);
        let mut orders = columns.zip(left.iter().zip(right)).map(|(column, pair)| match (pair, column.kind) {
            ((Some(left), Some(right)), ColumnKind::Clustering(Order::Descending)) => {
                value::compare_numerically(&column.ty, right, left)
            }
            ((Some(left), Some(right)), _) => value::compare_numerically(&column.ty, left, right),
            ((left, right), _) => left.is_some().cmp(&right.is_some()),
        });
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }
}
