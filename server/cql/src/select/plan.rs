//! Prepares a SELECT: everything that does not depend on bound values is resolved and checked once.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::PagingState;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::varint::{put_bytes, put_varint};
use trefoil_model::{ColumnId, ColumnKind, Direction, IndexKind, Table, Token, Type};

use super::encoder::RowEncoder;
use super::grouping::GroupBy;
use super::nearest::Nearest;
use super::needs::Needs;
use super::ordering::OrderBy;
use super::row::is_per_partition;
use super::selection::Selection;
use super::view::{self, Base};
use crate::execution::{BoundValue, ColumnSpec};
use crate::restrictions::{Purpose, Restrictions};
use crate::syntax::{self, Expr};
use crate::system::{self, SystemTable};
use crate::term::{Binder, Context, Receiver, Term};
use crate::{Error, Result, lookup};

/// A prepared SELECT.
#[derive(Debug)]
pub struct Select {
    system: Option<&'static SystemTable>,
    /// Set if it reads a materialized view.
    pub(super) base: Option<Base>,
    pub(super) restrictions: Restrictions,
    pub(super) selection: Selection,
    pub(super) needs: Needs,
    /// Set if the selectors need no decoded rows.
    pub(super) encoder: Option<RowEncoder>,
    pub(super) grouping: Grouping,
    pub(super) order: OrderBy,
    pub(super) nearest: Option<Nearest>,
    is_distinct: bool,
    limit: Option<Term>,
    per_partition_limit: Option<Term>,
    /// Whether a filter can reject some rows of a partition and accept others.
    pub(super) filters_rows: bool,
    /// Identifies the statement in paging states.
    fingerprint: u64,
}

/// How stored rows are grouped into rows of the result.
#[derive(Debug)]
pub(super) enum Grouping {
    /// Each stored row is one row of the result.
    None,
    /// All rows form one group: aggregates without GROUP BY.
    All,
    By(GroupBy),
}

impl Select {
    /// Prepares `tree`, in which ANN OF is followed by `vector`. A table without a keyspace is looked up in `keyspace`.
    pub(crate) fn prepare(
        state: &ClusterState,
        keyspace: Option<&str>,
        tree: &syntax::Select,
        vector: Option<&Expr>,
        binder: &mut Binder<'_>,
    ) -> Result<Select> {
        let keyspace = lookup::keyspace_of(&tree.table, keyspace)?;
        let system = system::table(keyspace, &tree.table.name).filter(|_| system::is_computed(state, keyspace));
        let (table, base) = match system {
            Some(system) => (system.table.clone(), None),
            None => view::resolve(state, keyspace, &tree.table.name)?,
        };
        let table = &table;
        binder.set_table(keyspace, table);

        let mut selection = Selection::bind(tree, keyspace, table, binder)?;
        let selected = selection.table_columns().into_iter().map(|column| &table.columns[column]);
        let only_static = !tree.selectors.is_empty()
            && selected.clone().all(is_per_partition)
            && selected.clone().any(|column| column.kind == ColumnKind::Static);
        // Cassandra filters its virtual tables without being asked.
        let purpose = Purpose::Select { allow_filtering: tree.allow_filtering || keyspace == "system_virtual_schema" };

        let mut restrictions = Restrictions::prepare(table, &tree.relations, purpose, only_static, binder)?;
        restrictions.is_of_view = base.is_some();
        let nearest = vector.map(|vector| Nearest::bind(tree, vector, table, &selection, binder)).transpose()?;
        let order = if nearest.is_some() { OrderBy::default() } else { OrderBy::bind(&tree.order_by, &restrictions)? };
        selection.add_sort_keys(&order.sort_keys);
        let grouping = match &tree.group_by[..] {
            [] if selection.has_aggregates() => Grouping::All,
            [] => Grouping::None,
            exprs => Grouping::By(GroupBy::bind(exprs, &restrictions, binder)?),
        };

        let mut fixed = order.fixed.clone();
        if let Grouping::By(groups) = &grouping {
            fixed.extend(&groups.fixed);
        }
        let partition_key = 0..restrictions.partition_len();
        if tree.distinct && partition_key.clone().any(|column| !selection.table_columns().contains(&column)) {
            fixed.extend(partition_key);
        }
        restrictions.filter_analyzed_keys(&fixed)?;

        let mut bind_limit = |expr: &Option<Expr>, name: &str| {
            expr.as_ref().map(|expr| binder.term(expr, &Receiver::new(name.to_owned(), Type::Int))).transpose()
        };
        let filters_rows = restrictions.filtered_columns().any(|column| !is_per_partition(&table.columns[column]));
        let base = base.map(|it| it.bind(table, restrictions.filtered_columns().chain(selection.table_columns())));
        let tested = restrictions.filtered_columns().chain(nearest.as_ref().map(|nearest| nearest.column));
        let select = Select {
            needs: Needs::new(table, &selection, tested),
            system,
            base,
            limit: bind_limit(&tree.limit, "[limit]")?,
            per_partition_limit: bind_limit(&tree.per_partition_limit, "[per_partition_limit]")?,
            filters_rows: filters_rows || nearest.is_some(),
            fingerprint: fingerprint(keyspace, &restrictions, order.direction),
            is_distinct: tree.distinct,
            encoder: RowEncoder::new(&selection, &restrictions),
            restrictions,
            selection,
            grouping,
            order,
            nearest,
        };

        if select.per_partition_limit.is_some() && (tree.distinct || matches!(select.grouping, Grouping::All)) {
            return Err(Error::invalid("PER PARTITION LIMIT cannot be used with DISTINCT, or aggregates of all rows"));
        }
        if tree.distinct {
            select.check_distinct()?;
        }
        Ok(select)
    }

    fn check_distinct(&self) -> Result<()> {
        let columns = &self.table().columns;
        let selected = self.selection.table_columns();
        let mut used = self.restrictions.columns().chain(selected.iter().copied()).map(|column| &columns[column]);
        if let Some(column) = used.find(|column| !is_per_partition(column)) {
            return Err(Error::invalid(format!(
                "SELECT DISTINCT can only use partition key columns and static columns, not {}",
                column.name
            )));
        }

        let missing = (0..self.restrictions.partition_len()).find(|column| !selected.contains(column));
        if let Some(column) = missing.filter(|_| self.restrictions.is_scan()) {
            let name = &columns[column].name;
            return Err(Error::invalid(format!("SELECT DISTINCT must select the whole partition key; add {name}")));
        }
        if matches!(&self.grouping, Grouping::By(groups) if !groups.is_by_partition()) {
            return Err(Error::invalid("SELECT DISTINCT cannot GROUP BY clustering columns"));
        }
        Ok(())
    }

    /// The keyspace of the table.
    pub fn keyspace(&self) -> &str {
        &self.columns()[0].keyspace
    }

    /// The table.
    pub fn table(&self) -> &Arc<Table> {
        self.restrictions.table()
    }

    /// The table that stores the selected rows, and whose rights and quotas apply. For a view that is the base table.
    pub fn stored_table(&self) -> &Arc<Table> {
        self.base.as_ref().map_or(self.table(), |base| &base.table)
    }

    /// Whether it reads token ranges, because it names no partition keys.
    pub fn is_scan(&self) -> bool {
        self.restrictions.is_scan()
    }

    /// Whether it finds its rows by an index instead of reading through its token ranges.
    pub fn is_lookup(&self) -> bool {
        self.restrictions.uses_index() && matches!(self.grouping, Grouping::None)
    }

    /// The columns of its WHERE clause, of which a lookup uses one.
    pub fn restricted_columns(&self) -> impl Iterator<Item = ColumnId> {
        self.restrictions.restricted_columns().map(|at| self.table().columns[at].id)
    }

    /// The system table that it reads, if it is one. Such a statement runs by [`Select::run_in_memory`].
    pub fn system_table(&self) -> Option<&'static SystemTable> {
        self.system
    }

    /// The columns of the result.
    pub fn columns(&self) -> &Arc<[ColumnSpec]> {
        &self.selection.columns
    }

    /// Evaluates LIMIT.
    pub(super) fn limit(&self, context: &Context<'_>) -> Result<Option<u32>> {
        evaluate_limit(self.limit.as_ref(), "LIMIT", context)
    }

    /// Evaluates PER PARTITION LIMIT. With GROUP BY it counts groups.
    pub(super) fn per_partition_limit(&self, context: &Context<'_>) -> Result<Option<u32>> {
        evaluate_limit(self.per_partition_limit.as_ref(), "PER PARTITION LIMIT", context)
    }

    /// Whether the first matching row of a partition is all that the result needs of it.
    pub(super) fn needs_first_row_only(&self) -> bool {
        self.is_distinct
            || matches!(&self.grouping, Grouping::By(by) if by.is_by_partition() && !self.selection.has_aggregates())
    }

    /// Whether the first row of a group is all that the result needs of it, and the group's end is known from that row.
    pub(super) fn skips_groups(&self) -> bool {
        matches!(&self.grouping, Grouping::By(by) if by.is_by_prefix() && !self.selection.has_aggregates())
    }

    /// The limit of rows per partition for a read. A scan has none: the size of its reads follows the rows it drops.
    pub(super) fn pushed_limit(&self, per_partition: Option<u32>) -> Option<u32> {
        self.rows_per_partition(per_partition).filter(|_| !self.restrictions.is_scan())
    }

    /// The maximum number of stored rows that the result needs of a partition, given its own limit per partition.
    pub(super) fn rows_per_partition(&self, per_partition: Option<u32>) -> Option<u32> {
        self.matches_per_partition(per_partition).filter(|_| !self.filters_rows)
    }

    /// As `rows_per_partition`, but counts only the rows that pass the filters.
    pub(super) fn matches_per_partition(&self, per_partition: Option<u32>) -> Option<u32> {
        match self.grouping {
            _ if self.nearest.is_some() => None,
            _ if self.needs_first_row_only() => Some(1),
            Grouping::None => per_partition,
            Grouping::All | Grouping::By(_) => None,
        }
    }

    /// Warnings about the result or the cost of the statement. It `is_cheap` if it reads by an index, or nothing.
    pub(super) fn warnings(&self, is_cheap: bool, names_partitions: bool) -> Vec<String> {
        let restrictions = &self.restrictions;
        let is_grouped = !matches!(self.grouping, Grouping::None);
        let is_for_ann = |column: usize| {
            let table = self.table();
            let column = &self.table().columns[column];
            let mut indexes = table.options.indexes.iter().filter(|index| index.column == column.id);
            matches!(column.ty, Type::Vector { .. })
                && indexes.next().is_some_and(|index| index.kind == IndexKind::StorageAttached)
        };

        let reason = if restrictions.uses_index() && restrictions.restricted_columns().any(is_for_ann) {
            "the index on a vector serves only ANN OF; this condition on it is tested on every row"
        } else if self.system.is_some() || is_cheap {
            return Vec::new();
        } else if restrictions.uses_index() && restrictions.is_scan() && !names_partitions {
            "this query scans the table, because an index needs a value of at most 64 KiB"
        } else if is_grouped && !restrictions.restricts_partition() {
            "an aggregation without a partition key reads the whole table"
        } else if is_grouped && restrictions.has_partition_in() {
            "an aggregation with IN reads several partitions"
        } else {
            return Vec::new();
        };
        vec![format!("{}.{}: {reason}", self.keyspace(), self.table().name)]
    }

    /// The paging state for the client. It identifies the key of a view, which may be created again with another one.
    pub(super) fn encode_paging(&self, state: &PagingState) -> Bytes {
        state.encode(self.fingerprint_with_view_key())
    }

    /// Reads a paging state of this statement. One from before cluster level 4 lacks the key of its view.
    pub(super) fn decode_paging(&self, state: &Bytes) -> trefoil_model::Result<PagingState> {
        PagingState::decode(state, self.fingerprint_with_view_key())
            .or_else(|_| PagingState::decode(state, self.fingerprint))
    }

    fn fingerprint_with_view_key(&self) -> u64 {
        self.fingerprint ^ self.base.as_ref().map_or(0, |base| base.source.key_hash())
    }
}

fn evaluate_limit(term: Option<&Term>, clause: &str, context: &Context<'_>) -> Result<Option<u32>> {
    let Some(term) = term else { return Ok(None) };
    let limit = match term.evaluate(context)? {
        BoundValue::Unset => return Ok(None),
        BoundValue::Null => None,
        BoundValue::Bytes(bytes) => bytes.as_ref().try_into().ok().map(i32::from_be_bytes),
    };
    match limit {
        Some(limit @ 1..) => Ok(Some(limit.unsigned_abs())),
        _ => Err(Error::invalid(format!("{clause} must be strictly positive"))),
    }
}

/// A hash of the table's name, the direction and the restricted columns. Clients hold it, so it must not change.
///
/// It leaves out selectors, so that a paging state survives an added column, and values, which `now()` changes from
/// page to page. A position that does not fit the values is refused on its own.
fn fingerprint(keyspace: &str, restrictions: &Restrictions, direction: Direction) -> u64 {
    let table = restrictions.table();
    let mut bytes = vec![u8::from(direction == Direction::Reverse)];
    put_bytes(&mut bytes, keyspace.as_bytes());
    put_bytes(&mut bytes, table.name.as_bytes());
    for column in restrictions.columns() {
        put_varint(&mut bytes, table.columns[column].id.0.into());
    }
    Token::of(&bytes).0 as u64
}
