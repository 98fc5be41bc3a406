//! Decides which work of a SELECT is pushed down to the replicas: index lookups, filters, limits, and omitting unused
//! columns and elements.

use std::sync::Arc;

use trefoil_cluster::requests::{Filter, Narrowing};
use trefoil_model::Direction;
use trefoil_storage::index::Test;

use super::page::Page;
use super::plan::{Grouping, Select};
use super::row::is_per_partition;
use crate::Result;
use crate::execution::Options;
use crate::restrictions::{ClusteringShape, Predicate};

/// The filter of the searches of one page.
pub(super) struct Pushdown {
    pub(super) filter: Arc<Filter>,
    /// Whether every row that passes it becomes a row of the result.
    pub(super) is_exact: bool,
    /// Whether it has all conditions, and room for the predicate of a vector search.
    pub(super) can_rank: bool,
    /// Whether reads are searches. With nothing to leave out, that pays only where vnodes have few rows.
    pub(super) is_used: bool,
}

impl Pushdown {
    /// Plans the pushdown for a page. Returns `None` if a plain read is better, or required.
    pub(super) fn plan(select: &Select, page: &Page, options: &Options) -> Result<Option<Pushdown>> {
        let is_scan = select.is_scan();
        let reads_many_rows =
            is_scan || (select.filters_rows && select.restrictions.clustering_shape() != ClusteringShape::Rows);
        if !(reads_many_rows || select.needs.has_ranges())
            || page.scope.targets.len() != 1
            || select.order.direction != Direction::Forward
            || options.serial_read.is_some()
        {
            return Ok(None);
        }

        let meter = options.meter();
        let ranges = if is_scan { select.restrictions.indexed_ranges(&options.context(&meter))? } else { Vec::new() };
        let is_small = |predicate: &&Predicate| predicate.test.value_bytes() <= Filter::VALUE_BYTES_MAX;
        let mut pushed: Vec<&Predicate> = page.predicates.iter().chain(&ranges).filter(is_small).collect();
        // In a single partition, looking up a static column would only select all rows or none.
        let can_look_up =
            |it: &Predicate| it.is_indexed && (is_scan || !is_per_partition(&select.table().columns[it.column]));
        pushed.sort_by_key(|it| (!can_look_up(it), matches!(it.test.test, Test::Range { .. } | Test::Like(..))));
        pushed.truncate(Filter::PREDICATES_MAX);
        let is_complete = pushed.len() == page.predicates.len() + ranges.len();

        let may_limit = is_complete && page.may_skip(select);
        let narrowing = Narrowing {
            rows_per_partition: select.matches_per_partition(page.per_partition).filter(|_| may_limit),
            elements: select.needs.ranges(&options.context(&meter)),
        };
        let is_narrowed = narrowing != Narrowing::default();
        // Only a new plain read can skip the rest of a group.
        if pushed.is_empty() && page.nearest.is_none() && !is_narrowed && (!is_scan || page.may_skip(select)) {
            return Ok(None);
        }

        let is_indexed = pushed.first().is_some_and(|first| can_look_up(first));
        // The candidates of an index are not limited.
        let is_limited = narrowing.rows_per_partition.is_some() && !is_indexed;
        let can_rank = is_complete && pushed.len() < Filter::PREDICATES_MAX;
        let is_exact = is_complete
            && matches!(select.grouping, Grouping::None)
            && page.nearest.is_none()
            && (is_limited || (page.per_partition.is_none() && !select.needs_first_row_only()));

        let filter = Filter {
            is_indexed,
            predicates: pushed.iter().map(|predicate| predicate.test.clone()).collect(),
            columns: select.needs.columns.clone(),
            narrowing,
        };
        let is_used =
            !filter.predicates.is_empty() || filter.columns.is_some() || page.nearest.is_some() || is_narrowed;
        Ok(Some(Pushdown { filter: Arc::new(filter), is_exact, can_rank, is_used }))
    }
}
