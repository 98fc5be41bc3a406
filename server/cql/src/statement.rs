//! Prepared statements: text in, a plan with its bind variables out. Every statement is prepared before it runs.

use std::sync::Arc;

use trefoil_meta::metadata::{ClusterState, Right};
use trefoil_model::Table;

use crate::execution::ColumnSpec;
use crate::modify::{Batch, Modification};
use crate::select::Select;
use crate::syntax::{self, Describe, Parsed, RoleStatement};
use crate::term::{Binder, Variable};
use crate::{Error, Result, lookup, system};

/// A statement that can run many times, with different values.
#[derive(Debug)]
pub struct Statement {
    /// Its bind variables, in the order of their markers.
    pub variables: Vec<ColumnSpec>,
    /// For each partition key column, the variable that gives its value; drivers route by them. Empty unless every
    /// column has one.
    pub partition_key_indexes: Vec<u16>,
    /// The statement's plan.
    pub plan: Plan,
    /// Whether running it twice with the same default timestamp has the effect of running it once.
    pub is_idempotent: bool,
    /// Its text without its values; empty unless it reads or writes rows.
    pub normalized: String,
}

/// The plan of a statement, by its kind.
#[derive(Debug)]
pub enum Plan {
    /// SELECT
    Select(Arc<Select>),
    /// INSERT, UPDATE or DELETE
    Modify(Box<Modification>),
    /// BEGIN BATCH
    Batch(Box<Batch>),
    /// USE, with a keyspace that existed when the statement was prepared.
    Use(String),
    /// A statement that the server's administration runs.
    Admin(Admin),
}

/// A statement about the schema or about roles. It is checked against the cluster when it runs.
#[derive(Debug, Clone)]
pub enum Admin {
    /// CREATE, ALTER, DROP or TRUNCATE, as text for [`trefoil_meta::cql`].
    Schema(String),
    /// DESCRIBE
    Describe(Describe),
    /// A statement about roles or permissions.
    Role(RoleStatement),
}

/// Parses `text` and resolves it against `state`. Tables without a keyspace are looked up in `keyspace`.
pub fn prepare(state: &ClusterState, keyspace: Option<&str>, text: &str) -> Result<Statement> {
    let Parsed { statement, markers, vector, normalized } = syntax::parse(text)?;
    let types = state.schema().types().map(|ty| ((ty.keyspace.clone(), ty.name.clone()), ty.clone())).collect();
    let mut binder = Binder::new(&types, &markers);

    let plan = match statement {
        syntax::Statement::Select(tree) => {
            Plan::Select(Select::prepare(state, keyspace, &tree, vector.as_ref(), &mut binder)?.into())
        }
        syntax::Statement::Modify(tree) => {
            Plan::Modify(Modification::prepare(state, keyspace, &tree, &mut binder)?.into())
        }
        syntax::Statement::Batch(tree) => Plan::Batch(Batch::prepare(state, keyspace, &tree, &mut binder)?.into()),
        syntax::Statement::Use(keyspace) => {
            let missing = |_| Error::invalid(format!("Keyspace '{keyspace}' does not exist"));
            lookup::check_keyspace(state, &keyspace).map_err(missing)?;
            Plan::Use(keyspace)
        }
        syntax::Statement::Schema => Plan::Admin(Admin::Schema(text.to_owned())),
        syntax::Statement::Describe(describe) => Plan::Admin(Admin::Describe(describe)),
        syntax::Statement::Role(role) => Plan::Admin(Admin::Role(role)),
    };

    let is_idempotent = match &plan {
        Plan::Select(_) | Plan::Use(_) | Plan::Admin(Admin::Describe(_)) => true,
        Plan::Modify(_) | Plan::Batch(_) => {
            !binder.is_volatile() && plan.modifications().iter().all(Modification::is_idempotent)
        }
        Plan::Admin(Admin::Schema(_) | Admin::Role(_)) => false,
    };

    let variables = binder.finish()?;
    let partition_key_indexes = partition_key_indexes(&plan, &variables).unwrap_or_default();
    let spec = |Variable { keyspace, table, name, ty, .. }| ColumnSpec {
        keyspace: keyspace.into(),
        table: table.into(),
        name,
        ty,
    };
    let normalized = if matches!(plan, Plan::Use(_) | Plan::Admin(_)) { String::new() } else { normalized };
    let variables = variables.into_iter().map(spec).collect();
    Ok(Statement { variables, partition_key_indexes, plan, is_idempotent, normalized })
}

/// The tables that `text` reads or writes, whether or not they exist: the right that it needs, the keyspace and the
/// name. System tables are left out. Empty if the text has a syntax error.
pub fn named_tables(state: &ClusterState, keyspace: Option<&str>, text: &str) -> Vec<(Right, String, String)> {
    let names = match syntax::parse(text).map(|parsed| parsed.statement) {
        Ok(syntax::Statement::Select(tree)) => vec![(Right::Read, tree.table)],
        Ok(syntax::Statement::Modify(tree)) => vec![(Right::Write, tree.table)],
        Ok(syntax::Statement::Batch(tree)) => {
            tree.statements.into_iter().map(|tree| (Right::Write, tree.table)).collect()
        }
        _ => Vec::new(),
    };

    let stored = names.into_iter().filter_map(|(right, name)| {
        let keyspace = lookup::keyspace_of(&name, keyspace).ok()?.to_owned();
        (state.schema().keyspace_named(&keyspace).is_some() || !system::is_computed(state, &keyspace))
            .then_some((right, keyspace, name.name))
    });
    stored.collect()
}

impl Statement {
    /// The columns of the result, if the statement is a SELECT.
    pub fn columns(&self) -> Option<&Arc<[ColumnSpec]>> {
        match &self.plan {
            Plan::Select(select) => Some(select.columns()),
            _ => None,
        }
    }

    /// Whether it certainly changes nothing.
    pub fn is_read_only(&self) -> bool {
        matches!(self.plan, Plan::Select(_) | Plan::Use(_) | Plan::Admin(Admin::Describe(_)))
    }

    /// Like `is_idempotent`, if the executions also have the same request ID.
    pub fn is_idempotent_with_id(&self) -> bool {
        match self.plan.modifications() {
            [] => self.is_idempotent,
            modifications => modifications.iter().all(Modification::is_idempotent_with_id),
        }
    }

    /// Whether its tables are unchanged in `state`. If not, the text must be prepared again.
    pub fn is_current(&self, state: &ClusterState) -> bool {
        let is_same = |table: &Arc<Table>| {
            state.schema().table(table.id).is_some_and(|now| Arc::ptr_eq(now, table) || now == table)
        };
        match &self.plan {
            Plan::Select(select) if select.system_table().is_some() => system::is_computed(state, select.keyspace()),
            Plan::Select(select) => is_same(select.stored_table()),
            Plan::Use(keyspace) => lookup::check_keyspace(state, keyspace).is_ok(),
            plan => plan.tables().all(is_same),
        }
    }

    /// Fails unless there is one value for each variable.
    pub fn check_value_count(&self, values: usize) -> Result<()> {
        match self.variables.len() {
            variables if variables == values => Ok(()),
            variables => Err(Error::invalid(format!(
                "Invalid amount of bind variables: expected {variables} values, got {values}"
            ))),
        }
    }
}

impl Plan {
    /// The INSERT, UPDATE and DELETE statements that it consists of.
    pub fn modifications(&self) -> &[Modification] {
        match self {
            Plan::Modify(modification) => std::slice::from_ref(&**modification),
            Plan::Batch(batch) => batch.statements(),
            Plan::Select(_) | Plan::Use(_) | Plan::Admin(_) => &[],
        }
    }

    /// The table of each statement that reads or writes data.
    fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        let selected = if let Plan::Select(select) = self { Some(select.table()) } else { None };
        selected.into_iter().chain(self.modifications().iter().map(Modification::table))
    }
}

/// For each partition key column, the index of the variable that gives its value. As in Cassandra, the last variable of
/// a column counts, and a batch of several tables has none.
fn partition_key_indexes(plan: &Plan, variables: &[Variable]) -> Option<Vec<u16>> {
    let mut tables = plan.tables();
    let table = tables.next().filter(|first| tables.all(|other| other.id == first.id))?;
    let index = |id| u16::try_from(variables.iter().rposition(|variable| variable.column == Some(id))?).ok();
    table.partition_key().map(|column| index(column.id)).collect()
}
