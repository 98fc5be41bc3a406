//! One INSERT, UPDATE or DELETE, checked against the schema.

use std::collections::HashMap;
use std::sync::Arc;

use smallvec::SmallVec;
use trefoil_cluster::requests::TableView;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Column, Table, Type};

use super::bound::{Bound, Edits, Scope};
use super::conditional;
use super::execution::{self, Step};
use super::if_clause::IfClause;
use super::insert::{Insert, is_key};
use super::operation::{self, Operation};
use super::using::Using;
use super::writes::Collector;
use crate::execution::Options;
use crate::restrictions::{ClusteringShape, Purpose, Restrictions, column_index};
use crate::syntax::{self, Action, Assignment, Name, Relation, Subject};
use crate::term::{Binder, Context};
use crate::{Error, Result, WriteType, lookup, system};

/// A prepared INSERT, UPDATE or DELETE.
#[derive(Debug)]
pub struct Modification {
    keyspace: String,
    table: Arc<Table>,
    is_counter: bool,
    /// Whether it, or an earlier statement of its batch, calls a function such as `now()`.
    is_volatile: bool,
    using: Using,
    body: Body,
    if_clause: Option<IfClause>,
}

#[derive(Debug)]
enum Body {
    Insert(Insert),
    /// An UPDATE, or a DELETE of columns or elements.
    Columns(Vec<Operation>, Restrictions),
    /// A DELETE of rows or partitions.
    Rows(Restrictions),
}

impl Modification {
    /// Checks a statement against the schema. `keyspace` is the one in use.
    pub fn prepare(
        state: &ClusterState,
        keyspace: Option<&str>,
        statement: &syntax::Modification,
        binder: &mut Binder<'_>,
    ) -> Result<Modification> {
        let syntax::Modification { table, action, relations, using, condition } = statement;
        let (keyspace, table) = find_table(state, keyspace, table)?;
        binder.set_table(&keyspace, &table);
        let using = Using::prepare(using, binder)?;

        let is_counter = table.columns.iter().any(|column| column.ty == Type::Counter);
        if is_counter && (using.has_timestamp() || using.has_ttl()) {
            return Err(Error::invalid(format!("{} has counters, which take no TIMESTAMP and no TTL", table.name)));
        }
        if condition.is_some() && is_counter {
            return Err(Error::invalid(format!("{} has counters, which take no conditions", table.name)));
        }
        if condition.is_some() && using.has_timestamp() {
            let message = "Cannot provide custom timestamp for conditional updates; the server assigns it";
            return Err(Error::invalid(message));
        }

        let if_clause = condition.as_ref().map(|clause| IfClause::prepare(&table, clause, binder)).transpose()?;
        let body = match action {
            Action::Insert { .. } | Action::InsertJson { .. } if is_counter => {
                return Err(Error::invalid(format!(
                    "INSERT statements are not allowed on counter tables; use UPDATE to change {}",
                    table.name
                )));
            }
            Action::Insert { columns, values } => Body::Insert(Insert::values(&table, columns, values, binder)?),
            Action::InsertJson { document, default_unset } => {
                Body::Insert(Insert::json(&table, document, *default_unset, binder)?)
            }
            Action::Update(assignments) => update(&table, assignments, relations, if_clause.as_ref(), binder)?,
            Action::Delete(targets) => delete(&table, targets, relations, if_clause.as_ref(), binder)?,
        };

        if if_clause.is_some() {
            body.check_one_row()?;
        }
        Ok(Modification { keyspace, table, is_counter, is_volatile: binder.is_volatile(), using, body, if_clause })
    }

    /// The name of the table's keyspace.
    pub fn keyspace(&self) -> &str {
        &self.keyspace
    }

    /// The table, as it was when the statement was prepared.
    pub fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// Whether it has an IF clause.
    pub fn is_conditional(&self) -> bool {
        self.if_clause.is_some()
    }

    /// Whether it reads before it writes: for a condition, or to edit a list.
    pub fn reads_first(&self) -> bool {
        self.is_conditional()
            || matches!(&self.body, Body::Columns(operations, _) if operations.iter().any(Operation::reads_first))
    }

    /// Whether running it again with the same timestamp and the same values of its terms changes nothing.
    pub(crate) fn is_idempotent(&self) -> bool {
        match &self.body {
            _ if self.is_counter || self.is_conditional() => false,
            Body::Insert(Insert::Values { operations, .. }) | Body::Columns(operations, _) => {
                operations.iter().all(Operation::is_idempotent)
            }
            // The document may name a list, also one that is added to the table later.
            Body::Insert(Insert::Json { .. }) => false,
            Body::Rows(_) => true,
        }
    }

    /// Whether running it again with the same timestamp, values and request ID changes nothing.
    pub(crate) fn is_idempotent_with_id(&self) -> bool {
        !self.is_counter && !self.is_volatile && !self.reads_first()
    }

    /// Starts one attempt of a request. With a default timestamp, an ID fixes the positions of new list elements.
    pub fn start(&self, state: &Arc<ClusterState>, options: &Options, request_id: &[u8]) -> Result<Step> {
        if self.is_conditional() {
            return conditional::start(&[(self, &options.values[..])], false, state, options);
        }
        let write_type = if self.is_counter { WriteType::Counter } else { WriteType::Simple };
        let bound = self.bind(state, &options.context(&options.meter()));
        execution::start(std::iter::once(bound), Collector::new(write_type, None, options, request_id), options)
    }

    pub(super) fn is_counter(&self) -> bool {
        self.is_counter
    }

    pub(super) fn if_clause(&self) -> Option<&IfClause> {
        self.if_clause.as_ref()
    }

    /// Whether it names a static column. A JSON document counts as naming all columns.
    pub(super) fn changes_static_row(&self) -> bool {
        match &self.body {
            Body::Insert(Insert::Values { operations, .. }) | Body::Columns(operations, _) => {
                operation::any_static(operations)
            }
            Body::Insert(Insert::Json { .. }) => true,
            Body::Rows(_) => false,
        }
    }

    /// Whether it names partitions or rows by IN. A deletion of ranges may have IN in its clustering prefix.
    pub(super) fn lists_keys(&self) -> bool {
        match &self.body {
            Body::Rows(key) if key.clustering_shape() != ClusteringShape::Rows => key.has_partition_in(),
            body => body.has_in(),
        }
    }

    pub(super) fn has_timestamp(&self) -> bool {
        self.using.has_timestamp()
    }

    /// Evaluates the terms. `None` if an empty IN on a clustering column leaves no row to change.
    pub(super) fn bind(&self, state: &Arc<ClusterState>, context: &Context<'_>) -> Result<Option<Bound>> {
        let timestamp = self.using.timestamp(context)?;
        let (keys, scope) = match &self.body {
            Body::Insert(insert) => {
                let (key, edits) = insert.evaluate(&self.table, context)?;
                (SmallVec::from([key]), Scope::Edit(edits))
            }
            Body::Columns(operations, restrictions) => {
                let keys = restrictions.partition_keys(context)?;
                let rows = restrictions.clustering_keys(context)?;
                if rows.is_empty() {
                    return Ok(None);
                }
                let edits = if keys.is_empty() { Vec::new() } else { operation::evaluate(operations, context)? };
                (keys, Scope::Edit(Edits { rows: rows.into_iter().collect(), edits, is_insert: false }))
            }
            Body::Rows(restrictions) => (restrictions.partition_keys(context)?, deleted_rows(restrictions, context)?),
        };

        let dropped = || Error::invalid(format!("table {}.{} was dropped", self.keyspace, self.table.name));
        let table = TableView::of(state, self.table.id).or_else(|| TableView::successor(state, &self.table));
        let table = table.ok_or_else(dropped)?;
        let ttl_s = self.using.ttl_s(context)?;
        Ok(Some(Bound { table, keys, scope, timestamp, ttl_s, lists: HashMap::new(), rekeyed: HashMap::new() }))
    }
}

impl Body {
    fn has_in(&self) -> bool {
        matches!(self, Body::Columns(_, key) | Body::Rows(key) if key.has_partition_in() || key.has_clustering_in())
    }

    /// Checks that a statement with a condition names one row, or the static row.
    fn check_one_row(&self) -> Result<()> {
        match self {
            _ if self.has_in() => {
                Err(Error::invalid("a statement with a condition cannot restrict the primary key by IN"))
            }
            Body::Rows(restrictions) if restrictions.clustering_shape() != ClusteringShape::Rows => {
                Err(Error::invalid("a DELETE of rows with a condition must restrict the whole primary key by ="))
            }
            _ => Ok(()),
        }
    }
}

fn update(
    table: &Arc<Table>,
    set: &[Assignment],
    relations: &[Relation],
    if_clause: Option<&IfClause>,
    binder: &mut Binder<'_>,
) -> Result<Body> {
    let operation = |Assignment { column, operation }: &Assignment| {
        Operation::update(cell(table, column, "SET part")?, operation, if_clause.is_some(), binder)
    };
    let operations = set.iter().map(operation).collect::<Result<Vec<_>>>()?;
    let only_static = is_static(&operations, if_clause);
    Ok(Body::Columns(operations, Restrictions::prepare(table, relations, Purpose::Update, only_static, binder)?))
}

fn delete(
    table: &Arc<Table>,
    targets: &[Subject],
    relations: &[Relation],
    if_clause: Option<&IfClause>,
    binder: &mut Binder<'_>,
) -> Result<Body> {
    let operation = |target: &Subject| match target {
        Subject::Column(name) | Subject::Element(name, _) | Subject::Field(name, _) => {
            Operation::delete(cell(table, name, "DELETE")?, target, binder)
        }
        Subject::Token(_) | Subject::Tuple(_) => Err(Error::syntax("only columns, elements and fields can be deleted")),
    };
    let operations = targets.iter().map(operation).collect::<Result<Vec<_>>>()?;
    let only_static = is_static(&operations, if_clause);
    let restrictions = Restrictions::prepare(table, relations, Purpose::Delete, only_static, binder)?;
    if operations.is_empty() {
        return Ok(Body::Rows(restrictions));
    }
    if !only_static && restrictions.clustering_shape() != ClusteringShape::Rows {
        return Err(Error::invalid("a DELETE of columns must restrict every clustering column by = or IN"));
    }
    Ok(Body::Columns(operations, restrictions))
}

/// Whether a statement changes and compares only static columns.
fn is_static(operations: &[Operation], if_clause: Option<&IfClause>) -> bool {
    operation::are_static(operations) && !if_clause.is_some_and(IfClause::compares_regular_columns)
}

fn deleted_rows(restrictions: &Restrictions, context: &Context<'_>) -> Result<Scope> {
    Ok(match restrictions.clustering_shape() {
        ClusteringShape::Ranges => Scope::DeleteRanges(restrictions.clustering_ranges(context)?),
        ClusteringShape::Rows if !restrictions.clustering_types().is_empty() => {
            Scope::DeleteRows(restrictions.clustering_keys(context)?)
        }
        ClusteringShape::Rows | ClusteringShape::Unrestricted => Scope::DeletePartition,
    })
}

/// A column that is not part of the primary key.
fn cell<'a>(table: &'a Table, name: &str, clause: &str) -> Result<&'a Column> {
    let column = &table.columns[column_index(table, name)?];
    match is_key(column) {
        true => Err(Error::invalid(format!("PRIMARY KEY part {name} found in {clause}; it cannot be set or deleted"))),
        false => Ok(column),
    }
}

fn find_table(state: &ClusterState, in_use: Option<&str>, name: &Name) -> Result<(String, Arc<Table>)> {
    let keyspace = lookup::keyspace_of(name, in_use)?;
    if state.schema().keyspace_named(keyspace).is_none() && system::is_computed(state, keyspace) {
        return Err(Error::unauthorized(format!("the tables of keyspace {keyspace} are read-only")));
    }
    Ok((keyspace.to_owned(), lookup::table(state, keyspace, &name.name)?.clone()))
}
